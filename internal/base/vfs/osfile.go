package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"
)

// osFile implements File on top of os.File, which retries on EINTR and short transfers. os.File
// also makes a call after Close fail, instead of using a descriptor that may have been reused.
type osFile struct {
	file      *os.File
	direct    bool
	alignment int
}

func (f *osFile) Name() string   { return f.file.Name() }
func (f *osFile) Direct() bool   { return f.direct }
func (f *osFile) Alignment() int { return f.alignment }
func (f *osFile) Close() error   { return osError(f.file.Close()) }

func (f *osFile) Size() (int64, error) {
	info, err := f.file.Stat()
	if err != nil {
		return 0, osError(err)
	}
	return info.Size(), nil
}

func (f *osFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.file.ReadAt(p, off)
	for f.direct && n < len(p) && errors.Is(err, syscall.EINVAL) && n%f.alignment != 0 {
		// A short read stopped at an unaligned offset, and the kernel rejected the attempt to
		// continue from there. Unless that is the end of the file, retry from the preceding aligned
		// offset.
		size, sizeErr := f.Size()
		if sizeErr != nil {
			return n, sizeErr
		}
		if off+int64(n) >= size {
			return n, io.EOF
		}
		whole := n - n%f.alignment
		var more int
		more, err = f.file.ReadAt(p[whole:], off+int64(whole))
		if whole+more <= n {
			break
		}
		n = whole + more
	}
	if err == io.EOF {
		return n, io.EOF
	}
	return n, osError(err)
}

func (f *osFile) WriteAt(p []byte, off int64) (int, error) {
	n, err := f.file.WriteAt(p, off)
	return n, osError(err)
}

func (f *osFile) Truncate(size int64) error { return osError(f.file.Truncate(size)) }

func (f *osFile) Preallocate(size int64) error {
	err := control(f.file, func(fd int) error { return allocate(fd, size) })
	if errors.Is(err, errors.ErrUnsupported) {
		return f.extend(size)
	}
	return f.wrapError("preallocate", err)
}

// extend grows the file to at least size bytes without reserving disk space.
func (f *osFile) extend(size int64) error {
	current, err := f.Size()
	if err != nil || current >= size {
		return err
	}
	return f.Truncate(size)
}

func (f *osFile) PunchHole(off, n int64) error {
	if !validHole(off, n) {
		return f.wrapError("punch hole", errBadHole)
	}
	return f.wrapError("punch hole", control(f.file, func(fd int) error { return punchHole(fd, off, n) }))
}

var errBadHole = fmt.Errorf("offset must not be negative, length must be positive, and both must be multiples of %d: %w", HoleUnit, fs.ErrInvalid)

func validHole(off, n int64) bool {
	return off >= 0 && n > 0 && off%HoleUnit == 0 && n%HoleUnit == 0
}

func (f *osFile) IsLastReference() bool {
	info, err := f.file.Stat()
	if err != nil {
		return false
	}
	return Links(info) == 0 && control(f.file, checkOnlyOpener) == nil
}

func (f *osFile) Sync() error { return dataSync(f) }

// control calls fn with the descriptor of f, and retries while fn returns EINTR.
func control(f *os.File, fn func(fd int) error) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var fnErr error
	err = conn.Control(func(fd uintptr) {
		fnErr = retryInterrupted(func() error { return fn(int(fd)) })
	})
	if err != nil {
		return fs.ErrClosed // Control fails only if the file is closed, but uses an internal error
	}
	return fnErr
}

func retryInterrupted(fn func() error) error {
	for {
		if err := fn(); err != syscall.EINTR {
			return err
		}
	}
}

// wrapError adds the operation and the path to a system call error.
func (f *osFile) wrapError(op string, err error) error {
	return osError(pathError(op, f.Name(), err))
}

// noSpaceError wraps ENOSPC or EDQUOT so that it matches ErrNoSpace.
type noSpaceError struct{ err error }

func (e *noSpaceError) Error() string        { return e.err.Error() }
func (e *noSpaceError) Unwrap() error        { return e.err }
func (e *noSpaceError) Is(target error) bool { return target == ErrNoSpace }

// osError makes an error for a full disk or an exhausted quota match ErrNoSpace. It does not change
// the message, which already names the operation and the path.
func osError(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return &noSpaceError{err}
	}
	return err
}
