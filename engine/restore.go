package engine

import (
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// VerifyBackup reads the backup with the given ID in the backup directory dir, and checks its
// catalog and the checksum of each of its files. ID 0 selects all backups, and a file that they
// share is read once. opts may be nil.
//
// VerifyBackup returns nil if the backups can be restored. Otherwise it returns one ErrCorruption
// for each damaged file of each backup, combined with errors.Join, or the error that prevented the
// check.
func VerifyBackup(ctx context.Context, dir string, id int, opts *Options) error {
	var problems []error
	err := withBackupDir(dir, opts, func(d *backupDir) error {
		if _, err := d.find(id); err != nil {
			return err
		}
		results := map[backupFile]error{}
		for _, each := range d.ids {
			if id != 0 && id != each {
				continue
			}
			for _, err := range d.verify(ctx, each, results) {
				if !errors.Is(err, ErrCorruption) {
					return err
				}
				problems = append(problems, fmt.Errorf("backup %d in %s: %w", each, dir, err))
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("verify the backups in %s: %w", dir, err)
	}
	return errors.Join(problems...)
}

// verify returns the errors from reading backup id. results holds the files that have been read.
func (d *backupDir) verify(ctx context.Context, id int, results map[backupFile]error) (errs []error) {
	c, err := d.readCatalog(id)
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

// Restore creates a database in dbDir from the backup with the given ID in backupDir. ID 0 selects
// the newest backup. opts may be nil. dbDir must be empty or not exist, and may be the root of a
// volume. Otherwise Restore returns ErrInvalidArgument.
//
// Restore verifies each file as it copies it, and returns ErrCorruption if the backup is damaged.
// If it fails, is cancelled or crashes, dbDir holds either the whole database or none. Open refuses
// the files of an unfinished restore, and the next Restore replaces them.
func Restore(ctx context.Context, backupDir string, id int, dbDir string, opts *Options) (BackupInfo, error) {
	info, err := restore(ctx, backupDir, id, dbDir, opts)
	if err != nil {
		return BackupInfo{}, fmt.Errorf("restore %s to %s: %w", backupDir, dbDir, err)
	}
	return info, nil
}

func restore(ctx context.Context, from string, id int, dir string, opts *Options) (info BackupInfo, _ error) {
	o, err := opts.withDefaults()
	if err != nil {
		return info, err
	}
	err = withBackupDir(from, opts, func(d *backupDir) error {
		c, err := d.readCatalog(id)
		if err != nil {
			return err
		}
		info = c.BackupInfo
		target, err := dbdir.Bind(o.FS, dir, false)
		if err != nil {
			return err
		}
		defer target.Close()
		if err := vfs.SyncParent(o.FS, dir); err != nil {
			return err
		}
		return d.restore(ctx, c, target, dir)
	})
	return info, err
}

// restore copies backup c to the existing directory dir.
func (d *backupDir) restore(ctx context.Context, c *backupCatalog, fsys vfs.FS, dir string) error {
	image, err := c.image()
	if err != nil {
		return err
	}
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
	if errors.Is(err, ErrInvalidArgument) {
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
	if err := image.install(fsys, dir); err != nil {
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
