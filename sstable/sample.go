package sstable

import (
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// Sample calls fn with the point entry at each of the given positions. A position is a fraction of
// the stored size of all data blocks, in [0, 1), and the positions must ascend. Sample bypasses the
// cache. fn must not retain its arguments.
//
// If target is not nil, shrink is the share of the entry's block that a Writer with those options
// would save, with sequence numbers of 0.
func (r *Reader) Sample(positions []float64, target *WriterOptions, fn func(key ikey.Key, value []byte, shrink float64)) error {
	it := r.newTableIter(IterOptions{Compaction: true, Readahead: 4 << 10})
	defer it.Close()
	end := float64(r.props.DataSize)
	for ok := it.index.first(); ok && len(positions) > 0; ok = it.index.next() {
		h := it.index.handle()
		if positions[0]*end >= float64(h.End()) {
			continue
		}
		if !it.open() {
			return it.err
		}
		shrink, err := blockShrink(&it.data, h, target)
		if err != nil {
			return err
		}
		for ; len(positions) > 0 && positions[0]*end < float64(h.End()); positions = positions[1:] {
			if seekFraction(&it.data, (positions[0]*end-float64(h.Offset))/float64(h.End()-h.Offset)) {
				fn(it.data.Key(), it.data.Value(), shrink)
			}
		}
		if err := it.data.Err(); err != nil {
			return err
		}
	}
	return it.index.err()
}

// seekFraction moves it to the entry that lies at the given fraction of its keys and values.
func seekFraction(it *block.Iter, fraction float64) bool {
	total := 0
	for ok := it.First(); ok; ok = it.Next() {
		total += it.Key().Len() + len(it.Value())
	}
	skip := int(fraction * float64(total))
	for ok := it.First(); ok; ok = it.Next() {
		skip -= it.Key().Len() + len(it.Value())
		if skip < 0 {
			return true
		}
	}
	return false
}

// blockShrink computes Sample's shrink for the block h, which it reads through it.
func blockShrink(it *block.Iter, h block.Handle, target *WriterOptions) (float64, error) {
	if target == nil {
		return 0, nil
	}
	b := block.NewBuilder(target.withDefaults().RestartInterval)
	var key []byte
	for ok := it.First(); ok; ok = it.Next() {
		key = ikey.Make(it.Key().User, 0, it.Key().Kind()).Encode(key[:0])
		b.Add(key, it.Value())
	}
	c := compressor{preferred: target.Compression, adaptive: target.AdaptiveCompression}
	payload, _, err := c.compress(b.Finish())
	return max(0, 1-float64(len(payload))/float64(h.Size)), err
}
