package rangedel

import (
	"sort"
)

// fragment is a key range in which one tombstone is the newest of its block. A skyline is the
// sorted, disjoint fragments of a block. Every fragment begins and ends at a bound of some
// tombstone, so a block of n tombstones has fewer than 2n fragments.
type fragment struct {
	start, end bound
	tombstone  uint32 // index in Set.nodes
	gaps       uint32 // number of uncovered ranges between the skyline's first fragment and this one
}

// bound refers to the start (2i) or the end (2i+1) of tombstone i. It is a sixth of the size of a
// slice, and the garbage collector does not scan it.
type bound uint32

// wholeFragment returns the fragment for all of tombstone i.
func wholeFragment(i int) fragment {
	return fragment{start: bound(2 * i), end: bound(2*i + 1), tombstone: uint32(i)}
}

func (s *Set) key(b bound) []byte {
	if b%2 == 0 {
		return s.nodes[b/2].Start
	}
	return s.nodes[b/2].End
}

func (s *Set) less(a, b bound) bool { return s.order.Compare(s.key(a), s.key(b)) < 0 }

func (s *Set) seq(f fragment) uint64 { return s.nodes[f.tombstone].Seq }

// find returns the index of the first fragment that ends after user, or len(skyline).
func (s *Set) find(skyline []fragment, user []byte) int {
	return sort.Search(len(skyline), func(i int) bool { return s.order.Compare(s.key(skyline[i].end), user) > 0 })
}

// contains reports whether i, the result of find, is a fragment that contains user.
func (s *Set) contains(skyline []fragment, i int, user []byte) bool {
	return i < len(skyline) && s.order.Compare(s.key(skyline[i].start), user) <= 0
}

// contiguous returns the first and the last fragment that no gap separates from fragment i.
func contiguous(skyline []fragment, i int) (first, last int) {
	gaps := skyline[i].gaps
	first = sort.Search(i, func(j int) bool { return skyline[j].gaps == gaps })
	last = sort.Search(len(skyline), func(j int) bool { return skyline[j].gaps > gaps }) - 1
	return first, last
}

// skylineOf returns the skyline of s.nodes[first:end]. The caller must not modify it.
func (s *Set) skylineOf(first, end int) []fragment {
	switch {
	case first >= end:
		return nil
	case first == end-1:
		return []fragment{wholeFragment(first)}
	case s.nodes[end-1].first == first:
		return s.nodes[end-1].skyline
	}
	mid := first + (end-first)/2
	return s.overlay(s.skylineOf(mid, end), s.skylineOf(first, mid))
}

// overlay returns the skyline of two blocks. It consists of newer, which must not be empty, and of
// the parts of older that lie in the gaps of newer.
func (s *Set) overlay(newer, older []fragment) []fragment {
	out := make([]fragment, 0, len(newer)+len(older))
	for i, n := range newer {
		// Fill the gap before n. An older fragment that reaches past n is used again.
		for ; len(older) > 0 && s.less(older[0].start, n.end); older = older[1:] {
			o := older[0]
			if i > 0 && s.less(o.start, newer[i-1].end) {
				o.start = newer[i-1].end
			}
			if s.less(n.start, o.end) {
				o.end = n.start
			}
			if s.less(o.start, o.end) {
				out = s.appendFragment(out, o)
			}
			if s.less(n.end, older[0].end) {
				break
			}
		}
		out = s.appendFragment(out, n)
	}
	for i, o := range older {
		if end := newer[len(newer)-1].end; i == 0 && s.less(o.start, end) {
			o.start = end
		}
		out = s.appendFragment(out, o)
	}
	return out
}

// appendFragment appends f to a skyline. It joins adjacent fragments of the same sequence number,
// which reunites the pieces of a tombstone that was split across tables.
func (s *Set) appendFragment(skyline []fragment, f fragment) []fragment {
	f.gaps = 0
	if len(skyline) > 0 {
		last := &skyline[len(skyline)-1]
		f.gaps = last.gaps
		if s.less(last.end, f.start) {
			f.gaps++
		} else if s.seq(*last) == s.seq(f) {
			last.end = f.end
			return skyline
		}
	}
	return append(skyline, f)
}
