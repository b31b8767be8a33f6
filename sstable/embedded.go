package sstable

import (
	"fmt"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/sstable/blob"
	"github.com/cambiumdb/cambium/sstable/block"
)

// inlineEmbedded replaces the references to embedded blobs in an entry with their contents. It
// returns any other entry unchanged. The table must have embedded blobs.
//
// RocksDB's SstFileWriter can store large values between a table's data blocks. Each such value has
// the form of a block, and the entry refers to it with a blob index whose file number is 0.
func (r *Reader) inlineEmbedded(key ikey.Key, value []byte) (ikey.Key, []byte, error) {
	var err error
	switch {
	case key.Kind() == ikey.KindBlobIndex:
		key.Trailer = ikey.MakeTrailer(key.Seq(), ikey.KindSet)
		value, err = r.readEmbedded(value)
	case key.Kind() == ikey.KindEntity && !entity.IsInline(value):
		if _, err = entity.Columns(value); err != nil {
			return key, nil, corrupt.Wrap(r.src.Name, -1, err)
		}
		value, err = entity.Inline(value, entity.AllColumns, r.readEmbedded)
	}
	return key, value, err
}

// readEmbedded returns a copy of the embedded blob that the encoded index refers to.
func (r *Reader) readEmbedded(index []byte) ([]byte, error) {
	x, err := blob.DecodeIndex(index)
	if err == nil && x.File != 0 {
		err = corrupt.Unsupportedf("a table with embedded blobs that also refers to blob file %06d", x.File)
	}
	if err != nil {
		return nil, corrupt.Wrap(r.src.Name, -1, err)
	}
	b, err := r.src.Read(block.Handle{Offset: x.Offset, Size: x.Size}, block.ReadOptions{NoFill: true})
	if err != nil {
		return nil, fmt.Errorf("read embedded blob: %w", err)
	}
	defer b.Release()
	return append([]byte{}, b.Bytes()...), nil
}

// embeddedIter iterates over a table with embedded blobs, and returns their contents as values.
type embeddedIter struct {
	*tableIter
	key   ikey.Key
	value []byte
}

var _ iterator.Iterator = (*embeddedIter)(nil)

// load resolves the current entry. ok indicates whether there is one.
func (it *embeddedIter) load(ok bool) bool {
	if !ok {
		return false
	}
	if it.key, it.value, it.err = it.r.inlineEmbedded(it.data.Key(), it.data.Value()); it.err != nil {
		it.closeBlock()
	}
	return it.err == nil
}

// First moves to the first entry.
func (it *embeddedIter) First() bool { return it.load(it.tableIter.First()) }

// Last moves to the last entry.
func (it *embeddedIter) Last() bool { return it.load(it.tableIter.Last()) }

// SeekGE moves to the first entry at or after target.
func (it *embeddedIter) SeekGE(target ikey.Key) bool { return it.load(it.tableIter.SeekGE(target)) }

// SeekLT moves to the last entry before target.
func (it *embeddedIter) SeekLT(target ikey.Key) bool { return it.load(it.tableIter.SeekLT(target)) }

// Next moves to the next entry.
func (it *embeddedIter) Next() bool { return it.load(it.tableIter.Next()) }

// Prev moves to the previous entry.
func (it *embeddedIter) Prev() bool { return it.load(it.tableIter.Prev()) }

// Key returns the current key.
func (it *embeddedIter) Key() ikey.Key { return it.key }

// Value returns the current value.
func (it *embeddedIter) Value() []byte { return it.value }
