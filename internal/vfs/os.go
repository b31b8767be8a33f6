package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"sync"
	"syscall"

	"github.com/ncw/directio"
	"golang.org/x/sys/unix"
)

// defaultAlignment is the direct I/O alignment to assume if the kernel does not report one.
const defaultAlignment = 4096

// OS returns the operating system's file system. It logs one warning to logger if it has to fall
// back from direct to buffered I/O, and one if directories cannot be synced. logger may be nil.
func OS(logger *slog.Logger) FS {
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	return &osFS{logger: logger}
}

type osFS struct {
	logger          *slog.Logger
	warnDirectOnce  sync.Once // the warning that O_DIRECT is unsupported
	warnSyncDirOnce sync.Once // the warning that directories cannot be synced
}

func (o *osFS) Create(name string, mode Mode) (File, error) {
	return o.open(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, mode)
}

func (o *osFS) Open(name string, mode Mode) (File, error) {
	return o.open(name, os.O_RDONLY, mode)
}

func (o *osFS) OpenReadWrite(name string, mode Mode) (File, error) {
	return o.open(name, os.O_RDWR, mode)
}

func (o *osFS) open(name string, flag int, mode Mode) (File, error) {
	if mode == Direct {
		f, err := o.openDirect(name, flag)
		if f != nil || err != nil {
			return f, err
		}
	}
	f, err := os.OpenFile(name, flag, 0o644)
	if err != nil {
		return nil, osError(err)
	}
	return &osFile{file: f, alignment: defaultAlignment}, nil
}

// openDirect opens a file for direct I/O. It returns nil, nil if the file system does not support
// direct I/O.
func (o *osFS) openDirect(name string, flag int) (File, error) {
	f, err := directio.OpenFile(name, flag, 0o644)
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		o.warnNoDirectIO(name, err)
		return nil, nil
	}
	if err != nil {
		return nil, osError(err)
	}
	alignment, err := directAlignment(f)
	if err != nil {
		_ = f.Close() // nothing has been written
		o.warnNoDirectIO(name, err)
		return nil, nil
	}
	return &osFile{file: f, direct: true, alignment: alignment}, nil
}

func (o *osFS) warnNoDirectIO(name string, err error) {
	o.warnDirectOnce.Do(func() {
		o.logger.Warn("direct I/O is not available; falling back to buffered I/O", "file", name, "err", err)
	})
}

func (o *osFS) Remove(name string) error { return osError(os.Remove(name)) }

func (o *osFS) Rename(oldName, newName string) error { return osError(os.Rename(oldName, newName)) }

// Link avoids os.Link, which on Linux does not follow a symbolic link in oldName.
func (o *osFS) Link(oldName, newName string) error {
	err := unix.Linkat(unix.AT_FDCWD, oldName, unix.AT_FDCWD, newName, unix.AT_SYMLINK_FOLLOW)
	for err == unix.EINTR {
		err = unix.Linkat(unix.AT_FDCWD, oldName, unix.AT_FDCWD, newName, unix.AT_SYMLINK_FOLLOW)
	}
	if err != nil {
		return osError(&os.LinkError{Op: "link", Old: oldName, New: newName, Err: err})
	}
	return nil
}

func (o *osFS) MkdirAll(dir string) error { return osError(os.MkdirAll(dir, 0o755)) }

func (o *osFS) List(dir string) ([]string, error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, osError(err)
	}
	names, err := d.Readdirnames(-1)
	_ = d.Close() // read-only, so Close cannot lose data
	if err != nil {
		return nil, osError(err)
	}
	slices.Sort(names)
	return names, nil
}

func (o *osFS) Stat(name string) (fs.FileInfo, error) {
	info, err := os.Stat(name)
	return info, osError(err)
}

// SyncDir opens and fsyncs the directory. Some file systems do not support this and return EINVAL.
// There is no alternative on those, so SyncDir logs one warning and reports success.
func (o *osFS) SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return osError(err)
	}
	err = d.Sync()
	_ = d.Close() // read-only, so Close cannot lose data
	if errors.Is(err, syscall.EINVAL) {
		o.warnSyncDirOnce.Do(func() {
			o.logger.Warn("the file system cannot sync directories; a power failure may undo file creations and renames", "dir", dir, "err", err)
		})
		return nil
	}
	return osError(err)
}

func (o *osFS) Lock(name string) (Lock, error) {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, osError(err)
	}
	if err := lockFile(f); err != nil {
		_ = f.Close() // the lock was not acquired
		if errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EACCES) {
			return nil, &fs.PathError{Op: "lock", Path: name, Err: fmt.Errorf("%w by another process or handle (%w)", ErrLocked, err)}
		}
		return nil, &fs.PathError{Op: "lock", Path: name, Err: err}
	}
	return f, nil
}

func (o *osFS) Free(dir string) (int64, error) {
	n, err := freeBytes(dir)
	if err != nil {
		return 0, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}
	return n, nil
}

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
	err := f.control(func(fd int) error { return allocate(fd, size) })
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
	return f.wrapError("punch hole", f.control(func(fd int) error { return punchHole(fd, off, n) }))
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
	_, links, known := osUsage(info)
	return known && links == 0 && f.control(checkOnlyOpener) == nil
}

func (f *osFile) Sync() error { return dataSync(f) }

// control calls fn with the file descriptor, and retries while fn returns EINTR.
func (f *osFile) control(fn func(fd int) error) error {
	conn, err := f.file.SyscallConn()
	if err != nil {
		return err
	}
	var fnErr error
	err = conn.Control(func(fd uintptr) {
		fnErr = fn(int(fd))
		for fnErr == syscall.EINTR {
			fnErr = fn(int(fd))
		}
	})
	if err != nil {
		return fs.ErrClosed // Control fails only if the file is closed, but uses an internal error
	}
	return fnErr
}

// wrapError adds the operation and the path to a system call error.
func (f *osFile) wrapError(op string, err error) error {
	if err == nil {
		return nil
	}
	return osError(&fs.PathError{Op: op, Path: f.Name(), Err: err})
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
