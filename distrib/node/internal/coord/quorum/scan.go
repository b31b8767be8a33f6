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

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// ScanOptions configures a scan. The zero value scans the whole ring.
type ScanOptions struct {
	// First and Last are inclusive bounds on the high 64 bits of the tokens. A Last of 0 means the
	// end of the ring.
	First, Last uint64
	// After, if not empty, resumes the scan after this key.
	After []byte
	// Range, if not nil, limits the scan to a part of one partition.
	Range *core.KeyRange
	// Filter selects the keys. The replicas apply it.
	Filter core.KeyFilter
	// OmitValues allows the scan to leave out the bytes of the values.
	OmitValues bool
	// Progress, if not nil, is called between two pages, even if they have no selected key, and
	// after each repair. All keys with a token below position have been visited. An error from it
	// ends the scan.
	Progress func(position uint64) error
	// R is the number of replicas to read: 1 to N, All, or 0 for a majority of N.
	R int
	// Repair, if not nil, receives the merged record of each key whose replicas differ. If it
	// returns true, the scan reads that key again, and waits for the read repair.
	Repair func(core.Record) bool
	// Now, in Unix milliseconds, omits keys that are deleted or have expired by that time. If it is
	// 0, no key is omitted.
	Now int64
	// PageKeys is the number of keys requested from a replica at a time. The default is 256.
	PageKeys int
	// ExpectedKeys, if not 0, is the number of keys after which the caller will stop. It sets the
	// size of the first page of a Range.
	ExpectedKeys int
	// Reserve, if not nil, is called before each page is fetched, with the most bytes that one
	// replica may send. An error from it ends the scan. That size allows for a record of
	// MaxRecordBytes. A larger record starts a new page, whose size allows for it.
	Reserve        func(bytes int) error
	MaxRecordBytes int

	export *exporter // nil unless Export has started the scan
}

const (
	// maxScanReplyBytes limits the size of the values in one replica's reply.
	maxScanReplyBytes = 1 << 20
	// Most scans are short, so their pages start at firstPageBytes. The limit rises to pageGrowth
	// times the largest page so far.
	firstPageBytes, pageGrowth = 64 << 10, 4
	// A page that may exceed maxSmallPageBytes is a transfer.
	maxSmallPageBytes = 384 << 10
)

// Scan calls visit once for each key in a token range, in the order of core.CompareKeys, or the
// reverse if o.Range asks for it. It passes the merged record of R replicas, and finds linearizable
// writes as a get does. Scan may miss concurrent writes, and it misses writes that exist only as
// hints until they have been delivered.
// It stops at the first error from visit and returns that error.
func (c *Coordinator) Scan(ctx context.Context, o ScanOptions, visit func(key []byte, r core.Record) error) error {
	if o.Last == 0 {
		o.Last = math.MaxUint64
	}
	from := Cursor{Token: ring.Token{Hi: o.First}}
	if token := ring.TokenOf(o.After).Hi; len(o.After) > 0 && token >= o.First {
		from = Cursor{ring.Token{Hi: token}, o.After}
	}
	if o.Range != nil {
		from = Cursor{o.Range.Token(), o.After}
	}
	if from.Token.Hi < o.First || from.Token.Hi > o.Last {
		return nil
	}
	return c.scan(ctx, o, from, func(key []byte, r core.Record) error {
		if !o.selects(r) {
			return nil
		}
		return visit(key, r)
	}, func(next Cursor, more bool) error {
		if o.Progress == nil || !more {
			return nil
		}
		return o.Progress(next.Token.Hi)
	})
}

// selects reports whether the scan returns r, which must be live at o.Now unless that is 0.
func (o *ScanOptions) selects(r core.Record) bool {
	_, live := core.AsOf(r, o.Now)
	return o.Now == 0 || live > 0
}

// Cursor is the position at which a scan continues.
type Cursor struct {
	Token ring.Token // the lowest token; a ring segment can end between tokens with equal high bits
	After []byte     // as in core.KeysRequest
}

// past returns the position after key, which must not precede c.
func (c Cursor) past(key []byte) Cursor {
	if token := ring.TokenOf(key).Hi; token > c.Token.Hi {
		c.Token = ring.Token{Hi: token}
	}
	return Cursor{c.Token, key}
}

// scan visits the keys from a cursor to the token o.Last, including the dead ones. It calls endPage
// after each page.
func (c *Coordinator) scan(
	ctx context.Context, o ScanOptions, at Cursor, visit func(key []byte, r core.Record) error, endPage func(next Cursor, more bool) error,
) error {
	s := scanner{Coordinator: c, opts: o, slow: map[uint64]bool{}, pageKeys: cmp.Or(o.PageKeys, 256), pageBytes: firstPageBytes}
	if o.export != nil { // an export calls scan again for each of its pages
		s.pageBytes = maxScanReplyBytes
	}
	maxKeys := s.pageKeys
	if o.Range != nil {
		s.pageKeys = min(cmp.Or(o.ExpectedKeys, maxKeys), maxKeys)
	}
	for more := true; more; {
		entries, next, hasMore, err := s.readPage(ctx, at)
		if err != nil {
			return err
		}
		visited, err := s.visitPage(ctx, entries, visit)
		if err != nil {
			return err
		}
		if visited < len(entries) {
			next, hasMore = at, true
			if visited > 0 {
				next = at.past(entries[visited-1].key)
			}
		}
		at, more = next, hasMore
		s.pageKeys = min(pageGrowth*s.pageKeys, maxKeys)
		if err := endPage(at, more); err != nil {
			return err
		}
	}
	return nil
}

// visitPage returns the number of entries that it has visited. It stops before an unlearned write
// that exceeds s.recordBytes. The next page must start at that entry, and has a higher limit.
func (s *scanner) visitPage(ctx context.Context, entries []scanEntry, visit func(key []byte, r core.Record) error) (visited int, err error) {
	for i, e := range entries {
		repair := e.differs && s.opts.Repair != nil && s.opts.Repair(e.record)
		if repair || e.latest.missingFrom(e.record) {
			got, err := s.readAgain(ctx, e.key, repair)
			var large *core.WithheldError
			if errors.As(err, &large) && s.recordBytes > 0 && large.Bytes > s.recordBytes {
				s.withheld = large.Bytes
				return i, nil
			}
			if err != nil {
				return i, fmt.Errorf("scan: %w", err)
			}
			if repair { // the get may have used other replicas, and has repaired only its own result
				e.record = nil
			}
			e.record = vclock.Merge(e.record, got)
		}
		if repair && s.opts.Progress != nil { // each repair waits for an fsync, so a page can take seconds
			if err := s.opts.Progress(ring.TokenOf(e.key).Hi); err != nil {
				return i, err
			}
		}
		if len(e.record) == 0 {
			continue
		}
		if err := visit(e.key, e.record); err != nil {
			return i, err
		}
	}
	return len(entries), nil
}

// readAgain gets one key of a page. If a full replica refuses the repair, readAgain repairs a
// quorum of the other replicas instead, so that a bulk deletion can free that disk.
func (s *scanner) readAgain(ctx context.Context, key []byte, repair bool) (core.Record, error) {
	o := ReadOptions{R: s.opts.R, Strict: true, Repair: repair, MaxBytes: s.recordBytes}
	start := func(done func(*ReadResult, error)) func(error) { return s.StartGet(ctx, key, o, done) }
	record, err := s.awaitRecord(ctx, key, start)
	if failure, ok := errors.AsType[*coordinator.Error](err); ok {
		for _, r := range failure.Replicas {
			if errors.Is(r.Err, core.ErrDiskFull) {
				o.avoid = r.Node
				return s.awaitRecord(ctx, key, start)
			}
		}
	}
	return record, err
}

// scanner is the state of a scan between its pages.
type scanner struct {
	*Coordinator
	opts     ScanOptions
	slow     map[uint64]bool // the nodes that have delayed a page, and are asked last
	withheld int             // the size of the largest record that the last page has left out

	pageKeys, pageBytes int // the limits of the next page
	recordBytes         int // the size limit of a record in the current page, or 0
}

// scanEntry is one key of a scan.
type scanEntry struct {
	key     []byte
	record  core.Record
	latest  latestAccepted
	differs bool // a replica lacks a part of record
}

// readPage returns the next keys of the ring segment that contains the cursor.
func (s *scanner) readPage(ctx context.Context, at Cursor) (entries []scanEntry, next Cursor, more bool, err error) {
	o := &s.opts
	s.recordBytes = max(o.MaxRecordBytes, s.withheld)
	q := core.KeysRequest{
		First: at.Token.Hi, After: at.After, Range: o.Range, Content: core.ListRecords, Source: core.FromReadable, Filter: o.Filter,
		Limit: s.pageKeys, Bytes: s.pageBytes, MaxRecordBytes: s.recordBytes,
	}
	if o.OmitValues {
		q.Content = core.ListVersions
	}
	if o.Reserve != nil {
		bytes := q.Bytes
		if o.Range == nil { // a scan of the ring must not use the memory for small requests
			bytes = maxScanReplyBytes
		}
		if err := o.Reserve(bytes + q.MaxRecordBytes); err != nil {
			return nil, at, false, err
		}
	}
	if err := s.CanServe(); err != nil {
		return nil, at, false, fmt.Errorf("scan: %w", err)
	}
	// Pin a view for each page only, because the scan's caller may block for any length of time.
	view, release := s.View()
	defer release()
	segments := view.ReadRing().Segments()
	i, _ := slices.BinarySearchFunc(segments, at.Token, func(g ring.Segment, t ring.Token) int { return g.Last.Compare(t) })
	segment := segments[i]
	q.Last = min(segment.Last.Hi, o.Last)
	if o.Range != nil {
		q.Last = q.First
	}
	pages, err := s.fetch(ctx, segment.Nodes, new(q))
	if err != nil {
		return nil, at, false, fmt.Errorf("scan of tokens %016x to %016x: %w", q.First, q.Last, err)
	}
	for _, p := range pages {
		s.pageBytes = max(s.pageBytes, min(pageGrowth*core.PageBytes(p.Entries), maxScanReplyBytes))
	}
	if !s.endBeforeWithheld(pages) {
		return nil, at, true, nil
	}
	end := q.Align(pages)
	entries = mergePages(pages, q.Compare)
	if o.Range != nil {
		more = q.Advance(end)
		return entries, Cursor{at.Token, q.After}, more, nil
	}
	entries = slices.DeleteFunc(entries, func(e scanEntry) bool {
		token := ring.TokenOf(e.key)
		return token.Compare(at.Token) < 0 || token.Compare(segment.Last) > 0
	})
	if !q.Advance(end) {
		return entries, Cursor{Token: segment.Last.Next()}, segment.Last.Compare(ring.Token{Hi: o.Last, Lo: math.MaxUint64}) < 0, nil
	}
	if q.First > at.Token.Hi {
		at.Token = ring.Token{Hi: q.First}
	}
	return entries, Cursor{at.Token, o.Filter.SkipPartition(q.After)}, true, nil
}

// endBeforeWithheld moves the end of each page with a withheld record back to its last entry, so
// that the next request can fetch that record with a higher limit. It returns false if such a page
// has no entry.
func (s *scanner) endBeforeWithheld(pages []core.Page) (ok bool) {
	s.withheld, ok = 0, true
	for i, p := range pages {
		s.withheld = max(s.withheld, p.Withheld)
		switch {
		case p.Withheld == 0:
		case len(p.Entries) == 0:
			ok = false
		default:
			pages[i].End = p.Entries[len(p.Entries)-1].Key
		}
	}
	return ok
}

// mergePages merges the records of each key in the aligned pages of its replicas.
func mergePages(pages []core.Page, compare func(a, b []byte) int) (merged []scanEntry) {
	for {
		var key []byte
		for _, p := range pages {
			if len(p.Entries) == 0 || bytes.Equal(p.Entries[0].Key, key) {
				continue
			}
			if key == nil || compare(p.Entries[0].Key, key) < 0 {
				key = p.Entries[0].Key
			}
		}
		if key == nil {
			return merged
		}
		e := scanEntry{key: key}
		for i, p := range pages {
			var record core.Record
			if len(p.Entries) > 0 && bytes.Equal(p.Entries[0].Key, key) {
				record = p.Entries[0].Record
				e.latest.add(&p.Entries[0].Acceptor)
				pages[i].Entries = p.Entries[1:]
			}
			e.differs = e.differs || (i > 0 && !vclock.SameVersions(e.record, record))
			e.record = vclock.Merge(e.record, record)
		}
		merged = append(merged, e)
	}
}

// fetch sends q to enough owners of a segment, and returns their replies.
func (s *scanner) fetch(ctx context.Context, owners []uint64, q *core.KeysRequest) ([]core.Page, error) {
	need, err := quorumSize(s.opts.R, len(owners), "R")
	if err != nil {
		return nil, err
	}
	q.Acceptor = acceptorQuery(need, len(owners))
	if x := s.opts.export; x != nil {
		return x.fetch(ctx, owners, q)
	}
	nodes := make([]ring.Replica, len(owners))
	for i, id := range owners {
		nodes[i].Node = id
	}
	reachable := s.sortByLiveness(nodes)
	slices.SortStableFunc(nodes[:reachable], func(a, b ring.Replica) int {
		switch {
		case s.slow[a.Node] == s.slow[b.Node]:
			return 0
		case s.slow[a.Node]:
			return 1
		}
		return -1
	})
	return s.fetchKeys(ctx, nodes, need, q)
}

// pageContext limits the wait for one replica's page. No fixed timeout suits a large page on a slow
// link, or any page behind a large put. Other pages must not queue behind the copies of ranges.
func (s *scanner) pageContext(ctx context.Context, node uint64, q *core.KeysRequest) (context.Context, context.CancelFunc) {
	if q.Bytes+q.MaxRecordBytes > maxSmallPageBytes || s.Congested(node) {
		return core.WithTransfer(ctx), func() {}
	}
	return s.Scheduler.WithTimeout(ctx, s.ReplicaTimeout)
}

// fetchKeys sends q to the first need nodes, and to one more for each node that fails or is slow,
// until need nodes have replied.
func (s *scanner) fetchKeys(ctx context.Context, nodes []ring.Replica, need int, q *core.KeysRequest) (pages []core.Page, err error) {
	type answer struct {
		node int
		page core.Page
		took time.Duration
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, answered := make(chan answer, len(nodes)), make(chan struct{}, len(nodes))
	// Due[i] is when nodes[i] becomes slow. It is zero once the node has replied or been replaced.
	due := make([]time.Time, 0, len(nodes))
	ask := func() {
		i, began := len(due), s.Scheduler.Now()
		if i == len(nodes) {
			return
		}
		node := nodes[i].Node
		due = append(due, began.Add(peerstats.SlowThreshold(s.Peers.Get(node).ScanP99(), 0, s.ReplicaTimeout)))
		s.Work.Go(s.Scheduler, func() {
			ctx, cancel := s.pageContext(ctx, node, q)
			defer cancel()
			page, err := s.Transport.Keys(ctx, node, q)
			s.ObserveReply(node, err)
			results <- answer{i, page, s.Scheduler.Now().Sub(began), err}
			sched.Notify(answered)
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
	for ended := 0; len(pages) < need; {
		if ended == len(due) { // every request has ended, and no node is left to ask
			return nil, errors.Join(causes...)
		}
		if len(results) == 0 {
			timeout := sched.Forever
			if next := slices.MinFunc(due, compareDeadlines); !next.IsZero() {
				timeout = max(0, next.Sub(s.Scheduler.Now()))
			}
			_ = s.Scheduler.Wait(context.Background(), answered, timeout) // each request honors ctx
			for i := range due {
				if len(results) == 0 && !due[i].IsZero() && !due[i].After(s.Scheduler.Now()) {
					s.slow[nodes[i].Node] = true
					replace(i)
				}
			}
			continue
		}
		a := <-results
		ended++
		node := nodes[a.node].Node
		if a.err == nil {
			s.Peers.Get(node).RecordScan(a.took)
			pages = append(pages, a.page)
			due[a.node] = time.Time{}
			continue
		}
		causes = append(causes, fmt.Errorf("%s: %w", s.NodeName(node), a.err))
		if ctx.Err() != nil {
			return nil, errors.Join(causes...)
		}
		if errors.Is(a.err, context.DeadlineExceeded) {
			s.ReportUnresponsive([]uint64{node})
		}
		replace(a.node)
	}
	return pages, nil
}

// compareDeadlines orders times ascending, with the zero time last.
func compareDeadlines(a, b time.Time) int {
	if a.IsZero() || b.IsZero() {
		return cmp.Compare(b.Unix(), a.Unix())
	}
	return a.Compare(b)
}
