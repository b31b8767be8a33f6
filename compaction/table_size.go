package compaction

import "github.com/cambiumdb/cambium/internal/manifest"

// The tables of the last level grow with the tree, which limits their number. Each level above it
// has tables of half the size, down to Options.TargetFileBytes.
const (
	tablesPerTree    = 512
	maxLastFileBytes = 256 << 20
	// maxTables is the number of tables above which PickUndersized merges.
	maxTables = 2000
)

// LastFileBytes returns Options.LastFileBytes for v. A writer keeps the index and the filter of a
// table in memory, so tables grow only until those take maxMetadata bytes.
func LastFileBytes(v *manifest.Version, maxMetadata int64) int64 {
	var total, metadata int64
	for _, tables := range v.Levels {
		for _, t := range tables {
			total += int64(t.Size)
			metadata += int64(t.Stats.MetadataBytes)
		}
	}
	return min(maxLastFileBytes, total/max(tablesPerTree, metadata/maxMetadata))
}

// fileBytes returns the target size of a table in level.
func (o Options) fileBytes(level int) int64 {
	return max(o.TargetFileBytes, o.LastFileBytes>>max(0, bottom-level))
}

// maxOverlap returns the bytes of the next level that a table in level may overlap.
func (o Options) maxOverlap(level int) int64 { return maxGrandparentOverlap * o.fileBytes(level+1) }

// fileBytes returns the target size of the plan's outputs. An aligned table has to cover whole
// tables of the last level, so it cannot be smaller than those.
func (p *Plan) fileBytes(o Options) int64 {
	if p.align {
		return o.fileBytes(bottom)
	}
	return o.fileBytes(p.Output)
}

// PickUndersized returns a low-priority plan that merges adjacent tables of the last level into
// one, or nil. The tables of a sequential load only move, so they keep the size of a flush. Merging
// writes their data a second time, which pays only in a large tree with too many tables.
func PickUndersized(v *manifest.Version, busy *Reservations, o Options) *Plan {
	o = o.withDefaults()
	count := 0
	for _, tables := range v.Levels {
		count += len(tables)
	}
	if count <= maxTables || o.LastFileBytes < minGrowth*o.TargetFileBytes {
		return nil
	}
	tables := v.Levels[bottom]
	half := o.LastFileBytes / 2
	for i, j := 0, 0; i < len(tables); i = max(j, i+1) {
		var total int64
		for j = i; j < len(tables) && int64(tables[j].Size) < half && total+int64(tables[j].Size) < o.LastFileBytes; j++ {
			total += int64(tables[j].Size)
		}
		if total < half {
			continue
		}
		first, end := cleanCut(tables, i, j)
		if plan := newPlan(v, Input{bottom, tables[first:end]}, bottom, reasonSmallFiles); busy.canReserve(plan) {
			return plan
		}
	}
	return nil
}
