package blob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/sstable/block"
)

// scanBytes is the size of each read in a sequential scan.
const scanBytes = 1 << 20

// Record is a record that Iterate passes to its callback. Its slices are valid until the callback
// returns.
type Record struct {
	Key    []byte
	Stored []byte // the value, still compressed
	Index  Index  // the index that refers to this record
}

// Iterate verifies each record's checksums and calls fn for it, in file order. It stops at the
// first error from fn. It returns the offset just after the last record that it processed.
//
// If the file has a footer, any damage or a wrong record count produces a corrupt.Error. If it has
// none, Iterate assumes that the writer crashed at the first incomplete or damaged record. It then
// returns that record's offset and no error.
func (r *Reader) Iterate(fn func(rec Record) error) (end int64, err error) {
	return r.iterate(&DeadSet{}, fn)
}

// iterate is like Iterate, but skips the records in dead.
func (r *Reader) iterate(dead *DeadSet, fn func(rec Record) error) (end int64, err error) {
	w := window{r: r}
	defer w.release()
	end, count, err := r.iterateFrom(&w, HeaderLen, dead, fn)
	if err == nil && r.hasFooter && count != r.count && dead.Empty() {
		err = corrupt.Errorf(r.name, r.End(), "blob footer counts %d records, but the file has %d", r.count, count)
	}
	return end, err
}

// iterateFrom is like iterate, but starts at an offset and only counts the records.
func (r *Reader) iterateFrom(w *window, at int64, dead *DeadSet, fn func(rec Record) error) (end int64, count uint64, err error) {
	skip, stop := cmp.Or(dead, &DeadSet{}).skipper()
	defer stop()
	for at < r.End() {
		if near, ok := skip(at); ok {
			if at, err = r.findRecordStart(w, near); err != nil {
				return near, count, err
			}
			continue
		}
		rec, err := r.readRecord(w, at)
		if _, damaged := corrupt.As(err); damaged && !r.hasFooter {
			break
		}
		if err == nil {
			err = fn(rec)
		}
		if err != nil {
			return at, count, err
		}
		at = int64(rec.Index.Offset + rec.Index.Size)
		count++
	}
	return at, count, nil
}

// findRecordStart returns the offset of the live record that follows a dead range. The record
// starts within the unit at offset near, and findRecordStart identifies it by its header checksum.
// If less than a unit remains, it returns the end of the records.
func (r *Reader) findRecordStart(w *window, near int64) (at int64, err error) {
	if r.End()-near < unitBytes {
		return r.End(), nil
	}
	n := int(min(unitBytes-1+RecordHeaderLen, r.End()-near))
	b, err := w.get(near, n)
	if err != nil {
		return 0, err
	}
	for i := 0; i+RecordHeaderLen <= n; i++ {
		if _, err := decodeRecordHeader(b[i:]); err == nil {
			return near + int64(i), nil
		}
	}
	return 0, corrupt.Errorf(r.name, near, "expected a live blob record after a range of dead records, but found no valid header")
}

// readRecord reads and verifies the record at offset at.
func (r *Reader) readRecord(w *window, at int64) (rec Record, err error) {
	remaining := uint64(r.End() - at)
	if remaining < RecordHeaderLen {
		return rec, corrupt.Errorf(r.name, at, "blob record header is truncated to %d of %d bytes", remaining, RecordHeaderLen)
	}
	b, err := w.get(at, RecordHeaderLen)
	if err != nil {
		return rec, err
	}
	head, err := decodeRecordHeader(b)
	if err != nil {
		return rec, r.wrapError(at, err)
	}
	remaining -= RecordHeaderLen
	if head.keyLen > remaining || head.valueLen > remaining-head.keyLen {
		return rec, corrupt.Errorf(r.name, at, "blob record has a %d-byte key and a %d-byte value, but only %d bytes remain",
			head.keyLen, head.valueLen, remaining)
	}
	if head.keyLen+head.valueLen > block.MaxSize {
		return rec, corrupt.Errorf(r.name, at, "blob record with a %d-byte key and a %d-byte value exceeds the limit of %d",
			head.keyLen, head.valueLen, block.MaxSize)
	}
	if b, err = w.get(at+RecordHeaderLen, int(head.keyLen+head.valueLen)); err != nil {
		return rec, err
	}
	rec.Key, rec.Stored = b[:head.keyLen:head.keyLen], b[head.keyLen:]
	if err := head.check(rec.Key, rec.Stored); err != nil {
		return rec, r.wrapError(at, err)
	}
	rec.Index = Index{
		File:        r.opts.FileNum,
		Offset:      uint64(at) + RecordHeaderLen + head.keyLen,
		Size:        head.valueLen,
		Compression: r.compression,
	}
	return rec, nil
}

// Value appends the uncompressed value of a record to dst.
func (r *Reader) Value(dst []byte, rec Record) ([]byte, error) {
	at := int64(rec.Index.Offset) - int64(len(rec.Key)) - RecordHeaderLen
	size, body, err := block.DecompressedSize(rec.Stored, r.compression)
	if err != nil {
		return dst, r.wrapError(at, fmt.Errorf("decompress blob value: %w", err))
	}
	n := len(dst)
	if cap(dst)-n < size {
		dst = append(make([]byte, 0, n+size), dst...)
	}
	if err := block.Decompress(dst[n:n+size], body, r.compression, nil); err != nil {
		return dst[:n], r.wrapError(at, fmt.Errorf("decompress blob value: %w", err))
	}
	return dst[:n+size], nil
}

// VerifyStats counts the data that Verify checked.
type VerifyStats struct {
	Records    uint64
	Bytes      uint64 // size of the records, including headers and keys
	ValueBytes uint64 // uncompressed size of the values
}

// Verify reads every record, verifies its checksums and decompresses its value. It also requires
// the file to have a footer. Verify skips the records in dead, whose pages may have been punched.
// dead must be nil or contain all of the file's dead records.
func (r *Reader) Verify(ctx context.Context, dead *DeadSet) (st VerifyStats, err error) {
	var buf []byte
	end, err := r.iterate(dead, func(rec Record) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		v, err := r.Value(buf[:0], rec)
		if err != nil {
			return err
		}
		buf = v
		st.Records++
		st.Bytes += uint64(RecordHeaderLen + len(rec.Key) + len(rec.Stored))
		st.ValueBytes += uint64(len(v))
		return nil
	})
	if err == nil && !r.hasFooter {
		err = corrupt.Errorf(r.name, end, "blob file has no footer; the last complete record ends at this offset")
	}
	return st, err
}

// window buffers a range of the file for a sequential scan.
type window struct {
	r   *Reader
	s   span
	off int64
}

// get returns the n bytes at off. The result is valid until the next call.
func (w *window) get(off int64, n int) ([]byte, error) {
	if off < w.off || off+int64(n) > w.off+int64(len(w.s.bytes)) {
		w.release()
		s, err := w.r.readSpan(off, int(min(int64(max(n, scanBytes)), w.r.End()-off)))
		if err != nil {
			return nil, err
		}
		w.s, w.off = s, off
	}
	at := off - w.off
	return w.s.bytes[at : at+int64(n)], nil
}

func (w *window) release() {
	if w.s.buf != nil {
		w.s.release()
	}
	w.s, w.off = span{}, 0
}

// shortReadError returns the error to report for a short read, with nil and io.EOF converted to
// io.ErrUnexpectedEOF.
func shortReadError(err error) error {
	if err == nil || errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
