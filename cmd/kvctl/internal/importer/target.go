package importer

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

const currentFile = "CURRENT"

// target is the directory that receives the new database. The work directory is inside it, so that
// the target may be the root of a volume.
type target struct {
	dir     string
	created bool // dir did not exist
	lock    vfs.Lock
}

func (t *target) workDir() string { return filepath.Join(t.dir, filename.ImportDir) }
func (t *target) viewDir() string { return filepath.Join(t.workDir(), "view") }
func (t *target) dbDir() string   { return filepath.Join(t.workDir(), "db") }

// claimTarget creates and locks the work directory in dir, and removes the files of an unfinished
// import. The caller must call release.
func claimTarget(dir, from string) (*target, error) {
	dir, err := realPath(dir)
	if err != nil {
		return nil, err
	}
	if err := checkOutside(dir, from); err != nil {
		return nil, err
	}
	t := &target{dir: dir}
	_, err = t.leftovers()
	if t.created = errors.Is(err, fs.ErrNotExist); err != nil && !t.created {
		return nil, err
	}
	fsys := engine.NewOSFS(nil)
	if err := vfs.MakeDir(fsys, t.workDir()); err != nil {
		return nil, err
	}
	t.lock, err = fsys.Lock(filepath.Join(t.workDir(), "LOCK"))
	if errors.Is(err, engine.ErrLocked) {
		return nil, errorf(engine.ErrLocked, "another import into %s is running", dir)
	} else if err != nil {
		return nil, err
	}
	if err := t.reset(); err != nil {
		t.release()
		return nil, err
	}
	return t, nil
}

// realPath returns the absolute path without symbolic links. The end of path need not exist.
func realPath(path string) (string, error) {
	abs, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	resolved, err := filepath.EvalSymlinks(abs)
	if errors.Is(err, fs.ErrNotExist) {
		resolved, err = realPath(filepath.Dir(abs))
		resolved = filepath.Join(resolved, filepath.Base(abs))
	}
	return resolved, err
}

// checkOutside returns an error if the real path dir is the source or lies inside it.
func checkOutside(dir, from string) error {
	source, err := os.Stat(from)
	if err != nil {
		return err
	}
	for p := dir; p != filepath.Dir(p); p = filepath.Dir(p) {
		if info, err := os.Stat(p); err == nil && os.SameFile(info, source) {
			return invalidf("%s is inside the source, which must not be modified: choose another directory", dir)
		}
	}
	return nil
}

// leftovers returns the database files that an unfinished import has moved into the target. It
// returns an error if the target has any other contents.
func (t *target) leftovers() (paths []string, _ error) {
	names, err := engine.NewOSFS(nil).List(t.dir)
	if err != nil {
		return nil, err
	}
	unfinished := slices.Contains(names, filename.ImportDir) && !slices.Contains(names, currentFile)
	for _, name := range names {
		switch {
		case name == filename.ImportDir || filename.BelongsToVolume(name):
		case unfinished && isDatabaseFile(name):
			paths = append(paths, filepath.Join(t.dir, name))
		default:
			return nil, invalidf("%s is not empty (%s, ...): choose a new directory or remove this one", t.dir, name)
		}
	}
	return paths, nil
}

func isDatabaseFile(name string) bool {
	_, _, ok := filename.Parse(name)
	return ok
}

// reset removes the files of an unfinished import, and creates empty directories for the next.
func (t *target) reset() error {
	paths, err := t.leftovers()
	if err != nil {
		return err
	}
	for _, p := range append(paths, t.viewDir(), t.dbDir()) {
		if err := os.RemoveAll(p); err != nil {
			return err
		}
	}
	return errors.Join(os.Mkdir(t.viewDir(), 0o777), os.Mkdir(t.dbDir(), 0o777))
}

// publish moves the new database into the target. CURRENT moves after the other files are durable.
func (t *target) publish() error {
	entries, err := os.ReadDir(t.dbDir())
	if err != nil {
		return err
	}
	move := func(name string) error { return os.Rename(filepath.Join(t.dbDir(), name), filepath.Join(t.dir, name)) }
	for _, e := range entries {
		if e.Name() != currentFile {
			if err := move(e.Name()); err != nil {
				return err
			}
		}
	}
	if err := errors.Join(vfs.SyncDir(t.dir), vfs.SyncParent(vfs.OS(nil), t.dir)); err != nil {
		return err
	}
	if err := move(currentFile); err != nil {
		return err
	}
	return vfs.SyncDir(t.dir)
}

// release removes everything but a published database. It ignores errors, because the next import
// tries again.
func (t *target) release() {
	defer t.lock.Close()
	paths, _ := t.leftovers()
	for _, p := range paths {
		if os.Remove(p) != nil {
			return // the work directory marks the remaining files as unfinished
		}
	}
	_ = os.RemoveAll(t.workDir())
	if t.created {
		_ = os.Remove(t.dir) // fails if it holds the database
	}
}
