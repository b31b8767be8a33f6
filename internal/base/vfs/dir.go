package vfs

import (
	"io/fs"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
)

// Dir is an FS that is bound to one directory. The path that was passed to Bind, and the paths
// below it, keep referring to that directory even if the process changes its working directory, or
// the directory or a parent is renamed or replaced. All other paths have their usual meaning.
//
// A path that a user supplies later must not be passed to a Dir, because the same path may by then
// mean another directory to the user.
type Dir struct {
	fsys   FS     // never a *Dir
	path   string // the path that was passed to Bind, without trailing slashes
	pinned string // the directory's pinned path in fsys; empty if fsys cannot pin directories
	unpin  func()

	mu     sync.Mutex // guards the fields below
	calls  int        // calls in flight, which delay unpin
	closed bool
}

// Bind returns an FS that is bound to the existing directory dir. The caller must close it.
//
// Every call on the result goes through fsys, so the methods of a wrapper are still called. Bind
// finds the file system behind any wrappers through the result of fsys.Stat. If that is neither OS
// nor Mem, paths are passed on unchanged, and fsys alone defines their meaning.
func Bind(fsys FS, dir string) (*Dir, error) {
	fsys, name, done, err := unwrap(fsys, dir)
	if err != nil {
		return nil, err
	}
	defer done()
	d := &Dir{fsys: fsys, path: strings.TrimRight(dir, "/"), unpin: func() {}}
	if dir == "" {
		d.path, name = ".", "."
	}
	info, err := fsys.Stat(name)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() {
		return nil, pathError("open", dir, syscall.ENOTDIR)
	}
	if own, ok := info.(*fileInfo); ok {
		marker, unpin, err := own.pin()
		if err != nil {
			return nil, err
		}
		d.pinned, d.unpin = strings.TrimRight(name, "/")+marker, unpin
	}
	return d, nil
}

// Close releases the directory. Later calls fail with fs.ErrClosed, but open files and locks remain
// usable. Closing a Dir again has no effect.
func (d *Dir) Close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.closed && d.calls == 0 {
		d.unpin()
	}
	d.closed = true
}

// enter starts a call and returns the path to pass to d.fsys. Unless it returns an error, the
// caller must call leave.
func (d *Dir) enter(name string) (string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return "", pathError("access", name, fs.ErrClosed)
	}
	d.calls++
	if rel, ok := relativeTo(d.path, name); ok && d.pinned != "" {
		return d.pinned + rel, nil
	}
	return name, nil
}

func (d *Dir) leave() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.calls--
	if d.closed && d.calls == 0 {
		d.unpin()
	}
}

// relativeTo returns name relative to dir, if name is dir or lies below it. dir has no trailing
// slash. Callers may have cleaned name, as path.Join does. Every relative path counts as lying
// below ".".
func relativeTo(dir, name string) (rel string, ok bool) {
	cut := func(dir, name string) (string, bool) {
		rest, found := strings.CutPrefix(name, dir)
		rel := strings.TrimLeft(rest, "/")
		for strings.HasPrefix(rel, "./") { // such as the marker of a Dir that wraps this one
			rel = strings.TrimLeft(rel[1:], "/")
		}
		return rel, found && (rest == "" || rest[0] == '/') && (rel == "" || filepath.IsLocal(rel))
	}
	if rel, ok := cut(dir, name); ok {
		return rel, true
	}
	clean := path.Clean(dir + "/")
	if clean == "." {
		return name, !path.IsAbs(name)
	}
	return cut(strings.TrimRight(clean, "/"), path.Clean(name))
}

// unwrap returns the FS behind fsys, if that is a Dir, and the equivalent of name in it. The result
// is valid until the caller calls done.
func unwrap(fsys FS, name string) (_ FS, _ string, done func(), err error) {
	d, ok := fsys.(*Dir)
	if !ok {
		return fsys, name, func() {}, nil
	}
	name, err = d.enter(name)
	return d.fsys, name, d.leave, err
}

// Link creates newName in to as a hard link to oldName in from. from and to must be the same FS, or
// Dirs that were bound on it.
func Link(from FS, oldName string, to FS, newName string) error {
	return across(FS.Link, from, oldName, to, newName)
}

func across(op func(FS, string, string) error, from FS, oldName string, to FS, newName string) error {
	fsys, oldName, doneOld, err := unwrap(from, oldName)
	if err != nil {
		return err
	}
	defer doneOld()
	_, newName, doneNew, err := unwrap(to, newName)
	if err != nil {
		return err
	}
	defer doneNew()
	return op(fsys, oldName, newName)
}

// call calls op with the FS behind d and the equivalent of name in it.
func call[T any](d *Dir, op func(FS, string) (T, error), name string) (result T, err error) {
	if name, err = d.enter(name); err != nil {
		return result, err
	}
	defer d.leave()
	return op(d.fsys, name)
}

func (d *Dir) open(op func(FS, string, Mode) (File, error), name string, mode Mode) (File, error) {
	return call(d, func(fsys FS, name string) (File, error) { return op(fsys, name, mode) }, name)
}

func (d *Dir) do(op func(FS, string) error, name string) error {
	_, err := call(d, func(fsys FS, name string) (any, error) { return nil, op(fsys, name) }, name)
	return err
}

// Create implements FS.
func (d *Dir) Create(name string, mode Mode) (File, error) { return d.open(FS.Create, name, mode) }

// Open implements FS.
func (d *Dir) Open(name string, mode Mode) (File, error) { return d.open(FS.Open, name, mode) }

// OpenReadWrite implements FS.
func (d *Dir) OpenReadWrite(name string, mode Mode) (File, error) {
	return d.open(FS.OpenReadWrite, name, mode)
}

// Remove implements FS. It cannot remove the bound directory itself.
func (d *Dir) Remove(name string) error { return d.do(FS.Remove, name) }

// Rename implements FS. It cannot rename the bound directory itself.
func (d *Dir) Rename(oldName, newName string) error { return across(FS.Rename, d, oldName, d, newName) }

// Link implements FS.
func (d *Dir) Link(oldName, newName string) error { return Link(d, oldName, d, newName) }

// MkdirAll implements FS.
func (d *Dir) MkdirAll(dir string) error { return d.do(FS.MkdirAll, dir) }

// List implements FS.
func (d *Dir) List(dir string) ([]string, error) { return call(d, FS.List, dir) }

// Stat implements FS.
func (d *Dir) Stat(name string) (fs.FileInfo, error) { return call(d, FS.Stat, name) }

// SyncDir implements FS.
func (d *Dir) SyncDir(dir string) error { return d.do(FS.SyncDir, dir) }

// Lock implements FS.
func (d *Dir) Lock(name string) (Lock, error) { return call(d, FS.Lock, name) }

// Free implements FS.
func (d *Dir) Free(dir string) (int64, error) { return call(d, FS.Free, dir) }
