package engine

import (
	"bytes"

	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/iterator"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/mutants"
	"github.com/cambiumdb/cambium/internal/rangedel"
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

// writtenBetween returns a key that shows a write to the span with a sequence number in
// (after, upTo], or nil if there was none.
//
// The caller must hold a snapshot whose sequence number does not exceed the argument after.
// Compactions may otherwise drop the tombstones and sequence numbers that show a write. Despite the
// snapshot, a delete-only compaction may drop a table that has no live entries and overlaps no
// older table. Missing those writes is harmless, because their keys are absent both before and
// after them.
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
			if key, _ := s.writtenIn(m.NewIterator(), after, upTo); key != nil {
				return key
			}
		} else if t, _, ok := m.Get(s.lower, upTo); ok && t.Seq() > after {
			return s.lower
		}
	}
	return nil
}

func (s *readSpan) writtenInTable(t *manifest.Table, after, upTo uint64) ([]byte, error) {
	r, err := s.family.db.tables.acquire(t)
	if err != nil {
		return nil, err
	}
	defer r.release()
	if key := s.deletedIn(r.rangeDels, after, upTo); key != nil {
		return key, nil
	}
	if !s.point {
		return s.writtenIn(r.NewIterator(sstable.IterOptions{Upper: s.upper}), after, upTo)
	}
	v, ok, err := r.Get(s.lower, upTo)
	defer v.Release()
	if ok && v.Trailer.Seq() > after {
		return s.lower, nil
	}
	return nil, err
}

// writtenIn is like writtenBetween, for the entries of one iterator, which it closes.
func (s *readSpan) writtenIn(it iterator.Iterator, after, upTo uint64) ([]byte, error) {
	defer it.Close()
	for ok := seekLower(it, s.lower); ok && !s.endsBefore(it.Key().User); ok = it.Next() {
		if k := it.Key(); after < k.Seq() && k.Seq() <= upTo {
			return append([]byte{}, k.User...), nil
		}
	}
	return nil, it.Err()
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
