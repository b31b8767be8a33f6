package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/backupdir"
	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
)

// withBackupDir calls fn with a backup directory that is open for reading.
func withBackupDir(dir string, opts *Options, fn func(*backupdir.Dir) error) error {
	o, err := opts.withDefaults()
	if err != nil {
		return err
	}
	d, err := backupdir.Open(o.FS, dir, false)
	if err != nil {
		return err
	}
	defer d.Close()
	return classify(fn(d))
}

// ListBackups returns the complete backups in the backup directory dir, oldest first. It reads only
// their catalogs. opts may be nil.
func ListBackups(dir string, opts *Options) ([]BackupInfo, error) {
	var infos []BackupInfo
	err := withBackupDir(dir, opts, func(d *backupdir.Dir) error {
		list, err := d.Infos()
		for _, info := range list {
			infos = append(infos, BackupInfo(info))
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the backups in %s: %w", dir, err)
	}
	return infos, nil
}

// VerifyBackup reads the backup with the given ID in the backup directory dir, and checks its
// catalog and the checksum of each of its files. ID 0 selects all backups, and a file that they
// share is read once. opts may be nil.
//
// VerifyBackup returns nil if the backups can be restored. Otherwise it returns one ErrCorruption
// for each damaged file of each backup, combined with errors.Join, or the error that prevented the
// check.
func VerifyBackup(ctx context.Context, dir string, id int, opts *Options) error {
	var problems []error
	err := withBackupDir(dir, opts, func(d *backupdir.Dir) error {
		if _, err := d.Find(id); err != nil {
			return err
		}
		results := map[backupdir.File]error{}
		for _, each := range d.IDs {
			if id != 0 && id != each {
				continue
			}
			for _, err := range d.Verify(ctx, each, results) {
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

// Restore creates a database in dbDir from the backup with the given ID in backupDir. ID 0
// selects the newest backup. opts may be nil. dbDir must be empty or not exist, and may be the root
// of a volume. Otherwise Restore returns ErrInvalidArgument.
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
	err = withBackupDir(from, opts, func(d *backupdir.Dir) error {
		c, err := d.ReadCatalog(id)
		if err != nil {
			return err
		}
		info = BackupInfo(c.Info)
		target, err := dbdir.Bind(o.FS, dir, false)
		if err != nil {
			return err
		}
		defer target.Close()
		if err := vfs.SyncParent(o.FS, dir); err != nil {
			return err
		}
		state, err := c.State()
		if err != nil {
			return err
		}
		im := image{state: state, options: string(c.Options), repaired: c.Repaired}
		return d.Restore(ctx, c, target, dir, im.install)
	})
	return info, err
}

// PruneBackups deletes all but the newest keep backups of each database in the backup directory
// dir, and returns the IDs of the deleted ones. keep must be positive, and opts may be nil. It also
// removes the files that no remaining backup needs, including those of an interrupted backup.
//
// Backups are of the same database if both their DatabaseID and their Source are equal, because a
// copy of a database directory keeps the ID.
//
// PruneBackups may be interrupted at any point. It returns ErrCorruption and deletes nothing if a
// catalog is damaged; remove that backup with DeleteBackup.
func PruneBackups(ctx context.Context, dir string, keep int, opts *Options) (deleted []int, err error) {
	if keep < 1 {
		return nil, errorf(ErrInvalidArgument, "prune %s: cannot keep %d backups: keep at least 1", dir, keep)
	}
	err = deleteBackups(ctx, dir, opts, func(_ *backupdir.Dir, infos []backupdir.Info) ([]int, error) {
		newer := map[[2]string]int{}
		for _, info := range slices.Backward(infos) {
			if info.Err != nil {
				return nil, info.Err
			}
			database := [2]string{info.DatabaseID, info.Source}
			newer[database]++
			if newer[database] > keep {
				deleted = slices.Insert(deleted, 0, info.ID)
			}
		}
		return deleted, nil
	})
	if err != nil {
		return nil, fmt.Errorf("prune %s: %w", dir, err)
	}
	return deleted, nil
}

// DeleteBackup deletes the backup with the given ID from the backup directory dir, and then the
// files that no other backup needs. It keeps all files while another backup has a damaged catalog.
// opts may be nil.
func DeleteBackup(ctx context.Context, dir string, id int, opts *Options) error {
	err := deleteBackups(ctx, dir, opts, func(d *backupdir.Dir, _ []backupdir.Info) ([]int, error) {
		if id == 0 {
			return nil, errorf(ErrInvalidArgument, "backup IDs start at 1")
		}
		_, err := d.Find(id)
		return []int{id}, err
	})
	if err != nil {
		return fmt.Errorf("delete backup %d from %s: %w", id, dir, err)
	}
	return nil
}

// deleteBackups locks a backup directory and deletes the backups that choose returns.
func deleteBackups(ctx context.Context, dir string, opts *Options, choose func(*backupdir.Dir, []backupdir.Info) ([]int, error)) error {
	o, err := opts.withDefaults()
	if err != nil {
		return err
	}
	d, err := backupdir.Lock(ctx, o.FS, dir, false, o.Logger)
	if err != nil {
		return err
	}
	defer d.Close()
	infos, err := d.Infos()
	if err != nil {
		return err
	}
	ids, err := choose(d, infos)
	if err != nil {
		return err
	}
	return d.Delete(ctx, ids)
}
