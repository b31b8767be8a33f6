package engine

import (
	"errors"
	"io/fs"
	"path"
	"strings"
	"syscall"

	"github.com/cambiumdb/cambium/internal/vfs"
)

// bindDir returns fsys bound to the database directory. Unless readOnly is set, it creates the
// directory if necessary.
func bindDir(fsys vfs.FS, dir string, readOnly bool) (*vfs.Dir, error) {
	if !readOnly {
		if err := makeDir(fsys, dir); err != nil {
			return nil, explainPermission(err, dir)
		}
	}
	bound, err := vfs.Bind(fsys, dir)
	if readOnly && errors.Is(err, fs.ErrNotExist) {
		return nil, errorf(ErrNotDatabase, "%s does not exist: check the path, or create the database with engine.Open", dir)
	}
	return bound, explainUnreadable(err, dir)
}

// unrefDir drops one of the two references to the bound directory. Close holds one, and the open
// files hold the other, because a reader that outlives Close may still have to open a table.
func (db *DB) unrefDir() {
	if db.dirRefs.Add(-1) == 0 {
		db.fs.Close()
	}
}

// callerFS returns the file system for paths that the caller of a method has passed. A relative
// path keeps referring to the present working directory until release is called.
func (db *DB) callerFS() (_ vfs.FS, release func()) {
	bound, err := vfs.Bind(db.tables.files, ".")
	if err != nil {
		// Absolute paths work without a usable working directory, and relative ones will fail.
		return db.tables.files, func() {}
	}
	return bound, bound.Close
}

// parentDir returns the directory that contains name. Unlike path.Dir it keeps ".." elements, whose
// meaning depends on symbolic links.
func parentDir(name string) string {
	dir, _ := path.Split(strings.TrimRight(name, "/"))
	switch trimmed := strings.TrimRight(dir, "/"); {
	case trimmed != "":
		return trimmed
	case path.IsAbs(name):
		return "/"
	}
	return "."
}

// makeDir creates dir and any missing parents, and makes the new directory entries durable. If that
// fails, it removes them, because a later call would assume that they are durable.
func makeDir(fsys vfs.FS, dir string) (err error) {
	var missing []string // deepest first
	for d := dir; d != parentDir(d); d = parentDir(d) {
		if _, err := fsys.Stat(d); err == nil {
			break
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		missing = append(missing, d)
	}
	err = fsys.MkdirAll(dir)
	for _, d := range missing {
		if err == nil {
			err = fsys.SyncDir(parentDir(d))
		}
	}
	if err != nil {
		for _, d := range missing {
			_ = fsys.Remove(d) // fails if another process has started to use the directory
		}
	}
	return err
}

// syncParent makes the name of dir durable, unless its parent is unreadable or on a file system
// that cannot be synced.
func syncParent(fsys vfs.FS, dir string) error {
	err := fsys.SyncDir(parentDir(dir))
	for _, impossible := range []error{fs.ErrPermission, errors.ErrUnsupported, syscall.EINVAL, syscall.EROFS} {
		if errors.Is(err, impossible) {
			return nil
		}
	}
	return err
}
