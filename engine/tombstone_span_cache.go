package engine

import (
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/ikey"
)

// tombstoneSpanCache remembers key ranges in which a scan found no live key, so that later scans
// can seek past them. Without it, a scan for the head of a queue would step over the tombstone of
// every item removed since the last compaction.
//
// Each column family has one. So does each private memtable of a transaction, whose spans apply
// only to that transaction and have its private sequence numbers.
type tombstoneSpanCache struct {
	spans      [8]atomic.Pointer[emptySpan]
	nextVictim atomic.Uint32 // round-robin counter that selects the entry to evict
}

// emptySpan records that no key in [lower, upper) is live for a reader whose sequence number is seq
// and whose time is at least now.
type emptySpan struct {
	order        *ikey.Order
	lower, upper []byte
	seq          uint64
	now          int64
	// validated is set once the cache has ruled out puts between seq and the insertion of the
	// span into the cache. The span then applies to later sequence numbers too, because a put into
	// the span removes it from the cache before the put becomes visible.
	validated atomic.Bool
}

func (s *emptySpan) contains(key []byte) bool {
	return s.order.Compare(s.lower, key) <= 0 && s.order.Compare(key, s.upper) < 0
}

// find returns a span that contains key and applies to a reader at readSeq and now, or nil if there
// is none.
func (c *tombstoneSpanCache) find(key []byte, readSeq uint64, now int64) *emptySpan {
	for i := range c.spans {
		s := c.spans[i].Load()
		if s != nil && (s.seq == readSeq || (s.seq < readSeq && s.validated.Load())) && s.now <= now && s.contains(key) {
			return s
		}
	}
	return nil
}

// invalidate removes every span that contains key. The caller has added a value for key to a
// memtable but has not yet made it visible.
func (c *tombstoneSpanCache) invalidate(key []byte) {
	for i := range c.spans {
		s := c.spans[i].Load()
		for s != nil && s.contains(key) && !c.spans[i].CompareAndSwap(s, nil) {
			s = c.spans[i].Load() // a scan replaced the span concurrently
		}
	}
}

// clear removes all spans.
func (c *tombstoneSpanCache) clear() {
	for i := range c.spans {
		c.spans[i].Store(nil)
	}
}

// insert adds s to the cache. If skipped is not nil, s contains skipped and replaces it. Otherwise
// s takes a free slot or evicts another span. insert returns false if skipped is no longer in the
// cache, because s is then no longer known to be empty.
func (c *tombstoneSpanCache) insert(s, skipped *emptySpan) bool {
	for i := range c.spans {
		if c.spans[i].CompareAndSwap(skipped, s) {
			return true
		}
	}
	if skipped == nil {
		c.spans[c.nextVictim.Add(1)%uint32(len(c.spans))].Store(s)
	}
	return skipped == nil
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
	for ok := it.SeekGE(ikey.Seek(lower, ikey.MaxSeq)); ok && m.family.meta.Order.Compare(it.Key().User, upper) < 0; ok = it.Next() {
		if k := it.Key(); limit == 0 || (k.Seq() > readSeq && k.Kind() != ikey.KindDelete) {
			return true
		}
		limit--
	}
	return false
}
