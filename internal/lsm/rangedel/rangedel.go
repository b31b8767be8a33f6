// Package rangedel represents range tombstones. A tombstone deletes the entries in [Start, End)
// whose sequence numbers are lower than its own.
//
// A List holds tombstones as a table stores them. A Set indexes them for reads at any sequence
// number:
//
//	s := rangedel.NewSet(ikey.Bytewise, rangedel.List{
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
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Tombstone is a single range deletion of [Start, End). It covers nothing if Start >= End.
type Tombstone struct {
	Start, End []byte
	Seq        uint64
}

// Empty reports whether t covers no key.
func (t Tombstone) Empty(o *ikey.Order) bool { return o.Compare(t.Start, t.End) >= 0 }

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
func (l List) Sort(o *ikey.Order) {
	slices.SortStableFunc(l, func(a, b Tombstone) int {
		return cmp.Or(o.Compare(a.Start, b.Start), cmp.Compare(b.Seq, a.Seq))
	})
}

// Truncate returns the parts of the tombstones within [lo, hi) as a new, sorted list. A nil bound
// leaves that end open.
func (l List) Truncate(o *ikey.Order, lo, hi []byte) List {
	return l.appendTruncated(nil, o, lo, hi)
}

func (l List) appendTruncated(out List, o *ikey.Order, lo, hi []byte) List {
	for _, t := range l {
		if lo != nil && o.Compare(t.Start, lo) < 0 {
			t.Start = lo
		}
		if hi != nil && o.Compare(t.End, hi) > 0 {
			t.End = hi
		}
		if !t.Empty(o) {
			out = append(out, t)
		}
	}
	out.Sort(o)
	return out
}

// TruncateToBounds returns the part of a table's tombstones within the table's bounds. Only that
// part is effective, because an adjacent table may hold newer writes to the keys beyond the bounds.
// The user key of largest stays covered unless largest is an exclusive bound
// (ikey.RangeDelSentinel). The ends are not truncated if o.End(largest) is nil.
func (l List) TruncateToBounds(o *ikey.Order, smallest, largest ikey.Key) List {
	return l.appendTruncated(slices.Grow(List(nil), len(l)), o, smallest.User, o.End(largest))
}

// Range is the key range [Start, End). A nil bound leaves that end open, so the zero Range contains
// every key.
type Range struct{ Start, End []byte }

// Contains reports whether user lies in the range.
func (r *Range) Contains(o *ikey.Order, user []byte) bool {
	return (r.End == nil || o.Compare(user, r.End) < 0) && (r.Start == nil || o.Compare(r.Start, user) <= 0)
}

// narrow restricts r to the keys in [start, end). A nil bound leaves that end as it is.
func (r *Range) narrow(o *ikey.Order, start, end []byte) {
	if start != nil && (r.Start == nil || o.Compare(start, r.Start) > 0) {
		r.Start = start
	}
	if end != nil && (r.End == nil || o.Compare(end, r.End) < 0) {
		r.End = end
	}
}
