package vfs

import (
	"errors"
	"io/fs"
	"maps"
	"math"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
)

// Mem is an in-memory FS that can simulate a power failure. It tracks which changes Sync and
// SyncDir have made durable. Crash returns a copy that has all durable changes and a random subset
// of the others, as the package's durability contract allows.
//
//	m := vfs.NewMem()
//	// Run a database on m.
//	after := m.Crash(rand.New(rand.NewPCG(seed, 0)))
//	// Open the database on after and check it.
//
// Mem cleans paths and resolves them from a root directory that always exists and is durable, so
// "db", "/db" and "./db" are the same directory. Like a real disk, it rejects misaligned direct
// I/O.
//
// A Mem is safe for concurrent use. Crash does not affect the original.
type Mem struct {
	mu           sync.RWMutex // guards the fields below and all nodes
	root         *memNode
	pins         pinTable[*memNode]
	volatile     bool     // keep no state for Crash
	dirOps       []*dirOp // unsynced directory operations, oldest first
	locked       map[*memNode]bool
	hook         func(op, name string)
	capacity     int64 // in bytes; negative means unlimited
	used         int64 // bytes in written or preallocated pages
	alignment    int
	direct       bool
	strict       bool
	holePunching bool
}

// NewMem returns an empty file system of unlimited capacity. Direct I/O on it must be aligned to
// 4096 bytes.
func NewMem() *Mem {
	return &Mem{
		root: newDir(), locked: map[*memNode]bool{},
		capacity: -1, alignment: pageSize, direct: true, strict: true, holePunching: true,
	}
}

// NewVolatileMem returns an empty file system that holds only the current contents of its files,
// and has no direct I/O. The caller must not simulate crashes on it.
func NewVolatileMem() *Mem {
	m := NewMem()
	m.volatile, m.direct = true, false
	return m
}

// SetCapacity limits the total size of all files, counted in whole pages. A negative value means
// unlimited. A write that exceeds the limit stores the part that fits and returns ErrNoSpace.
func (m *Mem) SetCapacity(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.capacity = bytes
}

// SetFree sets the capacity so that the given number of bytes is free, as if another program had
// taken the rest of the disk.
func (m *Mem) SetFree(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.capacity = m.used + bytes
}

// SetStrictAlignment sets whether misaligned direct I/O fails. The default is true.
func (m *Mem) SetStrictAlignment(strict bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.strict = strict
}

// SetDirect sets the alignment, a power of two, of files that are later opened as Direct. Zero
// simulates a file system without O_DIRECT, on which all files are buffered.
func (m *Mem) SetDirect(alignment int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.direct = alignment > 0
	if m.direct {
		m.alignment = alignment
	}
}

// SetSyncHook sets a function to call before and after each sync. op is "sync" before and "synced"
// after a File.Sync, and "syncdir" before and "syncdir done" after a SyncDir. The hook may call
// Crash, so a test can simulate a crash at every sync point. A nil fn removes the hook.
func (m *Mem) SetSyncHook(fn func(op, name string)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hook = fn
}

// SetHolePunching sets whether PunchHole is supported. The default is true.
func (m *Mem) SetHolePunching(supported bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.holePunching = supported
}

func (m *Mem) callHook(op, name string) {
	m.mu.RLock()
	hook := m.hook
	m.mu.RUnlock()
	if hook != nil {
		hook(op, unmarked(name))
	}
}

// start returns the directory from which name is resolved, and the clean, rooted path within it.
// The directory is nil if it is pinned and has been removed.
func (m *Mem) start(name string) (dir *memNode, rel string) {
	dir, rel = m.pins.lookup(name)
	if dir == nil || dir == m.root {
		dir = m.root
	} else if dir.links == 0 {
		dir = nil
	}
	return dir, path.Clean("/" + rel)
}

// find returns the node at a path, or nil if there is none.
func (m *Mem) find(name string) *memNode { return walk(m.start(name)) }

func walk(node *memNode, rel string) *memNode {
	for part := range strings.SplitSeq(rel, "/") {
		if part != "" && node != nil {
			node = node.entries[part]
		}
	}
	return node
}

// parent returns the parent directory of a path and the path's last element.
func (m *Mem) parent(name string) (dir *memNode, base string, err error) {
	dir, rel := m.start(name)
	dirName, base := path.Split(rel)
	dir = walk(dir, dirName)
	switch {
	case base == "":
		return nil, "", fs.ErrInvalid
	case dir == nil:
		return nil, "", fs.ErrNotExist
	case dir.entries == nil:
		return nil, "", syscall.ENOTDIR
	}
	return dir, base, nil
}

// Create implements FS.
func (m *Mem) Create(name string, mode Mode) (File, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	node, err := m.create(name)
	if err != nil {
		return nil, pathError("create", name, err)
	}
	return m.openNode(name, node, mode, true), nil
}

func (m *Mem) create(name string) (*memNode, error) {
	dir, base, err := m.parent(name)
	if err != nil {
		return nil, err
	}
	if dir.entries[base] != nil {
		return nil, fs.ErrExist
	}
	node := &memNode{data: memData{volatile: m.volatile}}
	m.apply(entryUpdate{dir, base, node})
	return node, nil
}

// Open implements FS.
func (m *Mem) Open(name string, mode Mode) (File, error) {
	return m.openExisting(name, mode, false)
}

// OpenReadWrite implements FS.
func (m *Mem) OpenReadWrite(name string, mode Mode) (File, error) {
	return m.openExisting(name, mode, true)
}

func (m *Mem) openExisting(name string, mode Mode, writable bool) (File, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	node := m.find(name)
	if node == nil {
		return nil, pathError("open", name, fs.ErrNotExist)
	}
	if node.entries != nil {
		return nil, pathError("open", name, syscall.EISDIR)
	}
	return m.openNode(name, node, mode, writable), nil
}

func (m *Mem) openNode(name string, node *memNode, mode Mode, writable bool) *memFile {
	node.opens++
	f := &memFile{mem: m, node: node, name: unmarked(name), writable: writable, alignment: pageSize}
	if mode == Direct && m.direct {
		f.direct, f.alignment = true, m.alignment
	}
	return f
}

// Remove implements FS.
func (m *Mem) Remove(name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	dir, base, err := m.parent(name)
	if err != nil {
		return pathError("remove", name, err)
	}
	node := dir.entries[base]
	if node == nil {
		return pathError("remove", name, fs.ErrNotExist)
	}
	if len(node.entries) > 0 {
		return pathError("remove", name, syscall.ENOTEMPTY)
	}
	m.apply(entryUpdate{dir, base, nil})
	return nil
}

// Rename implements FS. It can also rename a directory. A crash keeps or loses the rename as a
// whole, and a SyncDir of either the old or the new directory makes it durable.
func (m *Mem) Rename(oldName, newName string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return linkError("rename", oldName, newName, m.rename(oldName, newName))
}

func (m *Mem) rename(oldName, newName string) error {
	oldDir, oldBase, err := m.parent(oldName)
	if err != nil {
		return err
	}
	newDir, newBase, err := m.parent(newName)
	if err != nil {
		return err
	}
	node, target := oldDir.entries[oldBase], newDir.entries[newBase]
	switch {
	case node == nil:
		return fs.ErrNotExist
	case node == target:
		return nil
	case node.contains(newDir):
		return fs.ErrInvalid
	case target != nil && (target.entries != nil || node.entries != nil):
		return fs.ErrExist
	}
	m.apply(entryUpdate{newDir, newBase, node}, entryUpdate{oldDir, oldBase, nil})
	return nil
}

// Link implements FS.
func (m *Mem) Link(oldName, newName string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	node := m.find(oldName)
	dir, base, err := m.parent(newName)
	switch {
	case node == nil:
		err = fs.ErrNotExist
	case err != nil:
	case node.entries != nil:
		err = fs.ErrPermission
	case dir.entries[base] != nil:
		err = fs.ErrExist
	default:
		m.apply(entryUpdate{dir, base, node})
	}
	return linkError("link", oldName, newName, err)
}

// MkdirAll implements FS.
func (m *Mem) MkdirAll(dir string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	node, rel := m.start(dir)
	if node == nil {
		return pathError("mkdir", dir, fs.ErrNotExist)
	}
	for part := range strings.SplitSeq(rel, "/") {
		if part == "" {
			continue
		}
		next := node.entries[part]
		if next == nil {
			next = newDir()
			m.apply(entryUpdate{node, part, next})
		}
		if next.entries == nil {
			return pathError("mkdir", dir, syscall.ENOTDIR)
		}
		node = next
	}
	return nil
}

// directory returns the node at dir, or an error if it is not a directory.
func (m *Mem) directory(op, dir string) (*memNode, error) {
	node := m.find(dir)
	if node == nil {
		return nil, pathError(op, dir, fs.ErrNotExist)
	}
	if node.entries == nil {
		return nil, pathError(op, dir, syscall.ENOTDIR)
	}
	return node, nil
}

// List implements FS.
func (m *Mem) List(dir string) ([]string, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	node, err := m.directory("list", dir)
	if err != nil {
		return nil, err
	}
	return sortedNames(node.entries), nil
}

func sortedNames(entries map[string]*memNode) []string {
	return slices.Sorted(maps.Keys(entries))
}

// Stat implements FS. The modification time is always zero.
func (m *Mem) Stat(name string) (fs.FileInfo, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	node := m.find(name)
	if node == nil {
		return nil, pathError("stat", name, fs.ErrNotExist)
	}
	info := &fileInfo{
		name: path.Base(unmarked(name)), size: node.data.size, mode: 0o600,
		sys: memStat{node: node, allocated: node.data.allocated(), links: node.links},
		pin: func() (string, func(), error) {
			marker, unpin := m.pins.add(name, node)
			return marker, unpin, nil
		},
	}
	if node.entries != nil {
		info.mode = fs.ModeDir | 0o700
	}
	return info, nil
}

// SyncDir implements FS. It also makes renames into and out of dir durable.
func (m *Mem) SyncDir(dir string) error {
	m.callHook("syncdir", dir)
	if err := m.syncDir(dir); err != nil {
		return err
	}
	m.callHook("syncdir done", dir)
	return nil
}

func (m *Mem) syncDir(dir string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	node, err := m.directory("syncdir", dir)
	if err != nil {
		return err
	}
	m.dirOps = slices.DeleteFunc(m.dirOps, m.commitOpsFor(node))
	return nil
}

// Lock implements FS.
func (m *Mem) Lock(name string) (Lock, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	node, err := m.create(name)
	if errors.Is(err, fs.ErrExist) {
		node, err = m.find(name), nil
	}
	if m.locked[node] {
		err = ErrLocked
	}
	if err != nil {
		return nil, pathError("lock", name, err)
	}
	m.locked[node] = true
	return &memLock{file: m.openNode(name, node, Buffered, true)}, nil
}

type memLock struct{ file *memFile }

func (l *memLock) Close() error {
	if err := l.file.Close(); err != nil {
		return err // closed before, so the lock may have another holder by now
	}
	l.file.mem.mu.Lock()
	defer l.file.mem.mu.Unlock()
	delete(l.file.mem.locked, l.file.node)
	return nil
}

// Free implements FS. It returns the unused part of the capacity.
func (m *Mem) Free(dir string) (int64, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if _, err := m.directory("free", dir); err != nil {
		return 0, err
	}
	return m.freeBytes(), nil
}

func (m *Mem) freeBytes() int64 {
	if m.capacity < 0 {
		return math.MaxInt64
	}
	return max(m.capacity-m.used, 0)
}
