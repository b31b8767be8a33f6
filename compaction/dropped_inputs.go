package compaction

import (
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
)

// droppedInputs is the set of input tables that a compaction drops without reading them, because
// range tombstones and table statistics prove that none of their entries would be kept. The entries
// count in Result.In and Result.Dropped.
type droppedInputs struct {
	tables  map[uint64]bool
	bytes   int64
	dropped Dropped
}

// findDroppedInputs returns the inputs of plan that need not be read. It examines them from oldest
// to newest, because dropping an older table can allow a newer table that overlaps it to be dropped
// too.
func findDroppedInputs(env *Env, plan *Plan, elision *tombstoneElision, tombstones *rangedel.Set) droppedInputs {
	u := droppedInputs{tables: make(map[uint64]bool)}
	var read []keyRange
	for _, input := range slices.Backward(plan.Inputs) {
		for _, t := range slices.Backward(input.Tables) {
			keys := rangeOf(t)
			switch {
			case plan.clipOf(input) != nil: // another part of the plan may read t
				read = append(read, keys)
				continue
			case coveredByRangeDels(t, tombstones, env.Snapshots):
				u.dropped.RangeDeleted += t.Stats.Entries
			case !env.ReadDeadTables && hasNoLiveEntries(t, env.NowMillis) && !elision.overlaps(keys) && !slices.ContainsFunc(read, keys.overlaps):
				u.dropped.Expired += t.Stats.Expiring
				u.dropped.Tombstone += t.Stats.Deletes
			default:
				read = append(read, keys)
				continue
			}
			u.tables[t.Num] = true
			u.bytes += int64(t.Size)
		}
	}
	return u
}

// coveredByRangeDels reports whether range tombstones hide every entry of t from every reader. The
// tombstones must cover the key range of t without a gap and be newer than all its entries. No
// snapshot may lie between the oldest entry and the tombstones.
//
// It returns false if t has its own range tombstones, or if t references blob files, whose garbage
// can only be counted by reading t.
func coveredByRangeDels(t *manifest.Table, tombstones *rangedel.Set, snapshots []uint64) bool {
	return t.Stats.Known && t.Stats.RangeDeletes == 0 && t.OldestBlob == 0 && deletedForAllReaders(t, tombstones, snapshots)
}

// deletedForAllReaders is coveredByRangeDels without the conditions on the statistics of t.
func deletedForAllReaders(t *manifest.Table, tombstones *rangedel.Set, snapshots []uint64) bool {
	maxSeq := stripeEnd(snapshots, stripeOf(snapshots, t.SmallestSeq))
	for at := t.Smallest.User; !rangeOf(t).endsBefore(at); {
		var ok bool
		if _, at, ok = tombstones.Extent(at, t.LargestSeq+1, maxSeq); !ok {
			return false
		}
	}
	return true
}

// hasNoLiveEntries reports whether every entry in t is a point tombstone or has expired. If no
// older data overlaps such a table, dropping it affects no reader. This holds for snapshots too,
// because a snapshot does not extend a TTL.
func hasNoLiveEntries(t *manifest.Table, nowMillis uint64) bool {
	s := t.Stats
	return s.Known && s.RangeDeletes == 0 && t.OldestBlob == 0 &&
		s.Entries > 0 && s.Expiring+s.Deletes == s.Entries && s.MaxExpiry <= nowMillis
}
