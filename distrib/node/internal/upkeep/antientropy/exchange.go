// Package antientropy finds and repairs differences between replicas.
//
//	dirty, err := antientropy.OpenDirty(store, nil)
//	err = dirty.Mark(token) // a write missed a replica
//
//	r, ok := dirty.Next(0) // later, in the background
//	dirty.BeginRepair(r)
//	_, err = antientropy.Exchange(ctx, transport, owners, r.First, r.Last, antientropy.Options{})
//	err = dirty.EndRepair(err == nil, r)
//
// Exchange descends a hash tree. The replicas answer from stored digests for large ranges, and scan
// small ranges on demand. Exchange splits a token range until the subranges that differ are small,
// lists their keys, and sends the merged record of each differing key to the nodes that lack part
// of it. It creates no versions and needs no clock, so it can run concurrently with writes. After a
// successful exchange, every node has each version that any node had at the start, or a version
// that supersedes it.
//
// If a node lacks most of a range, as during a rebuild or a join, the exchange first copies the
// range to it in pages. The comparison then finds few differences.
//
// DirtySet records which ranges need an exchange. A range stays dirty until it has been repaired.
// If a write arrives after its sender has already repaired that range, the receiver marks the range
// dirty; RepairTracker detects this case. DirtySet also holds write intents, which turn into dirty
// ranges if the node crashes.
//
// All functions and types are safe for concurrent use.
package antientropy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

const (
	// fanOut is the largest number of subranges into which each step splits a range.
	fanOut = 64
	// leafKeys is the number of keys at or below which a range is listed instead of split.
	leafKeys = 128
	// leafTokens is the number of tokens at or below which a range is listed instead of split. If
	// such a narrow range has many keys, they belong to one partition and share a token. The
	// replicas have no finer digests, so each further split would scan the partition again.
	leafTokens = 1 << 34
	// mergeConcurrency is the number of keys that are repaired at once.
	mergeConcurrency = 16
	// largeRecordBytes is the size above which records are repaired one at a time, to bound memory.
	largeRecordBytes = 256 << 10
	// A node admits few large records or pages at a time. If it is overloaded, such a request
	// is retried after overloadPause, up to overloadRetries times. On a slow link, the node needs
	// many seconds to send one record.
	overloadPause, overloadRetries = 100 * time.Millisecond, 600
)

// Options configures an exchange. The zero value applies no rate limit, and syncs every record that
// it sends.
type Options struct {
	Sync core.Sync // durability of the records sent
	// Throttle, if set, is called with the size of the key and values before each record or page
	// is sent. It may block, and an error from it ends the exchange. It may be called concurrently.
	Throttle func(ctx context.Context, bytes int) error
	// ConcurrentWrites indicates that clients are writing to all of the nodes. The exchange then
	// lists fewer keys at a time. That keeps the lists fresh, so it sends fewer records that have
	// already arrived through normal replication.
	ConcurrentWrites bool
	// MaySkip lists the nodes whose lack of space does not fail the exchange. After such a node
	// has refused a record, it only supplies its own records. See Report.Skipped.
	MaySkip   []uint64
	Limits    *Limits         // optional
	Local     Local           // optional
	Scheduler sched.Scheduler // optional
}

// Report summarizes an exchange.
type Report struct {
	// RangeKeys and RangeBytes are the largest number of keys, and the largest size of keys and
	// values, that any node had in the range at the start.
	RangeKeys  int
	RangeBytes int64
	Compared   int   // subranges whose hashes were compared
	Listed     int   // keys listed
	Sent       int   // records sent, counted once per recipient
	Bytes      int64 // size of the keys and values sent
	// Skipped lists the nodes of Options.MaySkip that may still lack versions.
	Skipped []uint64
}

// Add adds the counts of another range to r.
func (r *Report) Add(other Report) {
	r.RangeKeys += other.RangeKeys
	r.RangeBytes += other.RangeBytes
	r.Compared += other.Compared
	r.Listed += other.Listed
	r.Sent += other.Sent
	r.Bytes += other.Bytes
}

// Exchange repairs a token range across nodes. The bounds first and last are inclusive and are the
// high 64 bits of tokens. Exchange fails if any node fails to respond. Records that were sent
// before the failure stay in place.
func Exchange(ctx context.Context, t core.Transport, nodes []uint64, first, last uint64, o Options) (Report, error) {
	x := newExchange(t, nodes, o)
	err := x.descend(ctx, first, last, true)
	if err != nil {
		err = fmt.Errorf("repair tokens %016x to %016x: %w", first, last, err)
	}
	return x.report, err
}

// NodeError is the failure of one node's part in an exchange.
type NodeError struct {
	Node uint64
	Err  error
}

// Error returns the message of the cause, in which the transport has named any remote node.
func (e *NodeError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *NodeError) Unwrap() error { return e.Err }

type exchange struct {
	t     core.Transport
	nodes []uint64
	opts  Options

	mu     sync.Mutex // guards report while keys are repaired concurrently
	report Report
}

func newExchange(t core.Transport, nodes []uint64, o Options) *exchange {
	if o.Throttle == nil {
		o.Throttle = func(context.Context, int) error { return nil }
	}
	o.Scheduler = sched.OrSystem(o.Scheduler)
	return &exchange{t: t, nodes: nodes, opts: o}
}

// rangeHashes returns each node's subranges of a range, and each node's total number of keys.
func (x *exchange) rangeHashes(ctx context.Context, first, last uint64) ([][]core.RangeHash, []int, error) {
	all := make([][]core.RangeHash, len(x.nodes))
	if err := x.forEachNode(ctx, func(ctx context.Context, i int, node uint64) (err error) {
		all[i], err = x.t.RangeHashes(ctx, node, &core.RangeHashesRequest{First: first, Last: last, Count: fanOut})
		return err
	}); err != nil {
		return nil, nil, err
	}
	held := make([]int, len(all))
	for i, hashes := range all {
		if !slices.EqualFunc(hashes, all[0], func(a, b core.RangeHash) bool { return a.First == b.First && a.Last == b.Last }) {
			return nil, nil, errors.New("the replicas have split the range differently")
		}
		bytes := int64(0)
		for _, sub := range hashes {
			held[i] += sub.Keys
			bytes += sub.Bytes
		}
		if x.report.Compared == 0 {
			x.report.RangeKeys = max(x.report.RangeKeys, held[i])
			x.report.RangeBytes = max(x.report.RangeBytes, bytes)
		}
	}
	return all, held, nil
}

// descend splits a range, compares the hashes of the subranges, and recurses into those that
// differ. mayCopy is false within a range that has been copied.
func (x *exchange) descend(ctx context.Context, first, last uint64, mayCopy bool) error {
	all, held, err := x.rangeHashes(ctx, first, last)
	if err != nil {
		return err
	}
	if c := x.planCopy(all, held, last); mayCopy && len(c.to) > 0 {
		x.report.Compared += len(all[0])
		if err := x.opts.Limits.Run(ctx, c.bytes, func() error { return x.copyRange(ctx, c) }); err != nil {
			return err
		}
		return x.descend(ctx, first, last, false)
	}
	// Each element covers one or more subranges whose hashes differ. Its Keys is an upper bound on
	// the number of keys that any node has in it.
	var differ []core.RangeHash
	between := 0 // the keys since the last differing subrange
	coalesce := slices.Max(held) <= leafKeys || !x.opts.ConcurrentWrites
	for p, sub := range all[0] {
		x.report.Compared++
		keys, same := 0, true
		for _, hashes := range all {
			keys = max(keys, hashes[p].Keys)
			same = same && hashes[p].Keys == sub.Keys && hashes[p].Hash == sub.Hash
		}
		between += keys
		if same {
			continue
		}
		// Coalesce with the previous differing subrange, so that one request lists both and the
		// keys between them.
		if n := len(differ); n > 0 && coalesce && differ[n-1].Keys+between <= leafKeys {
			differ[n-1].Last = sub.Last
			differ[n-1].Keys += between
		} else {
			differ = append(differ, core.RangeHash{First: sub.First, Last: sub.Last, Keys: keys})
		}
		between = 0
	}
	for _, d := range differ {
		if d.Keys <= leafKeys || d.Last-d.First < leafTokens {
			err = x.repairLeaf(ctx, d.First, d.Last)
		} else {
			err = x.descend(ctx, d.First, d.Last, mayCopy)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// forEachNode calls f concurrently for every node and returns the first error.
func (x *exchange) forEachNode(ctx context.Context, f func(ctx context.Context, i int, node uint64) error) error {
	g, ctx := sched.NewGroup(ctx, x.opts.Scheduler, len(x.nodes))
	for i, node := range x.nodes {
		g.Go(func() error {
			if err := f(ctx, i, node); err != nil {
				return &NodeError{node, err}
			}
			return nil
		})
	}
	return g.Wait()
}

// repairLeaf lists the keys of a small range and repairs those whose versions differ. It needs
// several pages if the range has grown since its keys were counted, or if many keys share a token.
func (x *exchange) repairLeaf(ctx context.Context, first, last uint64) error {
	q := core.KeysRequest{First: first, Last: last, Limit: 16 * leafKeys}
	for more := true; more; {
		pages := make([]core.Page, len(x.nodes))
		if err := x.forEachNode(ctx, func(ctx context.Context, i int, node uint64) (err error) {
			pages[i], err = x.t.Keys(ctx, node, new(q))
			return err
		}); err != nil {
			return err
		}
		more = q.Advance(q.Align(pages))
		if err := x.repairPage(ctx, pages); err != nil {
			return err
		}
	}
	return nil
}

// repairPage repairs the keys whose versions differ between the aligned pages of the nodes.
func (x *exchange) repairPage(ctx context.Context, pages []core.Page) error {
	held := map[string][][]vclock.Dot{} // for each key, the dots on each node
	var keys []string
	for i, page := range pages {
		for _, k := range page.Entries {
			dots := held[string(k.Key)]
			if dots == nil {
				dots = make([][]vclock.Dot, len(x.nodes))
				keys = append(keys, string(k.Key))
			}
			dots[i] = k.Dots
			held[string(k.Key)] = dots
		}
	}
	x.report.Listed += len(keys)
	sizes := make([]int, len(keys)) // of the records that the nodes have withheld
	g, groupCtx := sched.NewGroup(ctx, x.opts.Scheduler, mergeConcurrency)
	for i, key := range keys {
		dots := held[key]
		if !x.differs(dots) {
			continue
		}
		repair := func() (err error) {
			if sizes[i], err = x.repairKey(groupCtx, []byte(key), dots, largeRecordBytes); err != nil {
				return fmt.Errorf("key %q: %w", key, err)
			}
			return nil
		}
		g.Go(func() error { return x.opts.Limits.Run(groupCtx, largeRecordBytes, repair) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	for i, key := range keys {
		if sizes[i] == 0 {
			continue
		}
		repair := func() error { return x.repairLargeKey(ctx, []byte(key), held[key], sizes[i]) }
		if err := x.opts.Limits.Run(ctx, int64(sizes[i]), repair); err != nil {
			return fmt.Errorf("key %q: %w", key, err)
		}
	}
	return nil
}

// differs reports whether the nodes' versions of a key differ. It ignores a skipped node that has
// none.
func (x *exchange) differs(dots [][]vclock.Dot) bool {
	longest := slices.MaxFunc(dots, func(a, b []vclock.Dot) int { return len(a) - len(b) })
	for i, d := range dots {
		if !slices.Equal(d, longest) && (len(d) > 0 || !x.isSkipped(x.nodes[i])) {
			return true
		}
	}
	return false
}

// repairLargeKey repairs a key whose record has the given size.
func (x *exchange) repairLargeKey(ctx context.Context, key []byte, dots [][]vclock.Dot, bytes int) error {
	return x.retryOverloaded(ctx, func() error {
		for bytes > 0 { // the record may grow meanwhile
			withheld, err := x.repairKey(ctx, key, dots, bytes)
			if err != nil {
				return err
			}
			bytes = withheld
		}
		return nil
	})
}

// retryOverloaded calls request, and retries it up to overloadRetries times while it fails with
// core.ErrOverloaded.
func (x *exchange) retryOverloaded(ctx context.Context, request func() error) error {
	for retries := 0; ; retries++ {
		if err := request(); !errors.Is(err, core.ErrOverloaded) || retries == overloadRetries {
			return err
		}
		if err := sched.Sleep(ctx, x.opts.Scheduler, overloadPause); err != nil {
			return err
		}
	}
}

// repairKey merges the nodes' records for key, and sends the result to each node that lacks part of
// it. dots[i] lists the versions on node i, and repairKey may update it. If a record exceeds
// maxBytes, repairKey repairs nothing and returns that record's size.
func (x *exchange) repairKey(ctx context.Context, key []byte, dots [][]vclock.Dot, maxBytes int) (withheld int, err error) {
	all, withheld, err := x.readMerged(ctx, key, dots, maxBytes)
	if err != nil || len(all) == 0 {
		return withheld, err
	}
	bytes := core.PageEntry{Key: key, Record: all}.Bytes()
	return 0, x.forEachNode(ctx, func(ctx context.Context, i int, node uint64) error {
		if slices.Equal(dots[i], vclock.Dots(all)) || x.isSkipped(node) {
			return nil
		}
		err := x.opts.Throttle(ctx, bytes)
		if err == nil {
			_, err = x.t.Merge(ctx, node, &core.MergeRequest{Key: key, Record: all, Sync: x.opts.Sync})
		}
		if err != nil {
			return x.skipIfFull(node, err)
		}
		x.countSent(1, bytes)
		return nil
	})
}

// skipIfFull returns the error of a write to node, unless Options.MaySkip excuses it.
func (x *exchange) skipIfFull(node uint64, err error) error {
	if !errors.Is(err, core.ErrDiskFull) || !slices.Contains(x.opts.MaySkip, node) {
		return err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if !slices.Contains(x.report.Skipped, node) {
		x.report.Skipped = append(x.report.Skipped, node)
	}
	return nil
}

func (x *exchange) isSkipped(node uint64) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.Contains(x.report.Skipped, node)
}

// countSent records that a node has stored some records with the given total size.
func (x *exchange) countSent(records, bytes int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.report.Sent += records
	x.report.Bytes += int64(bytes)
}
