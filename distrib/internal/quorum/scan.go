package quorum

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// ScanOptions configures a scan. The zero value scans the whole ring.
type ScanOptions struct {
	// First and Last are inclusive bounds on the high 64 bits of the tokens. A Last of 0 means the
	// end of the ring.
	First, Last uint64
	// After, if not empty, resumes the scan after this key in token order.
	After []byte
	// Filter selects the keys. The replicas apply it.
	Filter core.KeyFilter
	// Progress, if not nil, is called after each page, even if no key of that page was visited. An
	// error from it ends the scan.
	Progress func() error
	// R is the number of replicas to read: 1 to N, All, or 0 for a majority of N.
	R int
	// Now, in Unix milliseconds, omits keys that are deleted or have expired by that time. If it is
	// 0, no key is omitted.
	Now int64
	// PageKeys is the number of keys requested from a replica at a time. The default is 256.
	PageKeys int
	// Reserve, if not nil, is called before each page is fetched, with the most bytes that one
	// replica may send. An error from it ends the scan. That size allows for a record of
	// MaxRecordBytes. A larger record starts a new page, whose size allows for it.
	Reserve        func(bytes int) error
	MaxRecordBytes int

	// missed, if not nil, makes the scan read every replica that answers. It collects the others.
	missed map[uint64]bool
}

// maxScanReplyBytes limits the size of the values in one replica's reply.
const maxScanReplyBytes = 1 << 20

// Scan calls visit once for each key in a token range, ordered by token and then by key. It passes
// the merged record of R replicas, and finds linearizable writes as a get does. Scan may miss
// concurrent writes, and it misses writes that exist only as hints until they have been delivered.
// It stops at the first error from visit and returns that error.
func (c *Coordinator) Scan(ctx context.Context, o ScanOptions, visit func(key []byte, r core.Record) error) error {
	if o.Last == 0 {
		o.Last = math.MaxUint64
	}
	after := scanEntry{key: o.After, token: ring.TokenOf(o.After)}
	if len(o.After) > 0 {
		o.First = max(o.First, after.token.Hi)
	}
	return c.scan(ctx, o, ring.Token{Hi: o.First}, after, func(e scanEntry) error { return visit(e.key, e.record) },
		func(ring.Token) error {
			if o.Progress == nil {
				return nil
			}
			return o.Progress()
		})
}

// scan implements Scan for the tokens from first to o.Last, and the keys that follow after. It
// calls endPage with the last token of each page.
func (c *Coordinator) scan(
	ctx context.Context, o ScanOptions, first ring.Token, after scanEntry, visit func(scanEntry) error, endPage func(ring.Token) error,
) error {
	if o.PageKeys == 0 {
		o.PageKeys = 256
	}
	last := ring.Token{Hi: o.Last, Lo: math.MaxUint64}
	slow := map[uint64]bool{}
	var listed *ring.Ring // the ring that segments was computed from
	var segments []ring.Segment
	maxRecord := o.MaxRecordBytes
	for next, more := first, true; more; {
		if o.Reserve != nil {
			if err := o.Reserve(maxScanReplyBytes + maxRecord); err != nil {
				return err
			}
		}
		if err := c.CanServe(); err != nil {
			return fmt.Errorf("scan: %w", err)
		}
		// Pin a view for each page only, because visit may block for any length of time.
		view, release := c.View()
		if r := view.ReadRing(); r != listed {
			listed, segments = r, r.Segments()
		}
		i, _ := slices.BinarySearchFunc(segments, next, func(s ring.Segment, t ring.Token) int { return s.Last.Compare(t) })
		nodes, end := segments[i].Nodes, minToken(segments[i].Last, last)
		need, err := quorumSize(o.R, len(nodes), "R")
		if err != nil {
			release()
			return fmt.Errorf("scan: %w", err)
		}
		page, covered, withheld, err := c.scanPage(ctx, nodes, need, &core.KeysRequest{
			First: next.Hi, Last: end.Hi, Limit: o.PageKeys, Records: true, Acceptor: acceptorQuery(need, len(nodes)),
			Bytes: maxScanReplyBytes, Filter: o.Filter, MaxRecordBytes: maxRecord,
		}, slow, o.missed)
		release()
		if err != nil {
			return fmt.Errorf("scan of tokens %016x to %016x: %w", next.Hi, end.Hi, err)
		}
		maxRecord = max(o.MaxRecordBytes, withheld.bytes)
		if withheld.first {
			continue
		}
		end = minToken(end, ring.Token{Hi: covered, Lo: math.MaxUint64})
		for _, e := range page {
			if e.token.Compare(next) < 0 || e.token.Compare(end) > 0 || (len(o.After) > 0 && e.compare(after) <= 0) {
				continue
			}
			if e.latest.missingFrom(e.record) {
				got, err := c.Get(ctx, e.key, ReadOptions{R: o.R, Strict: true})
				if err != nil {
					return fmt.Errorf("scan: %w", err)
				}
				e.record = vclock.Merge(e.record, got.Record)
			}
			if _, live := core.AsOf(e.record, o.Now); len(e.record) == 0 || (o.Now != 0 && live == 0) {
				continue
			}
			if err := visit(e); err != nil {
				return err
			}
		}
		if err := endPage(end); err != nil {
			return err
		}
		next, more = end.Next(), end.Compare(last) < 0
	}
	return nil
}

func minToken(t, u ring.Token) ring.Token {
	if t.Compare(u) <= 0 {
		return t
	}
	return u
}

// scanEntry is one key of a scan.
type scanEntry struct {
	key    []byte
	token  ring.Token
	record core.Record
	latest latestAccepted
}

// compare orders entries by token, then by key.
func (e scanEntry) compare(f scanEntry) int {
	return cmp.Or(e.token.Compare(f.token), bytes.Compare(e.key, f.key))
}

// withheldRecord describes the records at which the replies for a page have stopped.
type withheldRecord struct {
	bytes int  // the size of the largest one, or 0
	first bool // one of them has the first token of the page, so the page covers nothing
}

// scanPage reads the next keys of one ring segment from need of the given nodes, and merges their
// records. The replies may end at different tokens. The page ends at covered, the highest token
// (high 64 bits) up to which all replies are complete. Nodes in slow delayed an earlier page and
// are asked last. missed is as in ScanOptions.
func (c *Coordinator) scanPage(
	ctx context.Context, ids []uint64, need int, q *core.KeysRequest, slow, missed map[uint64]bool,
) (page []scanEntry, covered uint64, withheld withheldRecord, err error) {
	nodes := make([]ring.Replica, len(ids))
	for i, id := range ids {
		nodes[i].Node = id
	}
	reachable := c.sortByLiveness(nodes)
	slices.SortStableFunc(nodes[:reachable], func(a, b ring.Replica) int {
		switch {
		case slow[a.Node] == slow[b.Node]:
			return 0
		case slow[a.Node]:
			return 1
		}
		return -1
	})
	var answers [][]core.KeyDots
	if missed != nil {
		answers, err = c.fetchKeysFromAll(ctx, ids, need, q, missed)
	} else {
		answers, err = c.fetchKeys(ctx, nodes, need, q, slow)
	}
	if err != nil {
		return nil, 0, withheld, err
	}
	covered = q.Last
	for _, list := range answers {
		size := 0
		for _, k := range list {
			size += k.Bytes()
		}
		switch n := len(list); {
		case n > 0 && list[n-1].Next:
			token := ring.TokenOf(list[n-1].Key).Hi
			covered = min(covered, token-1)
			if bytes := list[n-1].Withheld; bytes > 0 {
				withheld = withheldRecord{max(withheld.bytes, bytes), withheld.first || token <= q.First}
			}
		case n > 0 && q.Full(n, size):
			covered = min(covered, ring.TokenOf(list[n-1].Key).Hi)
		}
	}
	merged := map[string]scanEntry{}
	for _, list := range answers {
		for _, k := range list {
			e := merged[string(k.Key)]
			e.record = vclock.Merge(e.record, k.Record)
			e.latest.add(&k.Acceptor)
			merged[string(k.Key)] = e
		}
	}
	for key, e := range merged {
		e.key = []byte(key)
		if e.token = ring.TokenOf(e.key); e.token.Hi <= covered {
			page = append(page, e)
		}
	}
	slices.SortFunc(page, scanEntry.compare)
	return page, covered, withheld, nil
}

// fetchKeys sends q to the first need nodes, and to one more for each node that fails or is slow,
// until need nodes have replied. It adds slow nodes to the slow set.
func (c *Coordinator) fetchKeys(
	ctx context.Context, nodes []ring.Replica, need int, q *core.KeysRequest, slow map[uint64]bool,
) (answers [][]core.KeyDots, err error) {
	type answer struct {
		node int
		list []core.KeyDots
		took time.Duration
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan answer, len(nodes))
	// Due[i] is when nodes[i] becomes slow. It is zero once the node has replied or been replaced.
	due := make([]time.Time, 0, len(nodes))
	timer := time.NewTimer(c.ReplicaTimeout)
	defer timer.Stop()
	ask := func() {
		i, began := len(due), time.Now()
		if i == len(nodes) {
			return
		}
		node := nodes[i].Node
		due = append(due, began.Add(peerstats.SlowThreshold(c.Peers.Get(node).ScanP99(), 0, c.ReplicaTimeout)))
		c.Work.Go(c.Scheduler, func() {
			ctx, cancel := context.WithTimeout(ctx, c.ReplicaTimeout)
			defer cancel()
			list, err := c.Transport.Keys(ctx, node, q)
			c.ObserveReply(node, err)
			results <- answer{i, list, time.Since(began), err}
		})
	}
	// replace asks the next node instead of nodes[i], at most once for each i.
	replace := func(i int) {
		if !due[i].IsZero() {
			due[i] = time.Time{}
			ask()
		}
	}
	for range need {
		ask()
	}
	var causes []error
	for ended := 0; len(answers) < need; {
		if ended == len(due) { // every request has ended, and no node is left to ask
			return nil, errors.Join(causes...)
		}
		next := slices.MinFunc(due, func(a, b time.Time) int { return compareDeadlines(a, b) })
		if !next.IsZero() {
			timer.Reset(time.Until(next))
		}
		select {
		case a := <-results: // no ctx.Done case is needed, because each request honors ctx
			ended++
			node := nodes[a.node].Node
			if a.err == nil {
				c.Peers.Get(node).RecordScan(a.took)
				answers = append(answers, a.list)
				due[a.node] = time.Time{}
				continue
			}
			causes = append(causes, fmt.Errorf("%s: %w", c.NodeName(node), a.err))
			if ctx.Err() != nil {
				return nil, errors.Join(causes...)
			}
			if errors.Is(a.err, context.DeadlineExceeded) {
				c.ReportUnresponsive([]uint64{node})
			}
			replace(a.node)
		case now := <-timer.C:
			for i := range due {
				if !due[i].IsZero() && !due[i].After(now) {
					slow[nodes[i].Node] = true
					replace(i)
				}
			}
		}
	}
	return answers, nil
}

// compareDeadlines orders times ascending, with the zero time last.
func compareDeadlines(a, b time.Time) int {
	if a.IsZero() || b.IsZero() {
		return cmp.Compare(b.Unix(), a.Unix())
	}
	return a.Compare(b)
}
