package compaction

import "github.com/cambiumdb/cambium/internal/lsm/manifest"

// The tables of the last level grow with the tree, which limits their number. Each level above it
// has tables of half the size, down to Options.TargetFileBytes.
const (
	tablesPerTree    = 512
	maxLastFileBytes = 256 << 20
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
