package diskspace

import (
	"errors"
	"io/fs"
	"math"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// Unlimited is the free space of a file system without a limit, such as NewMemFS. The engine keeps
// no reserve there.
const Unlimited = math.MaxInt64

// ReserveFS is the file system for the WAL, the manifest, flushes and compactions. It holds disk
// space in the file CAMBIUM-RESERVE, where no other program can take it. When a write finds the
// disk full, ReserveFS shortens that file by just enough and repeats the write.
type ReserveFS struct {
	vfs.FS
	Dir string

	// writeBudget is the number of bytes that may be written before the space must be measured
	// again.
	writeBudget atomic.Int64
	// LowSpace is true if space is too scarce to preallocate or zero the WAL ahead of its records.
	LowSpace atomic.Bool

	mu sync.Mutex // held while the reserve file is measured or resized
}

// releaseSlack is released in addition to the length of a failed write, for the file system's own
// use.
const releaseSlack = 32 << 10

func (r *ReserveFS) path() string { return filename.Path(r.Dir, filename.Reserve, 0) }

// FreeBytes returns the free space outside the reserve. If that is unknown, it returns unlimited.
func (r *ReserveFS) FreeBytes() int64 {
	n, err := r.FS.Free(r.Dir)
	if err != nil {
		return Unlimited
	}
	return n
}

// held returns the space in the reserve file. It is less than the file's size if the file system
// cannot preallocate, or if a copy has made the file sparse.
func (r *ReserveFS) held() int64 {
	info, err := r.Stat(r.path())
	if err != nil {
		return 0
	}
	return min(info.Size(), vfs.Allocated(info))
}

// Resize grows the reserve to target bytes as far as the disk allows, but keeps it within limit. It
// returns the size of the reserve, and that size plus the free space.
func (r *ReserveFS) Resize(target, limit int64) (held, available int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	held, free := r.held(), r.FreeBytes()
	free = min(free, Unlimited/2) // avoids an overflow
	target = min(target, limit, held+free) / vfs.HoleUnit * vfs.HoleUnit
	if target == held || (target < held && held <= limit) {
		return held, held + free
	}
	f, err := r.FS.OpenReadWrite(r.path(), vfs.Buffered)
	if errors.Is(err, fs.ErrNotExist) {
		f, err = r.FS.Create(r.path(), vfs.Buffered)
	}
	if err != nil {
		return held, held + free // without the file, puts still stop early enough
	}
	defer f.Close()
	if target < held {
		_ = f.Truncate(target) // a reserve that stays too large does no harm
		return r.held(), held + free
	}
	if !errors.Is(f.Preallocate(target), vfs.ErrNoSpace) {
		return r.held(), held + free
	}
	// A quota or another writer makes some of the free space unusable. Search for the limit.
	for step := (target - held) / 2; step >= releaseSlack; step /= 2 {
		if f.Preallocate(held+step) == nil {
			held += step
		}
	}
	held = r.held()
	return held, held
}

// releaseFor releases space for a write of n bytes if err means that the disk is full. It reports
// whether the caller should try again.
func (r *ReserveFS) releaseFor(err error, n int) bool {
	if err == nil || !errors.Is(err, vfs.ErrNoSpace) {
		return false
	}
	r.writeBudget.Store(0)
	r.mu.Lock()
	defer r.mu.Unlock()
	f, err := r.FS.OpenReadWrite(r.path(), vfs.Buffered)
	if err != nil {
		return false
	}
	defer f.Close()
	r.LowSpace.Store(true)
	size, err := f.Size()
	return err == nil && size > 0 && f.Truncate(max(0, size-int64(n)-releaseSlack)) == nil
}

// changeDir runs op, which adds a directory entry. It tries only twice, because the reserve cannot
// provide inodes.
func (r *ReserveFS) changeDir(op func() error) error {
	if err := op(); !r.releaseFor(err, 0) {
		return err
	}
	return op()
}

// Create implements vfs.FS.
func (r *ReserveFS) Create(name string, mode vfs.Mode) (f vfs.File, err error) {
	err = r.changeDir(func() error {
		f, err = r.FS.Create(name, mode)
		return err
	})
	return r.wrap(f, err)
}

// OpenReadWrite implements vfs.FS.
func (r *ReserveFS) OpenReadWrite(name string, mode vfs.Mode) (vfs.File, error) {
	return r.wrap(r.FS.OpenReadWrite(name, mode))
}

// Rename implements vfs.FS.
func (r *ReserveFS) Rename(oldName, newName string) error {
	return r.changeDir(func() error { return r.FS.Rename(oldName, newName) })
}

// MkdirAll implements vfs.FS.
func (r *ReserveFS) MkdirAll(dir string) error {
	return r.changeDir(func() error { return r.FS.MkdirAll(dir) })
}

func (r *ReserveFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &reserveBackedFile{File: f, reserve: r}, nil
}

// reserveBackedFile is a file whose writes may use the reserve.
type reserveBackedFile struct {
	vfs.File
	reserve *ReserveFS
}

// WriteAt implements vfs.File.
func (f *reserveBackedFile) WriteAt(p []byte, off int64) (int, error) {
	for {
		if n, err := f.File.WriteAt(p, off); !f.reserve.releaseFor(err, len(p)-n) {
			return n, err
		}
	}
}

// Sync implements vfs.File. Some file systems report a full disk only here. A failed sync must not
// be repeated, so Sync releases space for the caller's next attempt with a new file.
func (f *reserveBackedFile) Sync() error {
	err := f.File.Sync()
	if errors.Is(err, vfs.ErrNoSpace) {
		size, _ := f.Size()
		f.reserve.releaseFor(err, int(min(size, math.MaxInt32)))
	}
	return err
}

// Preallocate implements vfs.File. If space is scarce, it only extends the file.
func (f *reserveBackedFile) Preallocate(size int64) error {
	before, err := f.Size()
	if err != nil {
		return err
	}
	if !f.reserve.LowSpace.Load() {
		err := f.File.Preallocate(size)
		if !errors.Is(err, vfs.ErrNoSpace) || f.reserve.FreeBytes() == Unlimited {
			return err
		}
		f.reserve.LowSpace.Store(true)
		f.reserve.writeBudget.Store(0)
		if err := f.Truncate(before); err != nil { // frees any part that was allocated
			return err
		}
	}
	return f.Truncate(max(before, size))
}
