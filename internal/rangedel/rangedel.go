// Package rangedel represents range tombstones. A tombstone deletes the entries in [Start, End)
// whose sequence numbers are lower than its own.
//
// A List holds tombstones as a table stores them. A Set indexes them for reads at any sequence
// number:
//
//	s := rangedel.NewSet(rangedel.List{
//		{Start: []byte("a"), End: []byte("m"), Seq: 7},
//		{Start: []byte("g"), End: []byte("z"), Seq: 9},
//	})
//	seq, ok := s.Cover([]byte("h"), 8) // 7, true, because a read at 8 does not see #9
//
// Neither form splits tombstones at each other's bounds, as RocksDB and Pebble do, because n
// overlapping tombstones would then need on the order of n² fragments.
//
// A Set is immutable and safe for concurrent use. Results share their keys with the arguments.
package rangedel

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/ikey"
)

// Tombstone is a single range deletion of [Start, End). It covers nothing if Start >= End.
type Tombstone struct {
	Start, End []byte
	Seq        uint64
}

// Empty reports whether t covers no key.
func (t Tombstone) Empty() bool { return bytes.Compare(t.Start, t.End) >= 0 }

// String formats the tombstone as [a,c)#9.
func (t Tombstone) String() string { return fmt.Sprintf("[%s,%s)#%d", t.Start, t.End, t.Seq) }

// List is a sequence of tombstones, which may overlap.
type List []Tombstone

// String formats the tombstones, separated by spaces.
func (l List) String() string {
	parts := make([]string, len(l))
	for i := range l {
		parts[i] = l[i].String()
	}
	return strings.Join(parts, " ")
}

// Sort sorts l in place into the order of a table: ascending start, then descending sequence
// number.
func (l List) Sort() {
	slices.SortStableFunc(l, func(a, b Tombstone) int {
		return cmp.Or(bytes.Compare(a.Start, b.Start), cmp.Compare(b.Seq, a.Seq))
	})
}

// Truncate returns the parts of the tombstones within [lo, hi) as a new, sorted list. A nil hi
// means no upper bound.
func (l List) Truncate(lo, hi []byte) List {
	var out List
	for _, t := range l {
		if bytes.Compare(t.Start, lo) < 0 {
			t.Start = lo
		}
		if hi != nil && bytes.Compare(t.End, hi) > 0 {
			t.End = hi
		}
		if !t.Empty() {
			out = append(out, t)
		}
	}
	out.Sort()
	return out
}

// TruncateToBounds returns the part of a table's tombstones within the table's bounds. Only that
// part is effective, because an adjacent table may hold newer writes to the keys beyond the bounds.
// The user key of largest stays covered unless largest is an exclusive bound
// (ikey.RangeDelSentinel).
func (l List) TruncateToBounds(smallest, largest ikey.Key) List {
	return l.Truncate(smallest.User, EndOf(largest))
}

// EndOf returns the smallest user key after a table whose largest key is largest. The result is not
// nil.
func EndOf(largest ikey.Key) []byte {
	end := append(make([]byte, 0, len(largest.User)+1), largest.User...)
	if largest.IsExclusiveBound() {
		return end
	}
	return append(end, 0)
}

// Range is the key range [Start, End). A nil End means no upper bound, so the zero Range contains
// every key.
type Range struct{ Start, End []byte }

// Contains reports whether user lies in the range.
func (r *Range) Contains(user []byte) bool {
	return (r.End == nil || bytes.Compare(user, r.End) < 0) && bytes.Compare(r.Start, user) <= 0
}

// narrow restricts r to the keys in [start, end). A nil end means no upper bound.
func (r *Range) narrow(start, end []byte) {
	if len(start) > 0 && bytes.Compare(start, r.Start) > 0 {
		r.Start = start
	}
	if end != nil && (r.End == nil || bytes.Compare(end, r.End) < 0) {
		r.End = end
	}
}
