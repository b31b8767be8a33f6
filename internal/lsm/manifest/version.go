package manifest

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"strings"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/base/invariants"
)

// Version is an immutable state of the tree of one column family. While a version from a Set has
// references, its files are not reported as obsolete. A version from NewVersion belongs to no Set,
// and its Ref and Unref do nothing.
type Version struct {
	Family
	// Levels holds the tables of each level. L0 is ordered from newest to oldest. On the other
	// levels, tables are disjoint and sorted by Smallest.
	Levels [NumLevels][]*Table
	// Blobs holds the blob files by number.
	Blobs map[uint64]*Blob

	set        *Set // nil if the version is not reference-counted
	refs       atomic.Int32
	replaced   atomic.Bool
	generation uint64 // position in the Set's install order, starting at 1
	spilled    int    // tables at the end of L0 that the manifest has on other levels; see foldLevels
}

// Generation returns a number that increases with each version that the Set installs. It is 0 for a
// version that belongs to no Set.
func (v *Version) Generation() uint64 { return v.generation }

// Replaced reports whether the Set has installed a newer version of the family, or has dropped it.
func (v *Version) Replaced() bool { return v.replaced.Load() }

// NewVersion returns a standalone version with the given tables and blob files, for use in tests
// and tools. It sorts the level slices in place and retains them.
func NewVersion(levels [NumLevels][]*Table, blobs []*Blob) *Version {
	v := &Version{Levels: levels, Blobs: make(map[uint64]*Blob, len(blobs))}
	for level, tables := range v.Levels {
		sortTables(level, tables)
	}
	for _, b := range blobs {
		v.Blobs[b.Num] = b
	}
	return v
}

// Ref adds a reference. The caller must already hold one.
func (v *Version) Ref() {
	if v.set == nil {
		return
	}
	n := v.refs.Add(1)
	invariants.Check(n > 1, "Version.Ref called after the last Unref: reference count is %d", n)
}

// tryRef adds a reference and returns true, unless the count has already dropped to zero.
func (v *Version) tryRef() bool {
	for {
		n := v.refs.Load()
		if n == 0 {
			return false
		}
		if v.refs.CompareAndSwap(n, n+1) {
			return true
		}
	}
}

// Unref drops a reference. The last Unref passes the files that no other live version references to
// Options.OnObsolete before it returns.
func (v *Version) Unref() {
	if v.set == nil {
		return
	}
	n := v.refs.Add(-1)
	invariants.Check(n >= 0, "Version.Unref called too often: reference count is %d", n)
	if n == 0 {
		v.set.retire(v)
	}
}

// Find returns the tables on a level whose bounds contain the user key, in the level's order. The
// caller must not modify the result.
//
// On L1 and deeper, Find is a binary search and does not allocate. It can still return several
// adjacent tables, because RocksDB may split the versions of one key across tables. The first table
// then has the newest version.
func (v *Version) Find(level int, user []byte) []*Table {
	if user == nil {
		user = []byte{} // the empty key, not an open bound
	}
	return v.Overlaps(level, user, user)
}

// Overlaps returns the tables on a level that overlap the inclusive user key range [lo, hi], in the
// level's order. A nil bound is unbounded. The caller must not modify the result.
func (v *Version) Overlaps(level int, lo, hi []byte) []*Table {
	tables := v.Levels[level]
	if level == 0 {
		return overlapsUnsorted(tables, lo, hi)
	}
	first, end := 0, len(tables)
	if lo != nil {
		first = sort.Search(len(tables), func(i int) bool { return !tables[i].endsBefore(lo) })
	}
	if hi != nil {
		rest := tables[first:]
		end = first + sort.Search(len(rest), func(i int) bool { return v.Order.Compare(rest[i].Smallest.User, hi) > 0 })
	}
	return tables[first:end:end]
}

// overlapsUnsorted is Overlaps for L0. It avoids an allocation if all tables overlap the range.
func overlapsUnsorted(tables []*Table, lo, hi []byte) []*Table {
	misses := func(t *Table) bool { return !t.Overlaps(lo, hi) }
	if !slices.ContainsFunc(tables, misses) {
		return tables
	}
	var hit []*Table
	for _, t := range tables {
		if !misses(t) {
			hit = append(hit, t)
		}
	}
	return hit
}

// LevelBytes returns the total size of the tables on a level.
func (v *Version) LevelBytes(level int) int64 {
	var sum int64
	for _, t := range v.Levels[level] {
		sum += int64(t.Size)
	}
	return sum
}

// String returns a human-readable listing with one line per table and blob file.
func (v *Version) String() string {
	var b strings.Builder
	for level, tables := range v.Levels {
		for _, t := range tables {
			fmt.Fprintf(&b, "L%d %s\n", level, t)
		}
	}
	for _, num := range v.blobNums() {
		fmt.Fprintf(&b, "%s\n", v.Blobs[num])
	}
	return b.String()
}

func (v *Version) blobNums() []uint64 {
	nums := make([]uint64, 0, len(v.Blobs))
	for num := range v.Blobs {
		nums = append(nums, num)
	}
	slices.Sort(nums)
	return nums
}

// sortTables sorts tables into the order that the level requires.
func sortTables(level int, tables []*Table) {
	if level > 0 {
		slices.SortFunc(tables, bySmallest)
		return
	}
	slices.SortFunc(tables, newestFirst(tables))
}

func bySmallest(a, b *Table) int {
	if c := a.Order.CompareKeys(a.Smallest, b.Smallest); c != 0 {
		return c
	}
	return cmp.Compare(a.Num, b.Num)
}

// newestFirst returns the comparison function for L0. It compares epoch numbers if every table has
// one, and sequence numbers otherwise.
func newestFirst(tables []*Table) func(a, b *Table) int {
	if allHaveEpochs(tables) {
		return func(a, b *Table) int {
			if c := cmp.Compare(b.epoch(), a.epoch()); c != 0 {
				return c
			}
			return newerSeq(a, b)
		}
	}
	return newerSeq
}

func allHaveEpochs(tables []*Table) bool {
	return len(tables) > 0 && !slices.ContainsFunc(tables, func(t *Table) bool { return t.epoch() == 0 })
}

// newerSeq orders tables by descending sequence numbers, as RocksDB 7.8 does.
func newerSeq(a, b *Table) int {
	if c := cmp.Compare(b.LargestSeq, a.LargestSeq); c != 0 {
		return c
	}
	if c := cmp.Compare(b.SmallestSeq, a.SmallestSeq); c != 0 {
		return c
	}
	return cmp.Compare(b.Num, a.Num)
}
