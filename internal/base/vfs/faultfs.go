package vfs

import (
	"errors"
	"io"
	"io/fs"
)

// Create implements FS.
func (f *Fault) Create(name string, mode Mode) (File, error) {
	if err := f.check(OpCreate, "create", name); err != nil {
		return nil, err
	}
	return f.wrap(f.inner.Create(name, mode))
}

// Open implements FS.
func (f *Fault) Open(name string, mode Mode) (File, error) {
	if err := f.check(OpOpen, "open", name); err != nil {
		return nil, err
	}
	return f.wrap(f.inner.Open(name, mode))
}

// OpenReadWrite implements FS.
func (f *Fault) OpenReadWrite(name string, mode Mode) (File, error) {
	if err := f.check(OpOpen, "open", name); err != nil {
		return nil, err
	}
	return f.wrap(f.inner.OpenReadWrite(name, mode))
}

func (f *Fault) wrap(file File, err error) (File, error) {
	if err != nil {
		return nil, err
	}
	return &faultFile{File: file, fault: f}, nil
}

// Remove implements FS.
func (f *Fault) Remove(name string) error {
	if err := f.check(OpRemove, "remove", name); err != nil {
		return err
	}
	return f.inner.Remove(name)
}

// Rename implements FS.
func (f *Fault) Rename(oldName, newName string) error {
	if err := f.check(OpRename, "rename", newName); err != nil {
		return err
	}
	return f.inner.Rename(oldName, newName)
}

// Link implements FS.
func (f *Fault) Link(oldName, newName string) error {
	if err := f.check(OpLink, "link", newName); err != nil {
		return err
	}
	return f.inner.Link(oldName, newName)
}

// MkdirAll implements FS.
func (f *Fault) MkdirAll(dir string) error {
	if err := f.check(OpMkdir, "mkdir", dir); err != nil {
		return err
	}
	return f.inner.MkdirAll(dir)
}

// List implements FS.
func (f *Fault) List(dir string) ([]string, error) {
	if err := f.check(OpList, "list", dir); err != nil {
		return nil, err
	}
	return f.inner.List(dir)
}

// Stat implements FS.
func (f *Fault) Stat(name string) (fs.FileInfo, error) {
	if err := f.check(OpStat, "stat", name); err != nil {
		return nil, err
	}
	return f.inner.Stat(name)
}

// SyncDir implements FS.
func (f *Fault) SyncDir(dir string) error {
	if err := f.check(OpSyncDir, "syncdir", dir); err != nil {
		return err
	}
	return f.inner.SyncDir(dir)
}

// Lock implements FS.
func (f *Fault) Lock(name string) (Lock, error) {
	if err := f.check(OpLock, "lock", name); err != nil {
		return nil, err
	}
	return f.inner.Lock(name)
}

// Free implements FS.
func (f *Fault) Free(dir string) (int64, error) {
	if err := f.check(OpStat, "free", dir); err != nil {
		return 0, err
	}
	return f.inner.Free(dir)
}

// faultFile is a file opened through a Fault. Methods that cannot fail go straight to the embedded
// File.
type faultFile struct {
	File
	fault      *Fault
	syncFailed bool // guarded by fault.mu
}

func (f *faultFile) Size() (int64, error) {
	if err := f.fault.check(OpStat, "stat", f.Name()); err != nil {
		return 0, err
	}
	return f.File.Size()
}

func (f *faultFile) ReadAt(p []byte, off int64) (int, error) {
	return f.transfer(OpRead, "read", f.File.ReadAt, p, off)
}

func (f *faultFile) WriteAt(p []byte, off int64) (int, error) {
	return f.transfer(OpWrite, "write", f.File.WriteAt, p, off)
}

// transfer performs a read or write by calling do. If a rule fails the call, transfer passes half
// of p to do (for a Short rule) or does not call it.
func (f *faultFile) transfer(op Op, verb string, do func([]byte, int64) (int, error), p []byte, off int64) (int, error) {
	rule := f.fault.selectRule(op, f.Name())
	err := rule.failure(verb, f.Name())
	switch {
	case err != nil:
	case rule == nil || rule.Corrupt == nil:
		return do(p, off)
	case op == OpWrite:
		damaged := AlignedBuffer(len(p))
		copy(damaged, p)
		rule.Corrupt(damaged)
		return do(damaged, off)
	default:
		n, err := do(p, off)
		rule.Corrupt(p[:n])
		return n, err
	}
	if errors.Is(err, io.EOF) {
		err = io.EOF // callers compare io.EOF with ==, so it must not be wrapped
	}
	if !rule.Short {
		return 0, err
	}
	half := len(p) / 2
	if f.Direct() {
		half = int(roundDown(int64(half), int64(f.Alignment())))
	}
	n, doErr := do(p[:half], off)
	if op == OpRead {
		for i := n; i < len(p); i++ {
			p[i] = 0xa5
		}
	}
	if doErr != nil {
		return n, doErr
	}
	return n, err
}

func (f *faultFile) Truncate(size int64) error {
	if err := f.fault.check(OpTruncate, "truncate", f.Name()); err != nil {
		return err
	}
	return f.File.Truncate(size)
}

func (f *faultFile) Preallocate(size int64) error {
	if err := f.fault.check(OpPreallocate, "preallocate", f.Name()); err != nil {
		return err
	}
	return f.File.Preallocate(size)
}

func (f *faultFile) PunchHole(off, n int64) error {
	if err := f.fault.check(OpPunchHole, "punch hole", f.Name()); err != nil {
		return err
	}
	return f.File.PunchHole(off, n)
}

func (f *faultFile) Sync() error {
	f.fault.mu.Lock()
	if f.syncFailed {
		f.fault.resyncs++
	}
	f.fault.mu.Unlock()
	err := f.fault.check(OpSync, "sync", f.Name())
	if err == nil {
		err = f.File.Sync()
	}
	if err != nil {
		f.fault.mu.Lock()
		f.syncFailed = true
		f.fault.mu.Unlock()
	}
	return err
}

func (f *faultFile) Close() error {
	failure := f.fault.check(OpClose, "close", f.Name())
	if err := f.File.Close(); err != nil {
		return err
	}
	return failure
}
