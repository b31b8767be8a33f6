package compaction

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
	"github.com/cambiumdb/cambium/sstable"
)

// compactRangeDels returns the range tombstones that a merge must keep, sorted. For each key, it
// keeps only the newest tombstone of each stripe. Tombstones of different stripes may overlap, so
// the result is less than twice as long as the input, however many snapshots are open.
//
// It drops a tombstone of the oldest stripe if bottommost reports that no older data exists under
// it outside the merge. That is safe because the same merge drops the input entries that it covers.
func compactRangeDels(order *ikey.Order, in *rangedel.Set, snapshots []uint64, bottommost func(start, end []byte) bool) rangedel.List {
	out := slices.DeleteFunc(in.Flatten(0, stripeEnd(snapshots, 0)), func(t rangedel.Tombstone) bool {
		return bottommost(t.Start, t.End) || mutants.Enabled(mutants.DropRangeTombstoneEarly)
	})
	for i, snapshot := range snapshots {
		out = append(out, in.Flatten(snapshot+1, stripeEnd(snapshots, i+1))...)
	}
	out.Sort(order)
	return out
}

// PickRangeDeletes reports whether L0 and the next level in use have more than limit range
// tombstones. If so, it returns a plan that moves some down, unless busy is in the way. A
// compaction keeps the range tombstones of all its inputs in memory, and they take too little disk
// space for a policy to notice them. The plan reads at most about limit of them, unless one table
// or the last level has more. PickRangeDeletes is pure.
func PickRangeDeletes(v *manifest.Version, busy *Reservations, limit uint64) (plan *Plan, excess bool) {
	l0 := v.Levels[0]
	level := nextLevelInUse(v, 0)
	var below uint64
	if level < bottom {
		below = rangeDeletes(v.Levels[level])
	}
	if rangeDeletes(l0)+below <= limit {
		return nil, false
	}
	if 2*below > limit {
		most := slices.MaxFunc(v.Levels[level], func(a, b *manifest.Table) int { return cmp.Compare(a.Stats.RangeDeletes, b.Stats.RangeDeletes) })
		plan = planPushDown(v, level, slices.Index(v.Levels[level], most), reasonTombstones)
	} else {
		for len(l0) > 1 && rangeDeletes(l0)+below > limit {
			l0 = l0[1:]
		}
		plan = newPlan(v, Input{0, l0}, level, reasonTombstones)
	}
	if !busy.canReserve(plan) {
		return nil, true
	}
	return plan, true
}

func rangeDeletes(tables []*manifest.Table) (n uint64) {
	for _, t := range tables {
		n += t.Stats.RangeDeletes
	}
	return n
}

// propertyHidingSeq is the name of the table property that HidingSeq reads, a varint. Only tables
// with range tombstones have it. RocksDB ignores the property and drops it when it rewrites the
// table.
const propertyHidingSeq = "cambium.range-del.hiding-seq"

// HidingSeq returns the hiding sequence number of a table. A range tombstone of the table with at
// least this sequence number hides all of the table's own entries in its range, so a reader that
// sees the tombstone can seek past them. Such entries exist only for older snapshots. If the table
// does not record the number, the result is above every sequence number.
func HidingSeq(p sstable.Properties) uint64 {
	seq, n := binary.Uvarint([]byte(p.User[propertyHidingSeq]))
	if n <= 0 || p.ExternalVersion != 0 {
		return ikey.MaxSeq + 1
	}
	return seq
}
