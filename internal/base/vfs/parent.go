package vfs

import (
	"errors"
	"io/fs"
	"path"
	"strings"
	"syscall"
)

// ParentDir returns the directory that contains name. Unlike path.Dir it keeps ".." elements, whose
// meaning depends on symbolic links.
func ParentDir(name string) string {
	dir, _ := path.Split(strings.TrimRight(name, "/"))
	switch trimmed := strings.TrimRight(dir, "/"); {
	case trimmed != "":
		return trimmed
	case path.IsAbs(name):
		return "/"
	}
	return "."
}

// MakeDir creates dir and any missing parents, and makes the new directory entries durable. If that
// fails, it removes them, because a later call would assume that they are durable.
func MakeDir(fsys FS, dir string) (err error) {
	var missing []string // deepest first
	for d := dir; d != ParentDir(d); d = ParentDir(d) {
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
			err = fsys.SyncDir(ParentDir(d))
		}
	}
	if err != nil {
		for _, d := range missing {
			_ = fsys.Remove(d) // fails if another process has started to use the directory
		}
	}
	return err
}

// SyncParent makes the name of dir durable, unless its parent is unreadable or on a file system
// that cannot be synced. A directory that a user has made needs that before it receives data.
func SyncParent(fsys FS, dir string) error {
	err := fsys.SyncDir(ParentDir(dir))
	for _, impossible := range []error{fs.ErrPermission, errors.ErrUnsupported, syscall.EINVAL, syscall.EROFS} {
		if errors.Is(err, impossible) {
			return nil
		}
	}
	return err
}
