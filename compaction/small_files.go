package compaction

import (
	"cmp"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// Frequent flushes, small ingests and short-lived programs produce small files. If their keys do
// not overlap, the policies only move them, so their number would grow without bound.
const (
	minSmallTables = 8  // fewest small tables that are worth a merge
	minSmallBlobs  = 16 // likewise for blob files, whose merge also rewrites tables
	// minGrowth is the minimum ratio of the output of such a merge to its largest input. A byte is
	// therefore rewritten only a logarithmic number of times before its file stops being small.
	minGrowth = 4
	// maxTableCost limits the table bytes that are rewritten for each small blob file that is
	// merged, as a multiple of Options.SmallFileBytes.
	maxTableCost = 8
)

// PickSmallFiles returns a low-priority plan that merges adjacent small tables of one level below
// L0, or the small blob files that adjacent tables refer to. It returns nil if there are too few of
// either. It is pure, and applies to every policy. Each plan reduces the number of small files, so
// repeatedly picking and running plans terminates.
func PickSmallFiles(v *manifest.Version, busy *Reservations, o Options) *Plan {
	o = o.withDefaults()
	for level := bottom; level > 0; level-- {
		if plan := pickSmallTables(v, busy, level, o); plan != nil {
			return plan
		}
	}
	small := 0
	for _, b := range v.Blobs {
		if b.Bytes < uint64(o.SmallFileBytes) {
			small++
		}
	}
	for level := bottom; level > 0 && small >= minSmallBlobs; level-- {
		if plan := pickSmallBlobs(v, busy, level, o); plan != nil {
			return plan
		}
	}
	return nil
}

// pickSmallTables returns a plan that merges a window of adjacent small tables into one table. Like
// any output, that table must not overlap too much of the next level.
func pickSmallTables(v *manifest.Version, busy *Reservations, level int, o Options) *Plan {
	tables := v.Levels[level]
	var below []*manifest.Table
	for next := level + 1; next <= bottom && len(below) == 0; next++ {
		below = v.Levels[next]
	}
	cuts := busy.avoided().boundaries(v)
	for i := range tables {
		end := i
		var total, largest int64
		for j := i; j < len(tables) && total < o.TargetFileBytes/2; j++ {
			size := int64(tables[j].Size)
			if size >= o.SmallFileBytes || busy.isReserved(level, tables[j]) {
				break
			}
			keys := rangeOf(tables[i]).union(rangeOf(tables[j]))
			if first, last := overlapping(below, keys); keys.straddles(cuts) || totalBytes(below[first:last]) > o.maxOverlap(level) {
				break
			}
			total, largest = total+size, max(largest, size)
			if j+1-i >= minSmallTables && total >= minGrowth*largest {
				end = j + 1
			}
		}
		if first, last := cleanCut(tables, i, end); i < end && first == i && last == end {
			if plan := planSmall(v, Input{level, tables[i:end]}, busy.avoided(), o); busy.canReserve(plan) {
				return plan
			}
		}
	}
	return nil
}

// pickSmallBlobs returns a plan that rewrites adjacent tables of level in order to merge the small
// blob files that only they refer to.
func pickSmallBlobs(v *manifest.Version, busy *Reservations, level int, o Options) *Plan {
	tables := v.Levels[level]
	refersToSmall := func(t *manifest.Table) bool {
		return slices.ContainsFunc(t.Stats.BlobRefs, func(r manifest.BlobRef) bool {
			return v.Blobs[r.Num] != nil && v.Blobs[r.Num].Bytes < uint64(o.SmallFileBytes)
		})
	}
	for i := 0; i < len(tables); i++ {
		start, end := i, i
		for total := int64(0); i < len(tables) && !busy.isReserved(level, tables[i]); i++ {
			if refersToSmall(tables[i]) {
				end = i + 1
			}
			total += int64(tables[i].Size)
			if end == start || total >= o.TargetFileBytes {
				break
			}
		}
		if start, end = cleanCut(tables, start, end); start == end {
			continue
		}
		plan := planSmall(v, Input{level, tables[start:end]}, busy.avoided(), o)
		if n := int64(len(plan.RelocateBlobs)); n > 0 && plan.Bytes() <= n*maxTableCost*o.SmallFileBytes && busy.canReserve(plan) {
			return plan
		}
	}
	return nil
}

// planSmall returns a plan that rewrites in within its level. If enough small blob files have no
// references from other tables, the plan merges them too.
func planSmall(v *manifest.Version, in Input, d Damage, o Options) *Plan {
	plan := &Plan{Inputs: []Input{in}, Output: in.Level, Reason: reasonSmallFiles}
	refs := make(map[uint64]uint64)
	for _, t := range in.Tables {
		for _, r := range t.Stats.BlobRefs {
			refs[r.Num] += r.Count
		}
	}
	var small []*manifest.Blob
	for num, count := range refs {
		if b := v.Blobs[num]; b != nil && !d[num] && b.Bytes < uint64(o.SmallFileBytes) && count == b.Count-b.GarbageCount {
			small = append(small, b)
		}
	}
	slices.SortFunc(small, func(a, b *manifest.Blob) int { return cmp.Or(cmp.Compare(a.Bytes, b.Bytes), cmp.Compare(a.Num, b.Num)) })
	n, total := 0, uint64(0)
	for i, b := range small {
		total += b.Bytes
		if i+1 >= minSmallBlobs && total >= minGrowth*b.Bytes {
			n = i + 1
			if total >= uint64(o.TargetFileBytes/2) {
				break
			}
		}
	}
	if n > 0 {
		plan.RelocateBlobs = make(map[uint64]bool, n)
		for _, b := range small[:n] {
			plan.RelocateBlobs[b.Num] = true
		}
	}
	return plan
}

// PickIntraL0 returns a plan that merges the newest L0 tables into one L0 table of at most
// Options.TargetFileBytes, or nil if that is impossible. It is a cheap way to reduce the number of
// sorted runs if there is no time to compact L0 into the next level. No memtable may hold a
// sequence number up to flushedSeq.
func PickIntraL0(v *manifest.Version, d Damage, flushedSeq uint64, o Options) *Plan {
	o = o.withDefaults()
	newest := d.NewestL0(v)
	for totalBytes(newest) > o.TargetFileBytes {
		newest = newest[:len(newest)-1]
	}
	return planIntraL0(v, newest, d, flushedSeq, o)
}

// planIntraL0 returns a plan that merges the first few of newest, which must be a prefix of L0, or
// nil if there are fewer than two. It stops at a table that is much larger than the newer ones
// together. The sizes then form a geometric series, which keeps the write amplification low.
func planIntraL0(v *manifest.Version, newest []*manifest.Table, d Damage, flushedSeq uint64, o Options) *Plan {
	// L0 is ordered by sequence number, and an ingested table may be newer than a memtable. Merged
	// with older tables, it would put their entries in front of that memtable's flush.
	for len(newest) > 0 && newest[0].LargestSeq > flushedSeq {
		newest = newest[1:]
	}
	if len(newest) < 2 {
		return nil
	}
	n, total := 2, float64(totalBytes(newest[:2]))
	ratio := math.Pow(float64(totalBytes(newest))/max(1, total), 1/float64(o.l0Trigger))
	for ; n < len(newest) && float64(newest[n].Size) <= ratio*total; n++ {
		total += float64(newest[n].Size)
	}
	plan := planSmall(v, Input{0, newest[:n]}, d, o)
	plan.Reason = reasonL0
	return plan
}
