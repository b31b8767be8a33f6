package engine

import (
	"bytes"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/invariants"
)

// tombstoneSpanCache remembers key ranges in which a scan found no live key, so that later scans
// can seek past them. Without it, a scan for the head of a queue would step over the tombstone of
// every item removed since the last compaction.
type tombstoneSpanCache struct {
	spans      [8]atomic.Pointer[emptySpan]
	nextVictim atomic.Uint32 // round-robin counter that selects the entry to evict
}

// emptySpan records that no key in [lower, upper) is live for any reader whose sequence number is
// at least seq and whose time is at least now. A put into the span removes the span from the cache
// before the put becomes visible.
type emptySpan struct {
	lower, upper []byte
	seq          uint64
	now          int64
	// validated is set once cacheEmptySpan has ruled out puts between seq and the insertion of the
	// span into the cache. Readers ignore the span until then.
	validated atomic.Bool
}

func (s *emptySpan) contains(key []byte) bool {
	return bytes.Compare(s.lower, key) <= 0 && bytes.Compare(key, s.upper) < 0
}

// find returns a span that contains key and applies to a reader at readSeq and now, or nil if there
// is none.
func (c *tombstoneSpanCache) find(key []byte, readSeq uint64, now int64) *emptySpan {
	for i := range c.spans {
		if s := c.spans[i].Load(); s != nil && s.seq <= readSeq && s.now <= now && s.validated.Load() && s.contains(key) {
			return s
		}
	}
	return nil
}

// invalidate removes every span that contains key. The caller has added a value for key to a
// memtable but has not yet made it visible. The receiver may be nil.
func (c *tombstoneSpanCache) invalidate(key []byte) {
	if c == nil {
		return
	}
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

// cacheEmptySpan adds s to the cache unless a put has gone into it since s.seq. skipped is the
// cached span that the scan jumped over while it found s, or nil.
func (db *DB) cacheEmptySpan(s, skipped *emptySpan) {
	if !db.spanCache.insert(s, skipped) {
		return
	}
	// From here on, writers see s and invalidate it themselves. Any earlier put after s.seq is
	// already in a memtable or a table, where hasPutSince finds it.
	put := false
	if skipped == nil {
		put = db.hasPutSince(s.lower, s.upper, s.seq)
	} else {
		put = db.hasPutSince(s.lower, skipped.lower, s.seq) || db.hasPutSince(skipped.upper, s.upper, s.seq)
	}
	if put {
		for i := range db.spanCache.spans {
			db.spanCache.spans[i].CompareAndSwap(s, nil)
		}
		return
	}
	s.validated.Store(true)
}

// hasPutSince reports whether a put or an ingest may have given a value to a key in [lower, upper)
// after readSeq. It errs toward true: it does not search tables, and returns true if a flush or an
// ingest has happened since readSeq.
func (db *DB) hasPutSince(lower, upper []byte, readSeq uint64) bool {
	rs, maxTableSeq, err := db.loadMemtables()
	if err != nil {
		return true
	}
	defer rs.unref()
	if maxTableSeq > readSeq || rs.mem.hasPutSince(lower, upper, readSeq) {
		return true
	}
	for _, m := range rs.immutable {
		if m.lastSeq > readSeq && m.hasPutSince(lower, upper, readSeq) {
			return true
		}
	}
	return false
}

func (m *memTable) hasPutSince(lower, upper []byte, readSeq uint64) bool {
	it := m.NewIterator()
	defer it.Close()
	for ok := it.SeekGE(ikey.Seek(lower, ikey.MaxSeq)); ok && bytes.Compare(it.Key().User, upper) < 0; ok = it.Next() {
		if k := it.Key(); k.Seq() > readSeq && k.Kind() != ikey.KindDelete {
			return true
		}
	}
	return false
}

// skipRun tracks the consecutive dead keys that an iterator has stepped over. A key is dead if it
// is deleted or expired.
type skipRun struct {
	start    []byte     // first key of the run
	deadKeys int        // number of dead keys stepped over
	skipped  *emptySpan // cached span jumped over, or nil; a second jump starts a new run
}

// skipDeadKey advances the merged iterator past the current key, which is dead. Every
// skipsBeforeLookup keys it consults the span cache, and on a hit it seeks to the end of the span.
func (it *Iterator) skipDeadKey() bool {
	w := &it.skipRun
	if w.deadKeys++; w.deadKeys == 1 && w.skipped == nil {
		w.start = append(w.start[:0], it.key...)
	}
	if w.deadKeys%it.db.opts.tuning.skipsBeforeLookup != 0 {
		return it.nextUserKey()
	}
	s := it.db.spanCache.find(it.key, it.readSeq, it.now)
	if s == nil {
		return it.nextUserKey()
	}
	if w.skipped != nil {
		it.endSkipRun(it.key)
		w.deadKeys = 0
	}
	if w.deadKeys == 0 || bytes.Compare(s.lower, w.start) < 0 {
		w.start = append(w.start[:0], s.lower...)
	}
	w.skipped = s
	if invariants.Enabled {
		it.checkEmptySpan(s)
	}
	return it.merged.SeekGE(ikey.Seek(it.copyTarget(s.upper), it.readSeq))
}

// endSkipRun ends the current run of dead keys at end (exclusive) and caches the run if it was long
// enough.
func (it *Iterator) endSkipRun(end []byte) {
	w := &it.skipRun
	if w.deadKeys >= minSpanFactor*it.db.opts.tuning.skipsBeforeLookup {
		it.db.cacheEmptySpan(&emptySpan{lower: bytes.Clone(w.start), upper: bytes.Clone(end), seq: it.readSeq, now: it.now}, w.skipped)
	}
}

// A run of dead keys is cached only if it has at least minSpanFactor * skipsBeforeLookup keys.
const minSpanFactor = 8

// checkEmptySpan steps through the rest of s and panics if it finds a live key. Only builds with
// invariant checks call it.
func (it *Iterator) checkEmptySpan(s *emptySpan) {
	for it.merged.Valid() && bytes.Compare(it.merged.Key().User, s.upper) < 0 {
		k := it.merged.Key()
		if k.Seq() > it.readSeq {
			it.merged.Next()
			continue
		}
		it.key = append(it.key[:0], k.User...)
		live, err := it.loadEntry(k, it.merged.Value())
		invariants.Check(err != nil || !live, "key %q is live at sequence number %d, but lies in the span %q..%q that was cached as empty at %d", it.key, it.readSeq, s.lower, s.upper, s.seq)
		it.nextUserKey()
	}
}
