package compaction

import (
	"fmt"
	"iter"
	"slices"
	"sort"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// keyRange is a range of user keys. It is [lo, hi], or [lo, hi) if hi is the exclusive end of a
// range tombstone or of a subcompaction. A nil lo means that there is no lower bound.
type keyRange struct {
	order       *ikey.Order
	lo, hi      []byte
	hiExclusive bool
	hiOpen      bool // there is no upper bound, and hi is unused
}

func rangeOf(t *manifest.Table) keyRange {
	lo := t.Smallest.User
	if lo == nil { // a nil bound is open, but a comparator may sort other keys before the empty one
		lo = []byte{}
	}
	return keyRange{order: t.Order, lo: lo, hi: t.Largest.User, hiExclusive: t.Largest.IsExclusiveBound()}
}

// userRange returns the inclusive range [lo, hi]. A nil bound means that the side is unbounded.
func userRange(order *ikey.Order, lo, hi []byte) keyRange {
	return keyRange{order: order, lo: lo, hi: hi, hiOpen: hi == nil}
}

// rangeOfAll returns the smallest range that contains all tables. tables must not be empty.
func rangeOfAll(tables []*manifest.Table) keyRange {
	r := rangeOf(tables[0])
	for _, t := range tables[1:] {
		r = r.union(rangeOf(t))
	}
	return r
}

// endsBefore reports whether every key in r is less than user.
func (r keyRange) endsBefore(user []byte) bool {
	if r.hiOpen {
		return false
	}
	c := r.order.Compare(r.hi, user)
	return c < 0 || (c == 0 && r.hiExclusive)
}

// straddles reports whether r has keys on both sides of one of cuts. A cut belongs to the side
// after it.
func (r keyRange) straddles(cuts [][]byte) bool {
	return slices.ContainsFunc(cuts, func(cut []byte) bool { return (r.lo == nil || r.order.Compare(r.lo, cut) < 0) && !r.endsBefore(cut) })
}

// precedes reports whether every key in r is less than every key in o.
func (r keyRange) precedes(o keyRange) bool { return o.lo != nil && r.endsBefore(o.lo) }

func (r keyRange) overlaps(o keyRange) bool { return !r.precedes(o) && !o.precedes(r) }

func (r keyRange) union(o keyRange) keyRange {
	if o.lo == nil || (r.lo != nil && r.order.Compare(o.lo, r.lo) < 0) {
		r.lo = o.lo
	}
	switch {
	case r.hiOpen:
	case o.hiOpen:
		r.hi, r.hiExclusive, r.hiOpen = nil, false, true
	default:
		c := r.order.Compare(o.hi, r.hi)
		if c > 0 || (c == 0 && !o.hiExclusive) {
			r.hi, r.hiExclusive = o.hi, o.hiExclusive
		}
	}
	return r
}

// String formats the range like "[a..c]", "[a..c)" or "[a..)".
func (r keyRange) String() string {
	switch {
	case r.hiOpen:
		return fmt.Sprintf("[%s..)", r.lo)
	case r.hiExclusive:
		return fmt.Sprintf("[%s..%s)", r.lo, r.hi)
	}
	return fmt.Sprintf("[%s..%s]", r.lo, r.hi)
}

// overlapping returns the index range [i, j) of the tables in a sorted level that overlap r,
// expanded by cleanCut.
func overlapping(level []*manifest.Table, r keyRange) (i, j int) {
	i = sort.Search(len(level), func(i int) bool { return !rangeOf(level[i]).precedes(r) })
	j = i
	for j < len(level) && !r.endsBefore(level[j].Smallest.User) {
		j++
	}
	return cleanCut(level, i, j)
}

// cleanCut expands [i, j) until no user key appears in tables both inside and outside it. Cambium
// never splits a user key across the tables of a level, but RocksDB may split the versions of a
// key.
func cleanCut(level []*manifest.Table, i, j int) (int, int) {
	if i == j {
		return i, j
	}
	for i > 0 && !rangeOf(level[i-1]).endsBefore(level[i].Smallest.User) {
		i--
	}
	for j < len(level) && !rangeOf(level[j-1]).endsBefore(level[j].Smallest.User) {
		j++
	}
	return i, j
}

// cleanGroups yields the tables of a sorted level in the smallest groups that cleanCut allows.
func cleanGroups(level []*manifest.Table) iter.Seq[[]*manifest.Table] {
	return func(yield func([]*manifest.Table) bool) {
		for i := 0; i < len(level); {
			_, j := cleanCut(level, i, i+1)
			if !yield(level[i:j]) {
				return
			}
			i = j
		}
	}
}

// overlappingL0 returns the L0 tables that overlap r, directly or transitively, newest first.
func overlappingL0(l0 []*manifest.Table, r keyRange) []*manifest.Table {
	in := make([]bool, len(l0))
	for grown := true; grown; {
		grown = false
		for i, t := range l0 {
			if !in[i] && rangeOf(t).overlaps(r) {
				in[i], grown = true, true
				r = r.union(rangeOf(t))
			}
		}
	}
	var out []*manifest.Table
	for i, t := range l0 {
		if in[i] {
			out = append(out, t)
		}
	}
	return out
}

// disjoint reports whether no two tables overlap. The tables may be in any order.
func disjoint(tables []*manifest.Table) bool {
	byKey := slices.Clone(tables)
	slices.SortFunc(byKey, func(a, b *manifest.Table) int { return a.Order.Compare(a.Smallest.User, b.Smallest.User) })
	for i := 1; i < len(byKey); i++ {
		if rangeOf(byKey[i-1]).overlaps(rangeOf(byKey[i])) {
			return false
		}
	}
	return true
}

func totalBytes(tables []*manifest.Table) int64 {
	var n int64
	for _, t := range tables {
		n += int64(t.Size)
	}
	return n
}
