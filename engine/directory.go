package engine

import (
	"errors"
	"io/fs"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
)

// bindDir returns fsys bound to the database directory. Unless readOnly is set, it creates the
// directory if necessary.
func bindDir(fsys vfs.FS, dir string, readOnly bool) (*vfs.Dir, error) {
	if !readOnly {
		if err := vfs.MakeDir(fsys, dir); err != nil {
			return nil, dberr.ExplainPermission(err, dir)
		}
	}
	bound, err := vfs.Bind(fsys, dir)
	if readOnly && errors.Is(err, fs.ErrNotExist) {
		return nil, errorf(ErrNotDatabase, "%s does not exist: check the path, or create the database with engine.Open", dir)
	}
	return bound, dberr.ExplainUnreadable(err, dir)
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
