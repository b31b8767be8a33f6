package blob

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/sstable/block"
)

// WriterOptions configures a Writer.
type WriterOptions struct {
	// FileNum is the file's number, which is stored in the returned indexes.
	FileNum uint64
	// Compression applies to every value in the file. The zero value means no compression.
	Compression block.Compression
	// Family is the ID of the column family that the file belongs to.
	Family uint32
}

// Info describes a finished file.
type Info struct {
	Count uint64 // number of records
	Bytes uint64 // size of the records, including headers and keys; the manifest's total blob bytes
	Size  uint64 // size of the file
}

// Writer writes one blob file. Its first write error is sticky, and every later call returns it.
type Writer struct {
	w     *vfs.SequentialWriter
	opts  WriterOptions
	info  Info
	head  []byte // buffer for a record's header and key
	value []byte // buffer for a compressed value
	err   error
}

var errFinished = errors.New("blob writer has already been finished or aborted")

// NewWriter starts a blob file on w and takes ownership of w. Finish or Abort closes it.
func NewWriter(w *vfs.SequentialWriter, o WriterOptions) *Writer {
	b := &Writer{w: w, opts: o}
	if !o.Compression.Writable() {
		b.err = fmt.Errorf("blob writer: writing %v is not supported", o.Compression)
		return b
	}
	b.write(encodeHeader(o.Family, o.Compression))
	return b
}

// Add appends a record and returns its index. It does not retain key or value. Keys may be added in
// any order. A value may have up to block.MaxSize bytes.
func (b *Writer) Add(key, value []byte) (Index, error) {
	if b.err != nil {
		return Index{}, b.err
	}
	if len(value) > block.MaxSize {
		return Index{}, fmt.Errorf("blob writer: value of %d bytes exceeds the limit of %d", len(value), block.MaxSize)
	}
	stored := value
	if b.opts.Compression != block.None {
		out, err := block.Compress(b.value[:0], value, b.opts.Compression, 0, nil)
		if err != nil {
			return Index{}, fmt.Errorf("blob writer: %w", err)
		}
		b.value, stored = out, out
	}
	return b.AddStored(key, stored)
}

// AddStored is like Add, but for a value that is already compressed with the file's compression
// type.
func (b *Writer) AddStored(key, stored []byte) (Index, error) {
	if b.err != nil {
		return Index{}, b.err
	}
	b.head = append(appendRecordHeader(b.head[:0], key, stored, b.opts.Compression), key...)
	b.write(b.head)
	x := Index{
		File:        b.opts.FileNum,
		Offset:      uint64(b.w.Offset()),
		Size:        uint64(len(stored)),
		Compression: b.opts.Compression,
	}
	b.write(stored)
	if b.err != nil {
		return Index{}, b.err
	}
	b.info.Count++
	b.info.Bytes += uint64(len(b.head) + len(stored))
	if cap(b.value) > maxKeptBuffer {
		b.value = nil
	}
	return x, nil
}

// maxKeptBuffer is the largest compression buffer that a Writer keeps between values.
const maxKeptBuffer = 1 << 20

// EstimatedSize returns the size that the file would have if it were finished now.
func (b *Writer) EstimatedSize() uint64 { return uint64(b.w.Offset()) + FooterLen }

// Finish writes the footer, and syncs and closes the file. If it fails, the file is also closed,
// and the caller must discard it.
func (b *Writer) Finish() (Info, error) {
	if b.err == nil {
		b.write(encodeFooter(b.info.Count))
	}
	if err := b.err; err != nil {
		b.err = errors.Join(err, b.w.Abort())
		return Info{}, b.err
	}
	b.info.Size = uint64(b.w.Offset())
	if err := b.w.Finish(); err != nil {
		b.err = err
		return Info{}, err
	}
	b.err = errFinished
	return b.info, nil
}

// Abort closes the file without finishing it. The caller must remove the file.
func (b *Writer) Abort() error {
	b.err = errFinished
	return b.w.Abort()
}

func (b *Writer) write(p []byte) {
	if b.err == nil {
		_, b.err = b.w.Write(p)
	}
}
