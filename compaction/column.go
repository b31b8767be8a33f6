package compaction

import (
	"math"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// column is a vertical slice of the tree. It holds one table and, for each deeper level, the tables
// that a compaction of that table down to that level must include.
type column struct {
	top    int
	tables [manifest.NumLevels][]*manifest.Table
	bytes  [manifest.NumLevels]int64
}

// columnOf returns the column that starts at table i of level, which must not be L0.
func columnOf(v *manifest.Version, level, i int) *column {
	c := &column{top: level}
	i, j := cleanCut(v.Levels[level], i, i+1)
	keys := rangeOfAll(v.Levels[level][i:j])
	for {
		if i < j {
			c.tables[level] = v.Levels[level][i:j]
			c.bytes[level] = totalBytes(c.tables[level])
			keys = keys.union(rangeOfAll(c.tables[level]))
		}
		level++
		if level > bottom {
			return c
		}
		i, j = overlapping(v.Levels[level], keys)
	}
}

// bytesAbove returns the total size of the column's tables in the levels above level.
func (c *column) bytesAbove(level int) (n int64) {
	for k := c.top; k < level; k++ {
		n += c.bytes[k]
	}
	return n
}

// cheapestOutput returns the output level that minimizes the bytes rewritten per level freed. For a
// merge into the last level, only the bytes already in that level count, because all other data has
// to be written there once anyway.
func (c *column) cheapestOutput() int {
	to, least := bottom, math.Inf(1)
	for level := c.top + 1; level <= bottom; level++ {
		if level < bottom && c.bytes[level+1] == 0 {
			continue // going one level deeper is free
		}
		cost := float64(c.bytesAbove(level + 1))
		if level == bottom {
			cost = float64(c.bytes[bottom])
		}
		cost /= float64(level - c.top)
		if cost < least {
			to, least = level, cost
		}
	}
	return to
}

// plan returns a plan that merges the column from its top level down to output.
func (c *column) plan(v *manifest.Version, output int, reason string) *Plan {
	plan := &Plan{Output: output, Reason: reason, align: output < bottom}
	keys := rangeOfAll(c.tables[c.top])
	for level := c.top; level <= output; level++ {
		if len(c.tables[level]) > 0 {
			plan.Inputs = append(plan.Inputs, Input{level, c.tables[level]})
			keys = keys.union(rangeOfAll(c.tables[level]))
		}
	}
	plan.grandparents = topmostTables(v, output+1, keys)
	return plan
}

// topmostTables returns the tables that overlap keys in level and deeper levels, omitting each
// table that overlaps one selected from a higher level. The result is disjoint and in key order.
func topmostTables(v *manifest.Version, level int, keys keyRange) []*manifest.Table {
	var seen []*manifest.Table
	for ; level <= bottom; level++ {
		i, j := overlapping(v.Levels[level], keys)
		if i == j {
			continue
		}
		both := make([]*manifest.Table, 0, len(seen)+j-i)
		for _, t := range v.Levels[level][i:j] {
			for len(seen) > 0 && rangeOf(seen[0]).endsBefore(t.Smallest.User) {
				both, seen = append(both, seen[0]), seen[1:]
			}
			if len(seen) == 0 || rangeOf(t).endsBefore(seen[0].Smallest.User) {
				both = append(both, t)
			}
		}
		seen = append(both, seen...)
	}
	return seen
}
