package engine

import (
	"bytes"
	"cmp"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
	"github.com/cambiumdb/cambium/sstable"
)

// readSpan is a key or a range of keys that a transaction or a compare-and-swap has read.
type readSpan struct {
	family         *Family
	lower, upper   []byte // nil if that end is open
	upperExclusive bool
	point          bool // lower and upper are the same key
}

// pointSpan returns the span of one key, which it retains.
func pointSpan(f *Family, key []byte) *readSpan {
	return &readSpan{family: f, lower: nonNil(key), upper: nonNil(key), point: true}
}

// endsBefore reports whether all keys of the span are less than key.
func (s *readSpan) endsBefore(key []byte) bool {
	if s.upper == nil {
		return false
	}
	c := s.family.meta.Order.Compare(s.upper, key)
	return c < 0 || (c == 0 && s.upperExclusive)
}

func (s *readSpan) contains(key []byte) bool {
	return (s.lower == nil || s.family.meta.Order.Compare(s.lower, key) <= 0) && !s.endsBefore(key)
}

// joinRanges returns spans with the same keys, in which no two ranges overlap. Points stay as they
// are.
func joinRanges(spans []*readSpan) (joined []*readSpan) {
	var ranges []*readSpan
	for _, s := range spans {
		if s.point {
			joined = append(joined, s)
		} else {
			ranges = append(ranges, s)
		}
	}
	slices.SortFunc(ranges, func(a, b *readSpan) int {
		switch {
		case a.family != b.family:
			return cmp.Compare(a.family.meta.ID, b.family.meta.ID)
		case a.lower == nil && b.lower == nil:
			return 0
		case a.lower == nil:
			return -1
		case b.lower == nil:
			return 1
		}
		return a.family.meta.Order.Compare(a.lower, b.lower)
	})
	var last *readSpan
	for _, s := range ranges {
		switch {
		case last == nil || last.family != s.family || (s.lower != nil && last.endsBefore(s.lower)):
			last = new(*s) // an open iterator may still extend s
			joined = append(joined, last)
		case s.upper == nil || last.endsBefore(s.upper):
			last.upper, last.upperExclusive = s.upper, s.upperExclusive
		}
	}
	return joined
}

// writtenBetween returns a key that shows a write to the span with a sequence number in
// (after, upTo], or nil if there was none.
//
// The caller must hold a snapshot whose sequence number does not exceed the argument after.
// Compactions may otherwise drop the tombstones and sequence numbers that show a write. Despite the
// snapshot, a delete-only compaction may drop a table that has no live entries and overlaps no
// older table. Missing those writes is harmless, because their keys are absent both before and
// after them. Family.mayBePinnedByTransaction covers the keys that only a filter has made absent.
func (s *readSpan) writtenBetween(after, upTo uint64) ([]byte, error) {
	if !s.point && mutants.Enabled(mutants.SkipRangeValidation) {
		return nil, nil
	}
	rs, maxTableSeq, err := s.family.loadMemtables()
	if err != nil {
		return nil, err
	}
	defer rs.unref()
	if key := s.writtenInMemtables(rs, after, upTo); key != nil || maxTableSeq <= after {
		return key, nil
	}
	for level := range rs.version.Levels {
		for _, t := range rs.version.Overlaps(level, s.lower, s.upper) {
			if t.LargestSeq <= after {
				continue
			}
			if key, err := s.writtenInTable(t, after, upTo); key != nil || err != nil {
				return key, s.family.db.readError(err)
			}
		}
	}
	return nil, nil
}

// writtenInMemtables is like writtenBetween, for the memtables of rs.
func (s *readSpan) writtenInMemtables(rs *readState, after, upTo uint64) []byte {
	for m := range rs.memtables() {
		if m.lastSeq.Load() <= after {
			continue
		}
		if key := s.deletedIn(m.RangeDels(), after, upTo); key != nil {
			return key
		}
		if !s.point {
			if key := s.writtenInRange(m, after, upTo); key != nil {
				return key
			}
		} else if t, _, ok := m.Get(s.lower, upTo); ok && t.Seq() > after {
			return s.lower
		}
	}
	return nil
}

func (s *readSpan) writtenInTable(t *manifest.Table, after, upTo uint64) ([]byte, error) {
	r, err := s.family.db.tables.Acquire(t)
	if err != nil {
		return nil, err
	}
	defer r.Release()
	if key := s.deletedIn(r.TruncatedRangeDels(), after, upTo); key != nil {
		return key, nil
	}
	if !s.point {
		key, _, err := s.writtenIn(r.NewIterator(sstable.IterOptions{Upper: s.upper}), after, upTo, math.MaxUint64)
		return key, err
	}
	v, ok, err := r.Get(s.lower, upTo)
	defer v.Release()
	if ok && v.Trailer.Seq() > after {
		return s.lower, nil
	}
	return nil, err
}

// writtenInRange is like writtenBetween, for the point entries of m and a span that is not a point.
// It reads either the entries in the span or those that are newer than after, whichever are fewer.
func (s *readSpan) writtenInRange(m *memTable, after, upTo uint64) []byte {
	key, complete, _ := s.writtenIn(m.NewIterator(), after, upTo, m.lastSeq.Load()-after)
	if complete {
		return key
	}
	for k := range m.NewestFirst() {
		if k.Seq() <= upTo && k.Seq() > after && s.contains(k.User) {
			return append([]byte{}, k.User...)
		}
		if k.Seq() <= after+1 {
			return nil
		}
	}
	key, _, _ = s.writtenIn(m.NewIterator(), after, upTo, math.MaxUint64) // the history began later
	return key
}

// writtenIn is like writtenBetween, for the entries of one iterator, which it closes. complete is
// false if it has given up after limit entries.
func (s *readSpan) writtenIn(it iterator.Iterator, after, upTo, limit uint64) (key []byte, complete bool, _ error) {
	defer it.Close()
	for ok := seekLower(it, s.lower); ok && !s.endsBefore(it.Key().User); ok = it.Next() {
		if k := it.Key(); after < k.Seq() && k.Seq() <= upTo {
			return append([]byte{}, k.User...), true, nil
		}
		if limit == 0 {
			return nil, false, nil
		}
		limit--
	}
	return nil, true, it.Err()
}

// seekLower moves it to the first entry whose user key is at least lower, which may be nil.
func seekLower(it iterator.Iterator, lower []byte) bool {
	if lower == nil {
		return it.First()
	}
	return it.SeekGE(ikey.Seek(lower, ikey.MaxSeq))
}

// deletedIn is like writtenBetween, for range tombstones.
func (s *readSpan) deletedIn(tombstones *rangedel.Set, after, upTo uint64) []byte {
	if tombstones == nil || tombstones.MaxSeq() <= after {
		return nil
	}
	return bytes.Clone(tombstones.FindInRange(s.lower, s.endsBefore, after+1, upTo))
}
