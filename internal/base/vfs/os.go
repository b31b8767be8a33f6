package vfs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// OS returns the operating system's file system. It logs one warning to logger if it has to fall
// back from direct to buffered I/O, and one if directories cannot be synced. logger may be nil.
func OS(logger *slog.Logger) FS {
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	return &osFS{logger: logger}
}

// SyncDir fsyncs a directory of the operating system's file system, for callers that use no FS.
func SyncDir(dir string) error { return OS(nil).SyncDir(dir) }

// osFS resolves every path with one of the *at system calls, starting from the descriptor of a
// pinned directory or from the working directory. It does not use os.Root, which rejects symbolic
// links that lead out of the directory.
type osFS struct {
	logger          *slog.Logger
	pins            pinTable[*os.File]
	warnDirectOnce  sync.Once // the warning that O_DIRECT is unsupported
	warnSyncDirOnce sync.Once // the warning that directories cannot be synced
}

// at calls fn with a directory descriptor and the equivalent of name relative to it. It retries
// while fn returns EINTR.
func (o *osFS) at(name string, fn func(dir int, rel string) error) error {
	dir, rel := o.pins.lookup(name)
	if dir == nil {
		return retryInterrupted(func() error { return fn(unix.AT_FDCWD, rel) })
	}
	return control(dir, func(fd int) error { return fn(fd, rel) })
}

// openFile is like os.OpenFile. No program that the process starts inherits the descriptor.
func (o *osFS) openFile(name string, flag int) (*os.File, error) {
	var fd int
	err := o.at(name, func(dir int, rel string) (err error) {
		fd, err = unix.Openat(dir, rel, flag|unix.O_CLOEXEC, 0o600)
		return err
	})
	if err != nil {
		return nil, osError(pathError("open", name, err))
	}
	return os.NewFile(uintptr(fd), unmarked(name)), nil
}

func (o *osFS) Create(name string, mode Mode) (File, error) {
	return o.open(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, mode)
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
		// The attempt may have created the file. It would have failed if the file had existed.
		flag &^= os.O_EXCL
	}
	f, err := o.openFile(name, flag)
	if err != nil {
		return nil, err
	}
	return &osFile{file: f, alignment: defaultAlignment}, nil
}

// openDirect opens a file for direct I/O. It returns nil, nil if the file system does not support
// direct I/O. It cannot use directio.OpenFile, which takes no descriptor of a pinned directory.
func (o *osFS) openDirect(name string, flag int) (File, error) {
	f, err := o.openFile(name, flag|directFlag)
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		o.warnNoDirectIO(name, err)
		return nil, nil
	}
	if err != nil {
		return nil, err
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
		o.logger.Info("direct I/O is not available; falling back to buffered I/O", "file", unmarked(name), "err", err)
	})
}

func (o *osFS) Remove(name string) error {
	return osError(pathError("remove", name, o.at(name, func(dir int, rel string) error {
		err := unix.Unlinkat(dir, rel, 0)
		if err == unix.EISDIR || err == unix.EPERM { // systems differ in their error for a directory
			if dirErr := unix.Unlinkat(dir, rel, unix.AT_REMOVEDIR); dirErr != unix.ENOTDIR {
				return dirErr
			}
		}
		return err
	})))
}

func (o *osFS) Rename(oldName, newName string) error {
	return o.atBoth("rename", oldName, newName, unix.Renameat)
}

func (o *osFS) Link(oldName, newName string) error {
	return o.atBoth("link", oldName, newName, func(oldDir int, oldRel string, newDir int, newRel string) error {
		return unix.Linkat(oldDir, oldRel, newDir, newRel, unix.AT_SYMLINK_FOLLOW)
	})
}

// atBoth is like at, for an operation on two paths.
func (o *osFS) atBoth(op, oldName, newName string, fn func(int, string, int, string) error) error {
	err := o.at(oldName, func(oldDir int, oldRel string) error {
		return o.at(newName, func(newDir int, newRel string) error { return fn(oldDir, oldRel, newDir, newRel) })
	})
	return osError(linkError(op, oldName, newName, err))
}

func (o *osFS) MkdirAll(name string) error {
	return osError(pathError("mkdir", name, o.at(name, mkdirAll)))
}

func mkdirAll(dir int, rel string) error {
	isDir := func() bool {
		var st unix.Stat_t
		return unix.Fstatat(dir, rel, &st, 0) == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR
	}
	if isDir() {
		return nil
	}
	if parent, _ := path.Split(strings.TrimRight(rel, "/")); parent != "" {
		if err := mkdirAll(dir, parent); err != nil {
			return err
		}
	}
	err := unix.Mkdirat(dir, rel, 0o700)
	switch {
	case err != unix.EEXIST:
		return err
	case isDir(): // another process was faster
		return nil
	}
	return unix.ENOTDIR
}

func (o *osFS) List(dir string) ([]string, error) {
	d, err := o.openFile(dir, os.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return nil, err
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
	var st unix.Stat_t
	if err := o.at(name, func(dir int, rel string) error { return unix.Fstatat(dir, rel, &st, 0) }); err != nil {
		return nil, osError(pathError("stat", name, err))
	}
	info := &fileInfo{
		name: path.Base(unmarked(name)), size: st.Size, mode: fs.FileMode(st.Mode) & fs.ModePerm,
		modTime: time.Unix(st.Mtim.Unix()),
		sys: &syscall.Stat_t{
			Dev: st.Dev, Ino: st.Ino, Nlink: st.Nlink, Mode: st.Mode, Uid: st.Uid, Gid: st.Gid,
			Size: st.Size, Blocks: st.Blocks,
		},
		pin: func() (string, func(), error) { return o.pin(name) },
	}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFREG:
	case unix.S_IFDIR:
		info.mode |= fs.ModeDir
	default:
		info.mode |= fs.ModeIrregular
	}
	return info, nil
}

func (o *osFS) pin(name string) (marker string, unpin func(), err error) {
	dir, err := o.openFile(name, searchFlag|unix.O_DIRECTORY)
	if err != nil {
		return "", nil, err
	}
	marker, remove := o.pins.add(name, dir)
	return marker, func() {
		remove()
		_ = dir.Close() // read-only, so Close cannot lose data
	}, nil
}

// SyncDir opens and fsyncs the directory. Some file systems do not support this and return EINVAL.
// There is no alternative on those, so SyncDir logs one warning and reports success.
func (o *osFS) SyncDir(dir string) error {
	d, err := o.openFile(dir, os.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	err = d.Sync()
	_ = d.Close() // read-only, so Close cannot lose data
	if errors.Is(err, syscall.EINVAL) {
		o.warnSyncDirOnce.Do(func() {
			o.logger.Warn("the file system cannot sync directories; a power failure may undo file creations and renames", "dir", d.Name(), "err", err)
		})
		return nil
	}
	return osError(err)
}

func (o *osFS) Lock(name string) (Lock, error) {
	f, err := o.openFile(name, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, err
	}
	if err := control(f, lockFile); err != nil {
		_ = f.Close() // the lock was not acquired
		if errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EACCES) {
			err = fmt.Errorf("%w by another process or handle (%w)", ErrLocked, err)
		}
		return nil, pathError("lock", name, err)
	}
	return osLock{f}, nil
}

// osLock is a lock on an open file description.
type osLock struct{ file *os.File }

// Close unlocks the file before it closes it. Closing alone is not enough, because a child process
// shares the description, and so the lock, between its fork and its exec.
func (l osLock) Close() error {
	err := pathError("unlock", l.file.Name(), control(l.file, unlockFile))
	return cmp.Or(err, l.file.Close())
}

func (o *osFS) Free(dir string) (n int64, err error) {
	d, rel := o.pins.lookup(dir)
	if d == nil || rel != "./" { // a pinned directory needs no further descriptor
		if d, err = o.openFile(dir, searchFlag); err != nil {
			return 0, err
		}
		defer d.Close()
	}
	var st unix.Statfs_t
	if err := control(d, func(fd int) error { return unix.Fstatfs(fd, &st) }); err != nil {
		return 0, pathError("statfs", dir, err)
	}
	return max(freeBytes(&st), 0), nil // the BSDs count the use of root's reserve as negative
}
