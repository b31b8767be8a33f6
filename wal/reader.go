package wal

import (
	"errors"
	"io"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/base/zstd"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// TornError reports that a segment ends in an incomplete record or has a gap, at an offset that is
// not known to have been synced. A crash can leave a segment in this state. All records before
// Offset are intact.
type TornError = record.TornError

const readBytes = 1 << 20

// Reader reads the records of one segment, written by this package or by RocksDB. It also returns
// padding records. A Reader is not safe for concurrent use.
type Reader struct {
	// ParseSyncMark, if not nil, reports whether rec is a padding record with a sync mark, and
	// returns the offset up to which the segment had been synced. Without sync marks, Next never
	// reports damaged fragments as corruption.
	ParseSyncMark func(rec []byte) (syncedTo int64, ok bool)

	name   string
	file   vfs.File
	src    *alignedReader
	rec    *record.Reader
	plain  []byte // buffer for the last decompressed record
	end    int64  // end offset of the last record returned
	synced int64  // highest sync mark seen
	err    error
}

// OpenReader opens the file of segment num for reading.
func OpenReader(fs vfs.FS, path string, num uint64) (*Reader, error) {
	f, err := fs.Open(path, vfs.Direct)
	if err != nil {
		return nil, err
	}
	size, err := f.Size()
	if err != nil {
		_ = f.Close() // the file is read-only
		return nil, err
	}
	src := &alignedReader{file: f, size: size, buf: vfs.GetBuffer(readBytes)}
	return &Reader{name: path, file: f, src: src, rec: record.NewLogReader(src, path, num)}, nil
}

// Next returns the next record and the file offset of its first fragment. The record is valid until
// the next call. Once Next has returned an error, it keeps returning that error:
//
//   - io.EOF means a clean end: the end of the file, zeros, or an intact fragment from the
//     previous use of a recycled file.
//   - *TornError means damage, or zeros followed by more records, at or above the highest sync mark
//     in the file.
//   - *corrupt.Error means the same below the highest sync mark, so durable data was lost. It is
//     also returned for an intact record that fails to decompress.
//   - Any other error is a *record.UnsupportedError or an I/O error.
//
// To classify damage, Next scans the rest of the file for sync marks.
func (r *Reader) Next() (rec []byte, offset int64, err error) {
	if r.err != nil {
		return nil, 0, r.err
	}
	rec, err = r.rec.Next()
	if err == nil {
		rec, err = r.decode(rec)
	}
	if err != nil {
		r.err = r.classify(err)
		return nil, 0, r.err
	}
	r.observeSyncMark(rec)
	r.end = r.rec.End()
	return rec, r.rec.Offset(), nil
}

// decode decompresses the record that was just read, if it is compressed.
func (r *Reader) decode(rec []byte) ([]byte, error) {
	compressed := r.rec.Compressed()
	// If the start of the file is damaged, the record that announces compression is lost. In that
	// case, recognize compressed records by the zstd magic number.
	if !compressed && (r.end > 0 || !zstd.HasMagic(rec)) {
		return rec, nil
	}
	plain, err := zstd.DecompressFrames(r.plain[:0], rec, MaxRecord)
	r.plain = plain
	if err == nil {
		return plain, nil
	}
	if !compressed {
		return rec, nil
	}
	return nil, corrupt.Errorf(r.name, r.rec.Offset(), "record has a valid checksum but cannot be decompressed: %v", err)
}

// MaxRecord is the maximum decompressed length of a record that a Reader accepts, in bytes. Callers
// must not append longer records to a compressed log.
const MaxRecord = 1<<30 + 1<<29

func (r *Reader) observeSyncMark(rec []byte) {
	if r.ParseSyncMark == nil {
		return
	}
	if to, ok := r.ParseSyncMark(rec); ok {
		r.synced = max(r.synced, to)
	}
}

// classify turns the first error from the record reader into the error that Next returns. It scans
// the rest of the file for intact records and sync marks.
func (r *Reader) classify(err error) error {
	var torn *TornError
	if err != io.EOF && !errors.As(err, &torn) {
		return err
	}
	tail := torn
	if tail == nil {
		end := r.end + int64(record.TrailerLen(int(r.end%record.BlockSize), r.rec.Recyclable()))
		tail = &TornError{File: r.name, Offset: end, Reason: "missing record"}
	}
	if tail.Intact, err = r.scanRest(); err != nil {
		return err
	}
	tail.ExtendTo(r.rec.Extent())
	tail.Unfinished = tail.Unfinished && tail.Intact == 0
	switch {
	case tail.Offset < r.synced:
		return corrupt.Errorf(r.name, tail.Offset, "%s, but everything below %#x had been synced", tail.Reason, r.synced)
	case torn == nil && r.rec.Extent() <= tail.Offset:
		return io.EOF
	}
	return tail
}

// scanRest reads the records that follow damage, observes their sync marks and returns their
// number.
func (r *Reader) scanRest() (intact int, err error) {
	for {
		if found, err := r.rec.Resync(); !found {
			return intact, err
		}
		// Trust sync marks only from a page boundary on, where the records after a sync start. At
		// any other offset, bytes that look like a record could be part of a value.
		for trusted := false; ; intact++ {
			rec, err := r.rec.Next()
			if err != nil {
				break // if this was an I/O error, Resync reports it
			}
			if trusted = trusted || r.rec.Offset()%minPage == 0; !trusted {
				continue
			}
			if rec, err = r.decode(rec); err == nil {
				r.observeSyncMark(rec)
			}
		}
	}
}

// ExpectSynced declares that the first n bytes of the segment are known to have been durable, as a
// sync mark does. The caller must call it before Next.
func (r *Reader) ExpectSynced(n int64) { r.synced = n }

// End returns the end offset of the last record that Next returned successfully.
func (r *Reader) End() int64 { return r.end }

// SyncedTo returns the highest sync mark read so far. After Next has reached the end of the log or
// found damage, it is the highest sync mark in the file.
func (r *Reader) SyncedTo() int64 { return r.synced }

// Close closes the file. The last record that Next returned remains valid.
func (r *Reader) Close() error {
	vfs.PutBuffer(r.src.buf)
	r.src.buf, r.src.unread = nil, nil
	if r.err == nil {
		r.err = ErrClosed
	}
	return r.file.Close()
}

// alignedReader reads a file sequentially in large pieces that are aligned for direct I/O.
type alignedReader struct {
	file   vfs.File
	size   int64
	at     int64 // file offset of the next piece
	buf    []byte
	unread []byte // part of buf that Read has not returned yet
}

func (s *alignedReader) Read(p []byte) (int, error) {
	if len(s.unread) == 0 {
		n := min(int64(len(s.buf)), s.size-s.at)
		if n <= 0 {
			return 0, io.EOF
		}
		if err := vfs.ReadFullAt(s.file, s.buf[:n], s.at); err != nil {
			return 0, err
		}
		s.at += n
		s.unread = s.buf[:n]
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}
