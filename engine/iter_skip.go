package engine

import (
	"bytes"
	"cmp"

	"github.com/cambiumdb/cambium/internal/base/invariants"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/spancache"
)

// How an iterator passes the entries that it does not return.
//
// A step is much cheaper than a seek, and there are usually only a few such entries in a row. The
// iterator therefore steps over the first few (tuning.skipsBeforeLookup), and then seeks past the
// rest:
//
//  1. Past the versions of one key that are too new or too old.
//  2. Past a range tombstone, in every sorted run that is older than the tombstone's run. For any
//     one key, those runs hold only older entries. The tombstone's own run is included if it has no
//     newer entry in the range.
//  3. Past a span in which an earlier scan found no live key (spancache.Cache). This covers
//     point tombstones and expired values, which have to be read once.

// onKey reports whether the merged iterator is on an entry of the current key.
func (it *Iterator) onKey() bool {
	return it.merged.Valid() && it.order.Equal(it.merged.Key().User, it.key)
}

// lastEntryOfKey returns a seek target that no entry of the current key follows.
func (it *Iterator) lastEntryOfKey() ikey.Key { return ikey.Key{User: it.copyTarget(it.key)} }

// leaveKey steps past any entries of the current key, and reports whether another entry follows.
func (it *Iterator) leaveKey() bool {
	for it.onKey() {
		it.merged.Next()
	}
	return it.merged.Valid()
}

// nextUserKey advances the merged iterator from an entry of the current key to the first entry of
// the next key.
func (it *Iterator) nextUserKey() bool {
	for steps := 1; it.merged.Next(); steps++ {
		if !it.order.Equal(it.merged.Key().User, it.key) {
			return true
		}
		if steps == it.db.opts.tuning.skipsBeforeLookup {
			it.merged.Skip(0, it.lastEntryOfKey())
			return it.leaveKey()
		}
	}
	return false
}

// skipNewerVersions advances the merged iterator past the entries of the current key that are too
// new for the reader. It reports whether the key has a visible entry.
func (it *Iterator) skipNewerVersions() bool {
	for steps := 0; it.onKey(); steps++ {
		switch seq := it.merged.Key().Seq(); {
		case it.visible(seq):
			return true
		case steps < it.db.opts.tuning.skipsBeforeLookup:
			it.merged.Next()
		case it.own != nil && seq > it.ownSeq:
			it.merged.Skip(0, ikey.Seek(it.key, it.ownSeq))
		default:
			it.merged.Skip(0, ikey.Seek(it.key, it.readSeq))
		}
	}
	return false
}

// backwardStepFactor multiplies the number of versions that prevUserKey steps over, because its
// alternative is two seeks in every sorted run.
const backwardStepFactor = 4

// prevUserKey moves the merged iterator from the oldest entry of the current key to before the key.
// It returns the trailer of the newest visible entry, if there is one, and copies its value to
// it.buf. The caller must check the merged iterator for an error.
func (it *Iterator) prevUserKey() (newest ikey.Trailer, found bool) {
	// The versions arrive oldest first, so the last visible one is the newest.
	for range backwardStepFactor * it.db.opts.tuning.skipsBeforeLookup {
		if it.visible(it.merged.Key().Seq()) {
			newest, found = it.copyEntry(), true
		}
		it.merged.Prev()
		if !it.onKey() {
			return newest, found
		}
	}
	it.merged.SeekGE(ikey.Seek(it.key, it.newestSeq()))
	if found = it.skipNewerVersions(); found {
		newest = it.copyEntry()
	}
	if it.merged.Err() == nil { // another seek would clear the error
		it.merged.SeekLT(ikey.Seek(it.key, ikey.MaxSeq))
	}
	return newest, found
}

// copyEntry copies the merged iterator's entry to it.key and it.buf, and returns its trailer. The
// versions of a key need not have the same bytes.
func (it *Iterator) copyEntry() ikey.Trailer {
	k := it.merged.Key()
	it.key, it.buf = append(it.key[:0], k.User...), append(it.buf[:0], it.merged.Value()...)
	return k.Trailer
}

// skipRun tracks the consecutive dead keys that an iterator has stepped over. A key is dead if it
// is deleted, has expired or has no visible entry.
type skipRun struct {
	first, last []byte          // the first and the last dead key, in the direction of travel
	deadKeys    int             // number of dead keys stepped over
	skipped     *spancache.Span // cached span jumped over, or nil; a second jump starts a new run
	filtered    bool            // the current key lacks the iterator's prefix, but may be live for others
}

func (w *skipRun) reset() { w.deadKeys, w.skipped, w.filtered = 0, nil, false }

// skipDeadKeys is called when the current key is dead and the merged iterator has moved past it.
// Every skipsBeforeLookup calls, it seeks past the following entries that are known to be dead too.
// It reports whether the merged iterator is on an entry. It may set it.err.
func (it *Iterator) skipDeadKeys(forward bool) bool {
	w := &it.skipRun
	if w.filtered {
		it.endSkipRun()
		w.reset()
		return it.merged.Valid()
	}
	w.deadKeys++
	if w.deadKeys == 1 {
		w.first = append(w.first[:0], it.key...)
	}
	w.last = append(w.last[:0], it.key...)
	if w.deadKeys%it.db.opts.tuning.skipsBeforeLookup != 0 || !it.merged.Valid() {
		return it.merged.Valid()
	}
	if s := it.findEmptySpan(); s != nil {
		if w.skipped != nil {
			it.endSkipRun()
			w.deadKeys, w.first = 1, append(w.first[:0], it.key...)
		}
		w.skipped = s
		if invariants.Enabled {
			it.checkEmptySpan(s)
		}
		return it.skipRange(0, s.Lower, s.Upper, forward)
	}
	for i := range it.rangeDels {
		c := &it.rangeDels[i]
		_, covered, err := c.cover(it, it.key)
		if err != nil {
			return it.fail(err)
		}
		if !covered || c.set == nil {
			continue
		}
		if start, end, ok := c.set.Extent(it.key, 0, c.readSeq); ok {
			it.skipRange(c.run+1, start, end, forward)
		}
		if start, end, ok := c.set.Extent(it.key, c.hidingSeq, c.readSeq); ok {
			it.skipRange(c.run, start, end, forward)
		}
	}
	return it.merged.Valid()
}

// findEmptySpan returns a cached span around the current key that is empty for this iterator, or
// nil. If the iterator sees writes of a transaction, the span is in that transaction's cache.
func (it *Iterator) findEmptySpan() *spancache.Span {
	epoch := it.readState.cacheEpoch
	shared := it.family.spanCache.Find(it.key, epoch, it.readSeq, it.now)
	if it.own == nil {
		return shared
	}
	if s := it.own.spanCache.Find(it.key, epoch, it.ownSeq, it.now); s != nil {
		return s
	}
	if shared == nil || it.own.hasPutSince(shared.Lower, shared.Upper, 0, it.minSpanKeys()) {
		return nil
	}
	s := &spancache.Span{Order: it.order, Lower: shared.Lower, Upper: shared.Upper, Epoch: epoch, Seq: it.ownSeq, Now: shared.Now}
	s.Validated.Store(true)
	it.own.spanCache.Insert(s, nil)
	return s
}

// skipRange moves the given sorted run and all older ones out of [start, end), which contains the
// current key.
func (it *Iterator) skipRange(run int, start, end []byte, forward bool) bool {
	if forward {
		return it.merged.Skip(run, ikey.Seek(end, ikey.MaxSeq))
	}
	return it.merged.Skip(run, ikey.Seek(start, ikey.MaxSeq))
}

const (
	// A run of dead keys is cached only if it has at least minSpanFactor * skipsBeforeLookup keys.
	minSpanFactor = 8
	// validationFactor limits the memtable entries that are read to validate a span, for each key
	// that the scan stepped over. The scan may have passed many more entries with a seek.
	validationFactor = 64
)

func (it *Iterator) minSpanKeys() int {
	t := &it.db.opts.tuning
	return cmp.Or(t.minSpanKeys, minSpanFactor*t.skipsBeforeLookup)
}

// endSkipRun ends the current run of dead keys, and caches it if it was long enough.
func (it *Iterator) endSkipRun() {
	w := &it.skipRun
	if w.deadKeys < it.minSpanKeys() {
		return
	}
	lo, hi := w.first, w.last
	if it.order.Compare(lo, hi) > 0 {
		lo, hi = hi, lo
	}
	s := &spancache.Span{
		Order: it.order, Lower: bytes.Clone(lo), Upper: it.order.Successor(hi),
		Epoch: it.readState.cacheEpoch, Seq: it.newestSeq(), Now: it.now,
	}
	if s.Upper == nil {
		s.Upper = bytes.Clone(hi)
	}
	if w.skipped != nil && w.skipped.Contains(lo) {
		s.Lower = w.skipped.Lower
	}
	if w.skipped != nil && w.skipped.Contains(hi) {
		s.Upper = w.skipped.Upper
	}
	limit := validationFactor * min(w.deadKeys, 1<<24)
	if it.own != nil {
		it.own.spanCache.Add(s, w.skipped, limit, it.own.hasPutSince)
	} else {
		it.family.spanCache.Add(s, w.skipped, limit, it.family.hasPutSince)
	}
}

// checkEmptySpan panics if s contains a live key. Only builds with invariant checks call it.
func (it *Iterator) checkEmptySpan(s *spancache.Span) {
	check := Iterator{db: it.db, family: it.family, order: it.order, readState: it.readState, readSeq: it.readSeq, now: it.now, keysOnly: true}
	check.own, check.ownSeq = it.own, it.ownSeq
	check.merged = iterator.NewMerging(it.order, check.openRuns()...)
	defer check.merged.Close()
	check.merged.SeekGE(ikey.Seek(s.Lower, ikey.MaxSeq))
	for check.merged.Valid() && s.Contains(check.merged.Key().User) {
		check.key = append(check.key[:0], check.merged.Key().User...)
		if check.skipNewerVersions() {
			live, _ := check.loadEntry(check.merged.Key(), check.merged.Value())
			invariants.Check(!live, "key %q is live at sequence number %d, but lies in the span %q..%q that was cached as empty at %d",
				check.key, it.readSeq, s.Lower, s.Upper, s.Seq)
			check.leaveKey()
		}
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
