package compaction

import (
	"cmp"
	"slices"

	"github.com/cambiumdb/cambium/sstable/block"
)

const (
	// minReadahead is the smallest read of an input table, in bytes.
	minReadahead = 64 << 10
	// builderBytes allows for the compressor, the index and the filter of a table being written.
	builderBytes = 512 << 10
)

// FlushMemory estimates the bytes of the buffers that Flush holds. The table and the blob file have
// two write buffers each.
func (e *Env) FlushMemory() int64 { return 4*int64(e.WriteBuffer) + builderBytes }

// RunMemory estimates the bytes of the buffers that Run holds for plan.
func (e *Env) RunMemory(plan *Plan) int64 {
	if plan.TrivialMove {
		return 0
	}
	return int64(max(1, e.Subcompactions))*e.FlushMemory() + e.readBuffers(plan)*int64(e.readahead(plan))
}

// readBuffers returns the number of readahead buffers. Each subcompaction needs one per sorted run.
func (e *Env) readBuffers(plan *Plan) int64 {
	var runs int64
	for _, input := range slices.Concat(plan.Inputs, plan.newer) {
		runs++
		if input.Level == 0 {
			runs += int64(len(input.Tables)) - 1
		}
	}
	return runs * int64(max(1, e.Subcompactions))
}

// readahead returns the size of the reads of input tables. The buffers should total at most a
// quarter of the target table size.
func (e *Env) readahead(plan *Plan) int {
	buffers := e.readBuffers(plan)
	size := cmp.Or(e.MaxReadahead, block.CompactionReadahead)
	for size > minReadahead && int64(size)*buffers > e.fileSizes().TargetFileBytes/4 {
		size /= 2
	}
	return size
}
