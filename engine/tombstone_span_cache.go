package engine

import (
	"bytes"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// tombstoneSpanCache remembers key ranges in which a scan found no live key, so that later scans
// can seek past them. Without it, a scan for the head of a queue would step over the tombstone of
// every item removed since the last compaction.
//
// Each column family has one. So does each private memtable of a transaction, whose spans apply
// only to that transaction and have its private sequence numbers.
type tombstoneSpanCache struct {
	spans atomic.Pointer[spanList]

	mu        sync.Mutex // serializes changes of spans
	evictions uint32
}

// A cache evicts spans if they take more than maxSpanBytes, but keeps at least minSpans.
const (
	maxSpanBytes = 256 << 10
	minSpans     = 8
	spanOverhead = 128
)

// spanList is an immutable list of spans, sorted by their lower bounds. They may overlap.
type spanList struct {
	spans    []*emptySpan
	maxUpper [][]byte // maxUpper[i] is the highest upper bound in spans[:i+1]
}

// find returns a span that contains key and that accept returns true for, or nil. l may be nil.
func (l *spanList) find(key []byte, accept func(*emptySpan) bool) *emptySpan {
	if l == nil {
		return nil
	}
	order := l.spans[0].order
	end := sort.Search(len(l.spans), func(i int) bool { return order.Compare(l.spans[i].lower, key) > 0 })
	for i := end - 1; i >= 0 && order.Compare(key, l.maxUpper[i]) < 0; i-- {
		if s := l.spans[i]; order.Compare(key, s.upper) < 0 && accept(s) {
			return s
		}
	}
	return nil
}

// list returns a copy of the cached spans.
func (c *tombstoneSpanCache) list() []*emptySpan {
	if l := c.spans.Load(); l != nil {
		return slices.Clone(l.spans)
	}
	return nil
}

// store replaces the cached spans with sorted ones. The caller must hold c.mu.
func (c *tombstoneSpanCache) store(spans []*emptySpan) {
	if len(spans) == 0 {
		c.spans.Store(nil)
		return
	}
	l := &spanList{spans: spans, maxUpper: make([][]byte, len(spans))}
	highest := spans[0].upper
	for i, s := range spans {
		if s.order.Compare(s.upper, highest) > 0 {
			highest = s.upper
		}
		l.maxUpper[i] = highest
	}
	c.spans.Store(l)
}

// emptySpan records that no key in [lower, upper) is live for a reader whose sequence number is seq
// and whose time is at least now.
type emptySpan struct {
	order        *ikey.Order
	lower, upper []byte
	epoch        uint64 // the span applies only to read states with this cacheEpoch
	seq          uint64
	now          int64
	// validated is set once the cache has ruled out puts between seq and the insertion of the
	// span into the cache. The span then applies to later sequence numbers too, because a put into
	// the span removes its key from the span before the put becomes visible.
	validated atomic.Bool
}

func (s *emptySpan) bytes() int { return spanOverhead + len(s.lower) + len(s.upper) }

func (s *emptySpan) contains(key []byte) bool {
	return s.order.Compare(s.lower, key) <= 0 && s.order.Compare(key, s.upper) < 0
}

// find returns a span that contains key and applies to a reader at readSeq and now, or nil if there
// is none.
func (c *tombstoneSpanCache) find(key []byte, epoch, readSeq uint64, now int64) *emptySpan {
	return c.spans.Load().find(key, func(s *emptySpan) bool {
		return s.epoch == epoch && (s.seq == readSeq || (s.seq < readSeq && s.validated.Load())) && s.now <= now
	})
}

// invalidate removes key from every span. The caller has added a value for key to a memtable but
// has not yet made it visible.
func (c *tombstoneSpanCache) invalidate(key []byte) {
	if c.spans.Load().find(key, func(*emptySpan) bool { return true }) == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	var spans []*emptySpan
	for _, s := range c.list() {
		if s.contains(key) {
			s = s.without(key)
		}
		if s != nil {
			spans = append(spans, s)
		}
	}
	slices.SortStableFunc(spans, func(a, b *emptySpan) int { return a.order.Compare(a.lower, b.lower) })
	c.store(spans)
}

// without returns the part of s before key, or the part after it if s starts at key. A queue that
// puts its first item or a recent one back thus keeps most of its span, and puts cannot multiply
// the spans. without returns nil if no part is known to be empty.
func (s *emptySpan) without(key []byte) *emptySpan {
	part := &emptySpan{order: s.order, lower: s.lower, upper: bytes.Clone(key), epoch: s.epoch, seq: s.seq, now: s.now}
	if s.order.Equal(key, s.lower) {
		part.lower, part.upper = s.order.Successor(key), s.upper
	}
	if !s.validated.Load() || part.lower == nil || !part.contains(part.lower) {
		return nil
	}
	part.validated.Store(true)
	return part
}

// clear removes all spans.
func (c *tombstoneSpanCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.store(nil)
}

// invalidateReadCaches must accompany an edit that changes keys at old sequence numbers, as
// backfills and repairs do. Earlier readers can still cache spans and merge results, so it starts a
// new epoch. The caller must hold db.mu, and then install the read states.
func (db *DB) invalidateReadCaches() {
	db.cacheEpoch++
	for _, f := range db.families.all() {
		f.spanCache.clear()
	}
}

// insert adds s to the cache. If skipped is not nil, s contains skipped and replaces it. insert
// returns false if skipped has left the cache, because s is then no longer known to be empty.
func (c *tombstoneSpanCache) insert(s, skipped *emptySpan) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	spans := c.list()
	if skipped != nil && !slices.Contains(spans, skipped) {
		return false
	}
	spans = slices.DeleteFunc(spans, func(old *emptySpan) bool { return old == skipped })
	size := s.bytes()
	for _, old := range spans {
		size += old.bytes()
	}
	for size > maxSpanBytes && len(spans) >= minSpans {
		// Scattered victims keep some spans cached even if scans cycle through too many.
		c.evictions++
		i := int(c.evictions * 0x9e3779b1 % uint32(len(spans)))
		size -= spans[i].bytes()
		spans = slices.Delete(spans, i, i+1)
	}
	at := sort.Search(len(spans), func(i int) bool { return s.order.Compare(spans[i].lower, s.lower) > 0 })
	c.store(slices.Insert(spans, at, s))
	return true
}

// add inserts s, and validates it unless hasPutSince finds that a put has gone into it since s.seq.
// skipped is the cached span that the scan jumped over while it found s, or nil. limit bounds the
// number of entries that the validation reads in each memtable.
func (c *tombstoneSpanCache) add(s, skipped *emptySpan, limit int, hasPutSince func(lower, upper []byte, seq uint64, limit int) bool) {
	if !c.insert(s, skipped) {
		return
	}
	// From here on, writers see s and invalidate it themselves. Any earlier put after s.seq is
	// already in a memtable or a table, where hasPutSince finds it.
	if skipped == nil || !skipped.validated.Load() {
		s.validated.Store(!hasPutSince(s.lower, s.upper, s.seq, limit))
	} else {
		s.validated.Store(!hasPutSince(s.lower, skipped.lower, s.seq, limit) && !hasPutSince(skipped.upper, s.upper, s.seq, limit))
	}
}

// hasPutSince reports whether a put or an ingest may have given a value to a key in [lower, upper)
// after readSeq. It errs toward true. It does not search tables, and returns true if a flush or an
// ingest has happened since readSeq, or if a memtable has more than limit entries in the range.
func (f *Family) hasPutSince(lower, upper []byte, readSeq uint64, limit int) bool {
	rs, maxTableSeq, err := f.loadMemtables()
	if err != nil {
		return true
	}
	defer rs.unref()
	if maxTableSeq > readSeq || rs.mem.hasPutSince(lower, upper, readSeq, limit) {
		return true
	}
	for _, m := range rs.immutable {
		if m.lastSeq.Load() > readSeq && m.hasPutSince(lower, upper, readSeq, limit) {
			return true
		}
	}
	return false
}

func (m *memTable) hasPutSince(lower, upper []byte, readSeq uint64, limit int) bool {
	it := m.NewIterator()
	defer it.Close()
	for ok := it.SeekGE(ikey.Seek(lower, ikey.MaxSeq)); ok && m.family.meta.Order.Compare(it.Key().User, upper) < 0; limit-- {
		switch k := it.Key(); {
		case limit == 0, k.Seq() > readSeq && k.Kind() != ikey.KindDelete:
			return true
		case k.Seq() > readSeq:
			ok = it.Next()
		default: // the key's remaining versions are older still
			ok = it.SeekGE(ikey.Key{User: k.User})
		}
	}
	return false
}
