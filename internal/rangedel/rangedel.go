// Package rangedel represents range tombstones in fragmented form, as sorted and disjoint spans of
// user keys. Each span lists the sequence numbers of all tombstones that cover it.
//
//	l := rangedel.Fragment([]rangedel.Tombstone{
//		{Start: []byte("a"), End: []byte("m"), Seq: 7},
//		{Start: []byte("g"), End: []byte("z"), Seq: 9},
//	})                                 // [a,g)#7 [g,m)#9,7 [m,z)#9
//	seq, ok := l.Cover([]byte("h"), 8) // 7, true, because a read at 8 does not see #9
//
// A tombstone deletes the entries in [Start, End) whose sequence numbers are lower than its own.
//
// A List and the memory that it refers to are immutable, so a List is safe for concurrent use.
// Results share memory with their arguments.
package rangedel

import (
	"bytes"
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

// Span is a range [Start, End) and the sequence numbers of the tombstones that cover all of it.
// Seqs is strictly descending.
type Span struct {
	Start, End []byte
	Seqs       []uint64
}

// String formats the span as [a,c)#9,7.
func (s Span) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "[%s,%s)#", s.Start, s.End)
	for i, seq := range s.Seqs {
		if i > 0 {
			b.WriteByte(',')
		}
		fmt.Fprintf(&b, "%d", seq)
	}
	return b.String()
}

// List is a set of tombstones in canonical form. Its spans are sorted, disjoint and nonempty, and
// adjacent spans with the same sequence numbers are joined. Two lists for the same deletions
// therefore have equal spans. A nil List is empty.
type List []Span

// String formats the spans, separated by spaces.
func (l List) String() string {
	parts := make([]string, len(l))
	for i := range l {
		parts[i] = l[i].String()
	}
	return strings.Join(parts, " ")
}

// Find returns the index of the first span that ends after user, or len(l) if there is none. That
// span contains user only if it also starts at or before user.
func (l List) Find(user []byte) int {
	lo, hi := 0, len(l)
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		if bytes.Compare(l[mid].End, user) > 0 {
			hi = mid
		} else {
			lo = mid + 1
		}
	}
	return lo
}

// Cover returns the sequence number of the newest tombstone that covers user and is visible to a
// read at sequence number at. For that read, the entries for user with a lower sequence number are
// deleted. ok is false if there is no such tombstone.
func (l List) Cover(user []byte, at uint64) (seq uint64, ok bool) {
	i := l.Find(user)
	if i == len(l) || bytes.Compare(l[i].Start, user) > 0 {
		return 0, false
	}
	return l[i].cover(at)
}

// cover returns the span's largest sequence number that is less than or equal to at.
func (s Span) cover(at uint64) (seq uint64, ok bool) {
	lo, hi := 0, len(s.Seqs)
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		if s.Seqs[mid] <= at {
			hi = mid
		} else {
			lo = mid + 1
		}
	}
	if lo == len(s.Seqs) {
		return 0, false
	}
	return s.Seqs[lo], true
}

// Truncate returns the part of the list within [lo, hi). A nil hi means no upper bound, and a nil
// or empty lo means no lower bound. Otherwise the result is empty if lo >= hi.
func (l List) Truncate(lo, hi []byte) List {
	if hi != nil && bytes.Compare(lo, hi) >= 0 {
		return nil
	}
	first := l.Find(lo)
	last := len(l)
	if hi != nil {
		last, _ = slices.BinarySearchFunc(l, hi, func(s Span, hi []byte) int { return bytes.Compare(s.Start, hi) })
	}
	if first >= last {
		return nil
	}
	cut := l[first:last:last]
	cutLo := bytes.Compare(cut[0].Start, lo) < 0
	cutHi := hi != nil && bytes.Compare(cut[len(cut)-1].End, hi) > 0
	if !cutLo && !cutHi {
		return cut
	}
	cut = slices.Clone(cut)
	if cutLo {
		cut[0].Start = lo
	}
	if cutHi {
		cut[len(cut)-1].End = hi
	}
	return cut
}

// TruncateToBounds returns the part of a table's tombstones within the table's bounds. Only that
// part is effective, because an adjacent table may hold newer writes to the keys beyond the bounds.
// The user key of largest stays covered unless largest is an exclusive bound
// (ikey.RangeDelSentinel).
func (l List) TruncateToBounds(smallest, largest ikey.Key) List {
	hi := largest.User
	if !largest.IsExclusiveBound() {
		hi = append(bytes.Clone(hi), 0)
	}
	if hi == nil {
		return nil
	}
	return l.Truncate(smallest.User, hi)
}

// appendSpan appends s and preserves the canonical form. s must not start before the end of the
// last span.
func (l List) appendSpan(s Span) List {
	if n := len(l); n > 0 && bytes.Equal(l[n-1].End, s.Start) && slices.Equal(l[n-1].Seqs, s.Seqs) {
		l[n-1].End = s.End
		return l
	}
	return append(l, s)
}
