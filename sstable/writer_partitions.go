package sstable

import (
	"bytes"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// filterPartition is the filter for a range of user keys. Its bounds are independent of the data
// blocks and of the index partitions, as with RocksDB's decouple_partitioned_filters.
type filterPartition struct {
	block []byte
	// last is the partition's last key. next is the first key of the following partition, or nil.
	// Both are encoded internal keys.
	last, next []byte
}

// filterPartitionIsFull reports whether an entry for user should start a new filter partition. All
// entries for one user key belong to the same partition.
func (w *Writer) filterPartitionIsFull(user []byte) bool {
	n := len(w.filter.hashes)
	if w.opts.PartitionSize <= 0 || n == 0 || w.filter.sizeFor(n+1) <= w.opts.PartitionSize {
		return false
	}
	last := w.lastKey()
	return !bytes.Equal(last[:len(last)-ikey.TrailerLen], user)
}

// cutFilterPartition starts a new filter partition before the user key next, whose internal key is
// in w.key. A seek to a key between the two partitions may consult either one, so each also gets
// the prefix of its neighbor's adjacent key.
func (w *Writer) cutFilterPartition(next []byte) {
	last := w.lastKey()
	w.addPrefix(next)
	w.endFilterPartition(w.key)
	w.prefix = w.prefix[:0]
	w.addPrefix(last[:len(last)-ikey.TrailerLen])
}

// endFilterPartition finishes the current filter partition, unless it is empty.
func (w *Writer) endFilterPartition(next []byte) {
	b := w.filter.finish()
	if b == nil {
		return
	}
	w.filterPartitions = append(w.filterPartitions, filterPartition{b, bytes.Clone(w.lastKey()), bytes.Clone(next)})
	w.filterPartitionBytes += len(b)
	w.props.numFilterEntries += uint64(len(w.filter.hashes))
	w.filter.hashes = w.filter.hashes[:0]
}

// writePartitions is like writeFilterAndIndex, but partitions both. The two top levels come last,
// so that Open gets them with the same read as the footer.
func (w *Writer) writePartitions(meta *block.Builder) (block.Handle, error) {
	w.endFilterPartition(nil)
	topFilter := block.IndexBuilder{Order: w.opts.Order}
	if !w.index.UserKeys() {
		topFilter.UseInternalKeys() // one property describes the keys of both
	}
	for _, p := range w.filterPartitions {
		h, err := w.writeBlock(p.block, block.None)
		if err != nil {
			return block.Handle{}, err
		}
		w.props.FilterSize += h.Size
		topFilter.Add(p.last, p.next, h)
	}
	topIndex, err := w.index.FinishPartitioned(w.opts.PartitionSize, func(b []byte) (block.Handle, error) {
		w.props.indexPartitions++
		w.props.IndexSize += uint64(len(b))
		return w.writeBlock(b, block.None)
	})
	if err != nil {
		return block.Handle{}, err
	}
	if len(w.filterPartitions) > 0 {
		b, _ := topFilter.Finish(nil)
		if err := w.writeFilter(meta, metaPartFilter, b); err != nil {
			return block.Handle{}, err
		}
	}
	h, err := w.writeIndex(topIndex)
	w.props.IndexType, w.props.topLevelIndexSize = indexPartitioned, h.Size
	return h, err
}
