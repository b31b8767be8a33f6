package compaction

import (
	"encoding/binary"
	"slices"

	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/mutants"
	"github.com/cambiumdb/cambium/internal/rangedel"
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
