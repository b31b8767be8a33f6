package backupdir

import (
	"context"
	"errors"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// Verify returns the errors from reading backup id. results holds the files that have been read.
func (d *Dir) Verify(ctx context.Context, id int, results map[File]error) (errs []error) {
	c, err := d.ReadCatalog(id)
	if err != nil {
		return []error{err}
	}
	for _, f := range c.Contents {
		err, done := results[f]
		if !done {
			err = d.read(f, func(stored vfs.File) (string, error) {
				return hashChunks(ctx, stored, f.Size, func([]byte, int64) error { return nil })
			})
			results[f] = err
		}
		if err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}

// Restore copies backup c to the existing directory dir. Once the files are durable, it calls
// install, which must write CURRENT last.
func (d *Dir) Restore(ctx context.Context, c *Catalog, fsys vfs.FS, dir string, install func(vfs.FS, string) error) error {
	if _, err := restoreLeftovers(fsys, dir); err != nil {
		return err
	}
	marker := dir + "/" + filename.RestoreMarker
	lock, err := fsys.Lock(marker)
	if err != nil {
		return err
	}
	defer lock.Close()
	// Look again, because another call may have finished before this one had the lock.
	leftovers, err := restoreLeftovers(fsys, dir)
	if errors.Is(err, dberr.ErrInvalidArgument) {
		_ = fsys.Remove(marker) // it has no effect next to CURRENT
	}
	if err != nil {
		return err
	}
	for _, name := range leftovers {
		if err := fsys.Remove(dir + "/" + name); err != nil {
			return err
		}
	}
	if err := fsys.SyncDir(dir); err != nil {
		return err
	}
	for _, f := range c.Contents {
		err := d.read(f, func(stored vfs.File) (string, error) { return copySparse(ctx, stored, f.Size, fsys, dir+"/"+f.Name) })
		if err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := install(fsys, dir); err != nil {
		return err
	}
	if err := fsys.Remove(marker); err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}

// restoreLeftovers returns the files that an unfinished restore has left in dir. It returns
// ErrInvalidArgument if dir has any other contents.
func restoreLeftovers(fsys vfs.FS, dir string) (leftovers []string, _ error) {
	names, err := fsys.List(dir)
	if err != nil {
		return nil, err
	}
	unfinished := dbdir.IsUnfinishedRestore(names)
	for _, name := range names {
		t, _, ours := filename.Parse(name)
		switch {
		case filename.BelongsToVolume(name) || (unfinished && (name == filename.RestoreMarker || t == filename.LockFile)):
		case unfinished && ours:
			leftovers = append(leftovers, name)
		default:
			return nil, dberr.NotEmpty(dir, name)
		}
	}
	return leftovers, nil
}
