package vfs

import (
	"errors"
	"fmt"
	"io"
	"syscall"
)

// bounceBytes is the maximum size of the bounce buffer used for misaligned direct reads.
const bounceBytes = 1 << 20

// ReadFullAt reads exactly len(p) bytes from f at off. Neither p nor off has to be aligned. A
// misaligned read of a direct file is copied through a pooled, aligned buffer of at most 1 MiB. All
// other reads go straight into p.
//
// If the file ends before off+len(p), the error matches io.ErrUnexpectedEOF. After any error, the
// contents of p are undefined.
func ReadFullAt(f File, p []byte, off int64) error {
	if len(p) == 0 {
		return nil
	}
	if off < 0 {
		return fmt.Errorf("read %s: negative offset %d", f.Name(), off)
	}
	if !f.Direct() || isAligned(f.Alignment(), p, off) {
		n, err := f.ReadAt(p, off)
		if n == len(p) {
			return nil
		}
		return shortRead(f, len(p), off, n, err)
	}
	return readBounced(f, p, off)
}

// NewReader returns a reader of the first size bytes of f. Unlike an io.SectionReader on f, it does
// not take a short read for the end of the data, but fails as ReadFullAt does.
func NewReader(f File, size int64) io.Reader { return io.NewSectionReader(fullReader{f}, 0, size) }

// ReadFile returns the contents of a file, up to limit bytes.
func ReadFile(fsys FS, name string, limit int64) ([]byte, error) {
	f, err := fsys.Open(name, Buffered)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	b := make([]byte, min(size, limit))
	if err := ReadFullAt(f, b, 0); err != nil {
		return nil, err
	}
	return b, nil
}

// ReadExpendable is like ReadFile, for a caller that tolerates a damaged file. If two attempts fail
// with EIO, as they do for a bad sector, it returns no contents and no error. The caller must
// therefore treat an empty file as damaged.
func ReadExpendable(fsys FS, name string, limit int64) ([]byte, error) {
	for range 2 {
		if b, err := ReadFile(fsys, name, limit); !errors.Is(err, syscall.EIO) {
			return b, err
		}
	}
	return nil, nil
}

type fullReader struct{ f File }

func (r fullReader) ReadAt(p []byte, off int64) (int, error) {
	if err := ReadFullAt(r.f, p, off); err != nil {
		return 0, err
	}
	return len(p), nil
}

// readBounced reads p through an aligned buffer.
func readBounced(f File, p []byte, off int64) error {
	unit := int64(f.Alignment())
	span := roundUp(off+int64(len(p)), unit) - roundDown(off, unit)
	buf := GetBuffer(int(min(span, max(bounceBytes, unit))))
	defer PutBuffer(buf)
	for len(p) > 0 {
		start := roundDown(off, unit)
		skip := int(off - start)
		want := min(len(p), len(buf)-skip)
		n, err := f.ReadAt(buf[:roundUp(int64(skip+want), unit)], start)
		if n < skip+want {
			return shortRead(f, want, off, max(n-skip, 0), err)
		}
		copy(p[:want], buf[skip:])
		p, off = p[want:], off+int64(want)
	}
	return nil
}

// shortRead returns the error for a read at off that returned fewer bytes than requested.
func shortRead(f File, want int, off int64, got int, err error) error {
	if err == nil || errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("read %s at offset %d: got %d of %d bytes: %w", f.Name(), off, got, want, err)
}
