// Package filecache lets any number of immutable files be read through a bounded number of file
// descriptors.
//
//	c := filecache.New(fs, 1000)
//	f, err := c.Add(func() (vfs.File, error) { return c.Open("db/000004.sst", vfs.Direct) })
//	n, err := f.ReadAt(p, off) // reopens the file if its descriptor was closed
//	err = f.Close()
//
// A descriptor is in use only for the duration of one read. Iterators and compactions may therefore
// hold more files than the limit allows descriptors, and waiting for a descriptor cannot deadlock.
//
// A Cache and its files are safe for concurrent use.
package filecache

import (
	"container/list"
	"errors"
	"io"
	"io/fs"
	"math"
	"sync"
	"syscall"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Cache limits the descriptors of the files that Add returns. It closes the least recently used
// descriptor when it needs another.
//
// A Cache is also an FS. Files that are opened through that interface do not count against the
// limit. If such a call fails because the process has run out of descriptors, the Cache closes its
// own descriptors one at a time and retries.
type Cache struct {
	vfs.FS
	limit      int
	group      *Group // an empty group of its own, unless Join was called
	groupLimit int64

	mu      sync.Mutex // guards the fields below and the mutable fields of every file
	changed sync.Cond  // on mu; signaled when a read or an open ends
	lru     list.List  // the files that have a descriptor, least recently used first
	opening int        // descriptors that are being opened
	waiting int        // running calls of closeOne; one of those opens may be waiting for each
}

// New returns a Cache that keeps at most limit files of fsys open. limit must be positive.
func New(fsys vfs.FS, limit int) *Cache {
	c := &Cache{FS: fsys, limit: limit, group: new(Group), groupLimit: math.MaxInt64}
	c.changed.L = &c.mu
	return c
}

// Len returns the number of descriptors that the cache has open.
func (c *Cache) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lru.Len()
}

// Add calls open and returns a read-only file that calls it again whenever the descriptor has been
// closed. open must return the same contents each time, or an error. The caller must close the
// file, after all reads have returned.
func (c *Cache) Add(open func() (vfs.File, error)) (vfs.File, error) {
	f := &file{cache: c, open: open}
	fd, err := f.acquire()
	if err != nil {
		return nil, err
	}
	f.File, f.name, f.direct, f.alignment = fd, fd.Name(), fd.Direct(), fd.Alignment()
	f.size, err = fd.Size()
	f.release()
	if err != nil {
		_ = f.Close() // report the original error instead
		return nil, err
	}
	return f, nil
}

// oldestIdle returns the least recently used file whose descriptor no read is using, or nil. The
// caller must hold c.mu.
func (c *Cache) oldestIdle() *file {
	for e := c.lru.Front(); e != nil; e = e.Next() {
		if f := e.Value.(*file); f.readers == 0 {
			return f
		}
	}
	return nil
}

// takeIdle detaches and returns the descriptor of oldestIdle, or nil. The caller must hold c.mu,
// and must close the descriptor.
func (c *Cache) takeIdle() vfs.File {
	if f := c.oldestIdle(); f != nil {
		return f.detach()
	}
	return nil
}

// closeOne closes one descriptor, waiting for a read or an open to end if necessary. It returns
// false if the cache has none.
func (c *Cache) closeOne() bool {
	c.mu.Lock()
	c.waiting++
	c.changed.Broadcast()
	fd := c.takeIdle()
	for ; fd == nil && (c.lru.Len() > 0 || c.opening > c.waiting); fd = c.takeIdle() {
		c.changed.Wait()
	}
	c.waiting--
	c.changed.Broadcast()
	c.mu.Unlock()
	if fd != nil {
		_ = fd.Close() // read-only, so Close cannot lose data
	}
	return fd != nil
}

// retry calls op until it no longer fails for lack of descriptors, or neither c nor its group has
// one left to give up.
func retry[T any](c *Cache, op func() (T, error)) (T, error) {
	for {
		v, err := op()
		if (!errors.Is(err, syscall.EMFILE) && !errors.Is(err, syscall.ENFILE)) || (!c.group.closeIdle() && !c.closeOne()) {
			return v, err
		}
	}
}

// Create implements vfs.FS.
func (c *Cache) Create(name string, mode vfs.Mode) (vfs.File, error) {
	return retry(c, func() (vfs.File, error) { return c.FS.Create(name, mode) })
}

// Open implements vfs.FS.
func (c *Cache) Open(name string, mode vfs.Mode) (vfs.File, error) {
	return retry(c, func() (vfs.File, error) { return c.FS.Open(name, mode) })
}

// OpenReadWrite implements vfs.FS.
func (c *Cache) OpenReadWrite(name string, mode vfs.Mode) (vfs.File, error) {
	return retry(c, func() (vfs.File, error) { return c.FS.OpenReadWrite(name, mode) })
}

// List implements vfs.FS.
func (c *Cache) List(dir string) ([]string, error) {
	return retry(c, func() ([]string, error) { return c.FS.List(dir) })
}

// SyncDir implements vfs.FS.
func (c *Cache) SyncDir(dir string) error {
	_, err := retry(c, func() (struct{}, error) { return struct{}{}, c.FS.SyncDir(dir) })
	return err
}

// file is a read-only file whose descriptor may be closed between reads.
type file struct {
	vfs.File  // the first descriptor; only supplies the writing methods, which fail
	cache     *Cache
	open      func() (vfs.File, error)
	name      string
	size      int64
	direct    bool
	alignment int

	fd      vfs.File      // nil if the file has no descriptor
	element *list.Element // position in cache.lru, if fd is not nil
	readers int           // reads that are using fd
	opening bool
	closed  bool
}

func (f *file) Name() string         { return f.name }
func (f *file) Size() (int64, error) { return f.size, nil }
func (f *file) Direct() bool         { return f.direct }
func (f *file) Alignment() int       { return f.alignment }

// ReadAt returns a corrupt.Error if the file has been truncated since it was added.
func (f *file) ReadAt(p []byte, off int64) (int, error) {
	fd, err := f.acquire()
	if err != nil {
		return 0, err
	}
	defer f.release()
	n, err := fd.ReadAt(p, off)
	if err == io.EOF && off+int64(n) < f.size {
		if size, sizeErr := fd.Size(); sizeErr == nil && size < f.size {
			err = corrupt.Errorf(f.name, size, "file was truncated from %d to %d bytes", f.size, size)
		}
	}
	return n, err
}

// acquire returns the file's descriptor, opening it if necessary. The caller must call release.
func (f *file) acquire() (vfs.File, error) {
	c := f.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	for f.fd == nil {
		if f.closed {
			return nil, &fs.PathError{Op: "read", Path: f.name, Err: fs.ErrClosed}
		}
		var victim vfs.File
		full := c.lru.Len()+c.opening >= c.limit
		if full && !f.opening {
			victim = c.takeIdle()
		}
		if f.opening || (full && victim == nil) {
			c.changed.Wait()
		} else if err := f.reopen(victim); err != nil {
			return nil, err
		}
	}
	f.readers++
	c.lru.MoveToBack(f.element)
	return f.fd, nil
}

// reopen closes victim, which may be nil, and opens f in its place. The caller must hold cache.mu,
// which reopen releases during the I/O.
func (f *file) reopen(victim vfs.File) error {
	c := f.cache
	f.opening = true
	c.opening++
	c.mu.Unlock()
	if victim != nil {
		_ = victim.Close() // read-only, so Close cannot lose data
	} else if c.group.descriptors.Load() >= c.groupLimit {
		c.group.closeIdle()
	}
	fd, err := f.open()
	c.mu.Lock()
	f.opening = false
	c.opening--
	if err == nil {
		f.fd, f.element = fd, c.lru.PushBack(f)
		c.group.descriptors.Add(1)
	}
	c.changed.Broadcast()
	return err
}

func (f *file) release() {
	f.cache.mu.Lock()
	defer f.cache.mu.Unlock()
	f.readers--
	f.cache.changed.Broadcast()
}

// detach removes and returns the file's descriptor, or nil. The caller must hold cache.mu.
func (f *file) detach() vfs.File {
	fd := f.fd
	if fd != nil {
		f.cache.lru.Remove(f.element)
		f.cache.group.descriptors.Add(-1)
		f.fd, f.element = nil, nil
	}
	return fd
}

func (f *file) Close() error {
	f.cache.mu.Lock()
	f.closed = true
	fd := f.detach()
	f.cache.changed.Broadcast()
	f.cache.mu.Unlock()
	if fd == nil {
		return nil
	}
	return fd.Close()
}
