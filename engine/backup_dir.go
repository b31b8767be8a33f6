package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
)

// A backup directory has these entries:
//
//	backup-000001               the catalog of backup 1; see backupCatalog
//	backup-files/000012.sst.H   a table or blob file whose contents have the SHA-256 hash H
//	backup-temp/                files that are being written
//	backup-lock                 locked while a backup is added or deleted
//
// A file gets its name in backup-files only when it is durable and verified. A catalog is written
// only when all of its files are durable, and is removed before they are. Readers take no lock.
const (
	backupPrefix   = "backup-"
	backupFilesDir = filename.BackupFilesDir
	backupTempDir  = backupPrefix + "temp"
	backupLockFile = backupPrefix + "lock"

	catalogFormat = "cambium-backup 1"
	// familiesCatalogFormat is the format of a catalog with Families or Options.
	familiesCatalogFormat = "cambium-backup 2"
)

// backupCatalog describes one backup. It is stored with sidecar.EncodeJSON.
type backupCatalog struct {
	BackupInfo
	Tree     []byte   // the manifest edit that creates the tree of the default column family
	Families [][]byte `json:",omitempty"` // those of the other families
	Options  []byte   `json:",omitempty"` // the OPTIONS file
	Repaired []uint64 `json:",omitempty"` // see image.repaired
	Contents []backupFile
}

func (c *backupCatalog) setImage(im image) {
	c.Tree = im.state[0].Encode(nil)
	c.Options = []byte(im.options)
	c.Repaired = im.repaired
	for _, e := range im.state[1:] {
		c.Families = append(c.Families, e.Encode(nil))
	}
}

func (c *backupCatalog) image() (image, error) {
	im := image{options: string(c.Options), repaired: c.Repaired}
	for _, tree := range append([][]byte{c.Tree}, c.Families...) {
		e := &manifest.Edit{}
		if err := e.Decode(tree); err != nil {
			return im, corrupt.Wrap(catalogName(c.ID), -1, err)
		}
		im.state = append(im.state, e)
	}
	return im, nil
}

// backupFile is a table or blob file of a backup.
type backupFile struct {
	Name   string // the name in the database
	Size   int64
	SHA256 string // in hex
	copied bool   // the running backup had to copy the file
}

// storedName returns the file's name in backup-files.
func (f backupFile) storedName() string { return f.Name + "." + f.SHA256 }

func (c *backupCatalog) add(f backupFile) {
	c.Contents = append(c.Contents, f)
	c.Files++
	c.Bytes += f.Size
	if f.copied {
		c.CopiedBytes += f.Size
	}
}

// backupDir is an open backup directory.
type backupDir struct {
	fs    *vfs.Dir
	dir   string
	lock  vfs.Lock // nil if the directory is only read
	ids   []int    // the backups, in ascending order
	files []string // the sorted contents of backup-files when the directory was locked
}

func (d *backupDir) path(elem ...string) string { return d.dir + "/" + path.Join(elem...) }

func catalogName(id int) string { return fmt.Sprintf("%s%06d", backupPrefix, id) }

// openBackupDir opens a backup directory for reading. If create is true, dir may also be empty or
// not exist. The caller must close the result.
func openBackupDir(fsys vfs.FS, dir string, create bool) (*backupDir, error) {
	if _, err := fsys.Stat(dir); errors.Is(err, fs.ErrNotExist) && !create {
		return nil, errorf(ErrInvalidArgument, "%s is not a backup directory: it does not exist", dir)
	}
	bound, err := dbdir.Bind(fsys, dir, !create)
	if err != nil {
		return nil, err
	}
	d := &backupDir{fs: bound, dir: dir}
	if err := d.list(); err != nil {
		d.close()
		return nil, err
	}
	return d, nil
}

// list fills in d.ids. It returns ErrInvalidArgument if the directory has another purpose.
func (d *backupDir) list() error {
	names, err := d.fs.List(d.dir)
	if err != nil {
		return err
	}
	d.ids = nil
	other := ""
	for _, name := range names {
		if id, _ := strconv.Atoi(strings.TrimPrefix(name, backupPrefix)); id > 0 && name == catalogName(id) {
			d.ids = append(d.ids, id)
		} else if !filename.BelongsToVolume(name) && name != backupLockFile && name != backupTempDir && name != backupFilesDir {
			other = name
		}
	}
	slices.Sort(d.ids)
	if other != "" && len(d.ids) == 0 && !slices.Contains(names, backupFilesDir) {
		return errorf(ErrInvalidArgument, "%s is not a backup directory: it contains %s", d.dir, other)
	}
	return nil
}

// backupLockRetry is the interval at which a call polls for the lock of a backup directory.
const backupLockRetry = 50 * time.Millisecond

// lockBackupDir is like openBackupDir, but opens the directory for writing. It waits for the lock,
// and removes the temporary files of an interrupted backup.
func lockBackupDir(ctx context.Context, fsys vfs.FS, dir string, create bool, log *slog.Logger) (_ *backupDir, err error) {
	d, err := openBackupDir(fsys, dir, create)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			d.close()
		}
	}()
	for waited := false; d.lock == nil; waited = true {
		lock, err := d.fs.Lock(d.path(backupLockFile))
		if err == nil {
			d.lock = lock
			break
		}
		if !errors.Is(err, ErrLocked) {
			return nil, err
		}
		if !waited {
			log.Warn("waiting for another process to finish with the backup directory", "dir", dir)
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(backupLockRetry):
		}
	}
	if err := removeDir(d.fs, d.path(backupTempDir)); err != nil {
		return nil, fmt.Errorf("remove the files of an interrupted backup: %w", err)
	}
	for _, sub := range []string{backupFilesDir, backupTempDir} {
		if err := d.fs.MkdirAll(d.path(sub)); err != nil {
			return nil, err
		}
	}
	// An interrupted call may have left changes that are visible but not yet durable.
	if err := d.fs.SyncDir(dir); err != nil {
		return nil, err
	}
	if d.files, err = d.fs.List(d.path(backupFilesDir)); err != nil {
		return nil, err
	}
	if err := d.list(); err != nil {
		return nil, err
	}
	if create && len(d.ids) == 0 { // the caller or a failed call may have made the directory
		if err := vfs.SyncParent(fsys, dir); err != nil {
			return nil, err
		}
	}
	return d, nil
}

func (d *backupDir) close() {
	if d.lock != nil {
		_ = d.lock.Close() // all changes are complete
	}
	d.fs.Close()
}

// addCatalog completes a backup whose files have been stored. It sets c.ID.
func (d *backupDir) addCatalog(c *backupCatalog) error {
	c.ID = slices.Max(append(d.ids, 0)) + 1
	format := catalogFormat
	if len(c.Families) > 0 || len(c.Options) > 0 {
		format = familiesCatalogFormat
	}
	b, err := sidecar.EncodeJSON(format, c)
	if err != nil {
		return err
	}
	if err := d.fs.SyncDir(d.path(backupFilesDir)); err != nil {
		return err
	}
	temp, name := d.path(backupTempDir), catalogName(c.ID)
	if err := filename.Publish(d.fs, temp, name, 0, b); err != nil {
		return err
	}
	if err := d.fs.Rename(temp+"/"+name, d.path(name)); err != nil {
		return err
	}
	return d.fs.SyncDir(d.dir)
}

// find returns ErrInvalidArgument unless the backup id exists. It replaces 0 by the highest ID.
func (d *backupDir) find(id int) (int, error) {
	if len(d.ids) == 0 {
		return 0, errorf(ErrInvalidArgument, "%s holds no complete backup", d.dir)
	}
	if id = cmp.Or(id, slices.Max(d.ids)); !slices.Contains(d.ids, id) {
		return 0, errorf(ErrInvalidArgument, "%s has no backup %d: list its backups with kvctl db backup list", d.dir, id)
	}
	return id, nil
}

// readCatalog returns the catalog of backup id, or of the newest backup if id is 0.
func (d *backupDir) readCatalog(id int) (*backupCatalog, error) {
	id, err := d.find(id)
	if err != nil {
		return nil, err
	}
	b, err := vfs.ReadFile(d.fs, d.path(catalogName(id)), math.MaxInt64)
	if err != nil {
		return nil, err
	}
	c := &backupCatalog{}
	if err := sidecar.DecodeJSON(catalogName(id), catalogFormat, b, c); err != nil && sidecar.DecodeJSON(catalogName(id), familiesCatalogFormat, b, c) != nil {
		return nil, classify(err)
	}
	for _, f := range c.Contents {
		if t, _, _ := filename.Parse(f.Name); (t != filename.Table && t != filename.Blob) || strings.Contains(f.SHA256, "/") {
			return nil, errorf(ErrCorruption, "corruption: %s: invalid file name %q", catalogName(id), f.storedName())
		}
	}
	c.ID = id
	return c, nil
}

// ListBackups returns the complete backups in the backup directory dir, oldest first. It reads only
// their catalogs. opts may be nil.
func ListBackups(dir string, opts *Options) ([]BackupInfo, error) {
	var infos []BackupInfo
	err := withBackupDir(dir, opts, func(d *backupDir) (err error) {
		infos, err = d.infos()
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the backups in %s: %w", dir, err)
	}
	return infos, nil
}

// withBackupDir calls fn with a backup directory that is open for reading.
func withBackupDir(dir string, opts *Options, fn func(*backupDir) error) error {
	o, err := opts.withDefaults()
	if err != nil {
		return err
	}
	d, err := openBackupDir(o.FS, dir, false)
	if err != nil {
		return err
	}
	defer d.close()
	return classify(fn(d))
}

func (d *backupDir) infos() (infos []BackupInfo, _ error) {
	for _, id := range d.ids {
		switch c, err := d.readCatalog(id); {
		case err == nil:
			infos = append(infos, c.BackupInfo)
		case errors.Is(err, ErrCorruption):
			infos = append(infos, BackupInfo{ID: id, Err: err})
		case !errors.Is(err, fs.ErrNotExist): // otherwise it has just been deleted
			return nil, err
		}
	}
	return infos, nil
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
	err = deleteBackups(ctx, dir, opts, func(_ *backupDir, infos []BackupInfo) ([]int, error) {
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
	err := deleteBackups(ctx, dir, opts, func(d *backupDir, _ []BackupInfo) ([]int, error) {
		if id == 0 {
			return nil, errorf(ErrInvalidArgument, "backup IDs start at 1")
		}
		_, err := d.find(id)
		return []int{id}, err
	})
	if err != nil {
		return fmt.Errorf("delete backup %d from %s: %w", id, dir, err)
	}
	return nil
}

// deleteBackups locks a backup directory and deletes the backups that choose returns.
func deleteBackups(ctx context.Context, dir string, opts *Options, choose func(*backupDir, []BackupInfo) ([]int, error)) error {
	o, err := opts.withDefaults()
	if err != nil {
		return err
	}
	d, err := lockBackupDir(ctx, o.FS, dir, false, o.Logger)
	if err != nil {
		return err
	}
	defer d.close()
	infos, err := d.infos()
	if err != nil {
		return err
	}
	ids, err := choose(d, infos)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if err := d.fs.Remove(d.path(catalogName(id))); err != nil {
			return err
		}
	}
	if err := d.fs.SyncDir(dir); err != nil {
		return err
	}
	d.ids = slices.DeleteFunc(d.ids, func(id int) bool { return slices.Contains(ids, id) })
	return d.removeUnusedFiles(ctx)
}

func (d *backupDir) removeUnusedFiles(ctx context.Context) error {
	used := map[string]bool{}
	for _, id := range d.ids {
		c, err := d.readCatalog(id)
		if errors.Is(err, ErrCorruption) {
			return nil // that backup may need any file
		}
		if err != nil {
			return err
		}
		for _, f := range c.Contents {
			used[f.storedName()] = true
		}
	}
	for _, name := range d.files {
		if _, ours := parseStoredName(name); ours && !used[name] {
			if err := cmp.Or(ctx.Err(), d.fs.Remove(d.path(backupFilesDir, name))); err != nil {
				return err
			}
		}
	}
	return nil
}
