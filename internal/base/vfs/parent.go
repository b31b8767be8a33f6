package vfs

import (
	"errors"
	"io/fs"
	"os"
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
			err = SyncParent(fsys, d)
		}
	}
	if err != nil {
		for _, d := range missing {
			_ = fsys.Remove(d) // fails if another process has started to use the directory
		}
	}
	return err
}

// MakePrivateDir creates dir and any missing parents in the operating system's file system, for
// their owner only. It makes their names durable, and also that of the deepest directory that
// already existed.
func MakePrivateDir(dir string) error {
	parent := ParentDir(dir)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || parent == dir {
		return err
	}
	if err := MakePrivateDir(parent); err != nil {
		return err
	}
	if err := SyncParent(OS(nil), parent); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return SyncParent(OS(nil), dir)
}

// SyncParent makes the name of dir durable, unless its parent is unreadable or on a file system
// that cannot be synced. Call it before storing data in a directory that a user may have created.
func SyncParent(fsys FS, dir string) error {
	for _, parent := range parentsOf(fsys, dir) {
		if err := fsys.SyncDir(parent); err != nil && !isUnsyncable(err) {
			return err
		}
	}
	return nil
}

// parentsOf returns ParentDir(dir). On the operating system's file system, it adds the directory
// that really contains dir, if that is another one. They differ for "." and for a symbolic link.
func parentsOf(fsys FS, dir string) []string {
	parents := []string{ParentDir(dir)}
	if _, ok := fsys.(*osFS); !ok {
		return parents
	}
	named, namedErr := os.Stat(parents[0])
	actual, actualErr := os.Stat(dir + "/..")
	if namedErr == nil && actualErr == nil && !os.SameFile(named, actual) {
		parents = append(parents, dir+"/..")
	}
	return parents
}

func isUnsyncable(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported) ||
		errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EROFS)
}
