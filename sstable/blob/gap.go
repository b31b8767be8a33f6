package blob

import (
	"context"
	"encoding/binary"
	"errors"
	"path"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Gap locates a file's damaged records. Flushes and compactions write records in key order.
type Gap struct {
	// Before is the key of the record before the damage, or nil if there is none.
	Before []byte
	// End is the offset from which the file is intact. The record there may be part of a damaged
	// value, so its key proves nothing.
	End uint64
}

// FindGap returns the Gap around all damaged records of f that are not in dead. It returns nil if
// there are none, or if the header or the footer is damaged. It does not close f.
func FindGap(ctx context.Context, f vfs.File, family uint32, dead *DeadSet) (gap *Gap, err error) {
	r := &Reader{file: f, name: path.Base(f.Name()), opts: ReaderOptions{Family: family}}
	err = r.open()
	if _, damaged := corrupt.As(err); damaged {
		return nil, nil
	}
	if err != nil || !r.hasFooter {
		return nil, err
	}
	var last []byte
	visit := func(rec Record) error {
		if gap == nil {
			last = append(last[:0], rec.Key...)
		}
		return ctx.Err()
	}
	w := window{r: r}
	defer w.release()
	for at := int64(HeaderLen); ; {
		at, _, err = r.iterateFrom(&w, at, dead, visit)
		// After a gap, the scan may be inside a value, whose bytes can resemble any header.
		if _, damaged := corrupt.As(err); !damaged && (gap == nil || !errors.Is(err, corrupt.ErrUnsupported)) {
			return gap, err
		}
		if at, err = r.nextHeader(&w, at); err != nil {
			return nil, err
		}
		gap = &Gap{Before: last, End: uint64(at)}
	}
}

// nextHeader returns the offset of the record after the damaged one, or the end of the records. It
// searches only if the damaged record's length is unknown, because a value may contain records.
func (r *Reader) nextHeader(w *window, damaged int64) (int64, error) {
	for at := damaged; at+RecordHeaderLen <= r.End(); at++ {
		b, err := w.get(at, RecordHeaderLen)
		if err != nil {
			return 0, err
		}
		if binary.LittleEndian.Uint32(b[24:]) != checksum(b[:24]) {
			continue
		}
		if at > damaged {
			return at, nil
		}
		remaining := uint64(r.End() - at - RecordHeaderLen)
		if h, err := decodeRecordHeader(b); err == nil && h.keyLen <= remaining && h.valueLen <= remaining-h.keyLen {
			return at + RecordHeaderLen + int64(h.keyLen+h.valueLen), nil
		}
	}
	return r.End(), nil
}
