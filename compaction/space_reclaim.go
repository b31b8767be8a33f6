package compaction

import (
	"slices"

	"github.com/cambiumdb/cambium/internal/manifest"
)

// PickContext holds the state outside the Version that PickSpaceReclaim depends on.
type PickContext struct {
	NowMillis uint64
	// OldestSnapshot is the sequence number of the oldest open snapshot, or ikey.MaxSeq if there is
	// none.
	OldestSnapshot uint64
}

// PickSpaceReclaim returns a low-priority plan that frees disk space, or nil if there is none. The
// caller uses it when Policy.Pick has no work. It is pure, and inspects only table metadata.
//
// A table is a candidate if all its values with a TTL have expired, or if RocksDB marked it for
// compaction. A table that every open snapshot sees completely is also a candidate if:
//
//   - it has range tombstones;
//   - at least half of its entries are deletions; or
//   - at least an eighth of its entries are old versions that were kept for snapshots.
//
// A candidate is picked if it overlaps at most Options.Ratio times its own size, like a regular
// compaction, or if its deletions number at least half of the entries that it overlaps. The deeper
// tables that its range tombstones overlap count towards its size, because they may be deleted.
//
// The plan merges the table into the first deeper level that overlaps it. If there is none, it
// rewrites the table in place, or moves it out of L0. Repeatedly picking and running plans
// therefore terminates.
func PickSpaceReclaim(v *manifest.Version, busy *Reservations, at PickContext, o Options) *Plan {
	o = o.withDefaults()
	for level := range v.Levels {
		for i, t := range v.Levels[level] {
			reason := reclaimReason(t, at)
			if reason == "" || busy.isReserved(level, t) {
				continue
			}
			plan := planReclaim(v, level, i, reason)
			size := totalBytes(plan.Inputs[0].Tables)
			if plan.Bytes()-size > int64(o.Ratio)*(size+bytesUnderRangeDeletes(v, level, t)) && !deletesHalf(plan) {
				continue
			}
			if busy.canReserve(plan) {
				return plan
			}
		}
	}
	return nil
}

// bytesUnderRangeDeletes returns the size of the tables below level that are within the bounds of
// the range tombstones of t, at least in part. It includes the blob values that they refer to.
func bytesUnderRangeDeletes(v *manifest.Version, level int, t *manifest.Table) (size int64) {
	if t.Stats.RangeDeleteEnd == nil {
		return 0
	}
	keys := keyRange{order: t.Order, lo: t.Stats.RangeDeleteStart, hi: t.Stats.RangeDeleteEnd, hiExclusive: true}
	for _, tables := range v.Levels[level+1:] {
		first, end := overlapping(tables, keys)
		for _, below := range tables[first:end] {
			size += int64(below.Size)
			for _, ref := range below.Stats.BlobRefs {
				size += int64(ref.Bytes)
			}
		}
	}
	return size
}

// PickDeleteOnly returns a plan that drops whole tables, or nil if there is none. A table qualifies
// if all its entries are deletions or have expired, and no older table overlaps it. Such a plan
// reads and writes no tables, so the caller should run it before any other. PickDeleteOnly is pure,
// and inspects only table metadata.
func PickDeleteOnly(v *manifest.Version, busy *Reservations, nowMillis uint64) *Plan {
	for level := bottom; level >= 0; level-- {
		tables := v.Levels[level]
		drops := func(i int) bool {
			return hasNoLiveEntries(tables[i], nowMillis) && !busy.isReserved(level, tables[i]) && isBottommost(v, level, i)
		}
		for i := len(tables) - 1; i >= 0; i-- {
			if !drops(i) {
				continue
			}
			end := i + 1
			for level > 0 && i > 0 && drops(i-1) {
				i--
			}
			plan := &Plan{Inputs: []Input{{level, tables[i:end]}}, Output: level, Reason: reasonExpired}
			if busy.canReserve(plan) {
				return plan
			}
		}
	}
	return nil
}

// isBottommost reports whether no older table overlaps table i of level.
func isBottommost(v *manifest.Version, level, i int) bool {
	tables := v.Levels[level]
	keys := rangeOf(tables[i])
	if level == 0 {
		if slices.ContainsFunc(tables[i+1:], func(t *manifest.Table) bool { return rangeOf(t).overlaps(keys) }) {
			return false
		}
	} else if first, end := cleanCut(tables, i, i+1); end-first > 1 {
		return false
	}
	for below := level + 1; below < manifest.NumLevels; below++ {
		if first, end := overlapping(v.Levels[below], keys); first < end {
			return false
		}
	}
	return true
}

// reclaimReason returns the reason to rewrite t, or "" if there is none.
func reclaimReason(t *manifest.Table, at PickContext) string {
	s := t.Stats
	switch {
	case s.Known && s.MaxExpiry != 0 && s.MaxExpiry <= at.NowMillis:
		return reasonExpired
	case t.MarkedForCompaction:
		return reasonMarked
	case !s.Known || t.LargestSeq > at.OldestSnapshot:
		return "" // an open snapshot may need the tombstones or old versions
	case s.RangeDeletes > 0, s.Deletes > 0 && s.Deletes*2 >= s.Entries:
		return reasonTombstones
	case s.Hidden > 0 && s.Hidden*8 >= s.Entries:
		return reasonSnapshot
	}
	return ""
}

// deletesHalf reports whether the plan's first input has at least half as many deletions as the
// deeper inputs have entries. It compares counts, not bytes, because a tombstone is small
// regardless of the size of the value that it deletes.
func deletesHalf(plan *Plan) bool {
	var deletes, overlapped uint64
	for _, t := range plan.Inputs[0].Tables {
		deletes += uint64(t.Stats.Deletes)
	}
	for _, input := range plan.Inputs[1:] {
		for _, t := range input.Tables {
			if !t.Stats.Known {
				return false
			}
			overlapped += uint64(t.Stats.Entries)
		}
	}
	return 2*deletes >= overlapped
}

// planReclaim returns a plan that merges table i of level into the first deeper level that overlaps
// it. If there is none, the output is the same level. For an L0 table it is then the first
// non-empty level below L0, or else the last level.
func planReclaim(v *manifest.Version, level, i int, reason string) *Plan {
	var tables []*manifest.Table
	output := level
	if level == 0 {
		tables = overlappingL0(v.Levels[0], rangeOf(v.Levels[0][i]))
		output = bottom
		for below := bottom; below > 0; below-- {
			if len(v.Levels[below]) > 0 {
				output = below
			}
		}
	} else {
		first, end := cleanCut(v.Levels[level], i, i+1)
		tables = v.Levels[level][first:end]
	}
	keys := rangeOfAll(tables)
	for below := level + 1; below < manifest.NumLevels; below++ {
		if first, end := overlapping(v.Levels[below], keys); first < end {
			output = below
			break
		}
	}
	return newPlan(v, Input{level, tables}, output, reason)
}
