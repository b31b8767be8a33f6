// Package backupdir maintains a directory of incremental backups of databases. A Dir is not safe
// for concurrent use.
//
// A backup directory has these entries:
//
//	backup-000001               the catalog of backup 1; see Catalog
//	backup-files/000012.sst.H   a table or blob file whose contents have the SHA-256 hash H
//	backup-temp/                files that are being written
//	backup-lock                 locked while a backup is added or deleted
//
// A file gets its name in backup-files only when it is durable and verified. A catalog is written
// only when all of its files are durable, and is removed before they are. Readers take no lock.
package backupdir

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
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
)

const (
	backupPrefix   = "backup-"
	backupFilesDir = filename.BackupFilesDir
	backupTempDir  = backupPrefix + "temp"
	backupLockFile = backupPrefix + "lock"

	catalogFormat = "cambium-backup 1"
	// familiesCatalogFormat is the format of a catalog with Families or Options.
	familiesCatalogFormat = "cambium-backup 2"
)

// Info summarizes a backup. engine.BackupInfo has the same fields, and documents them.
type Info struct {
	ID          int
	Time        time.Time
	Source      string
	DatabaseID  string
	Files       int
	Bytes       int64
	CopiedBytes int64
	Err         error `json:"-"`
}

// Catalog describes one backup. It is stored with sidecar.EncodeJSON.
type Catalog struct {
	Info
	Tree     []byte   // the manifest edit that creates the tree of the default column family
	Families [][]byte `json:",omitempty"` // those of the other families
	Options  []byte   `json:",omitempty"` // the OPTIONS file
	Repaired []uint64 `json:",omitempty"` // the blob files in CAMBIUM-REPAIRED
	Contents []File
}

// SetState stores the edits that create the trees, starting with that of the default family.
func (c *Catalog) SetState(state manifest.State) {
	c.Tree = state[0].Encode(nil)
	for _, e := range state[1:] {
		c.Families = append(c.Families, e.Encode(nil))
	}
}

// State is the inverse of SetState.
func (c *Catalog) State() (state manifest.State, _ error) {
	for _, tree := range append([][]byte{c.Tree}, c.Families...) {
		e := &manifest.Edit{}
		if err := e.Decode(tree); err != nil {
			return nil, corrupt.Wrap(catalogName(c.ID), -1, err)
		}
		state = append(state, e)
	}
	return state, nil
}

// File is a table or blob file of a backup.
type File struct {
	Name   string // the name in the database
	Size   int64
	SHA256 string // in hex
	copied bool   // the running backup had to copy the file
}

// storedName returns the file's name in backup-files.
func (f File) storedName() string { return f.Name + "." + f.SHA256 }

// Add adds f to the contents and to the totals.
func (c *Catalog) Add(f File) {
	c.Contents = append(c.Contents, f)
	c.Files++
	c.Bytes += f.Size
	if f.copied {
		c.CopiedBytes += f.Size
	}
}

// Dir is an open backup directory.
type Dir struct {
	FS    *vfs.Dir
	dir   string
	lock  vfs.Lock // nil if the directory is only read
	IDs   []int    // the backups, in ascending order
	files []string // the sorted contents of backup-files when the directory was locked
}

func (d *Dir) path(elem ...string) string { return d.dir + "/" + path.Join(elem...) }

// TempDir returns the path of the directory for files that are being written.
func (d *Dir) TempDir() string { return d.path(backupTempDir) }

func catalogName(id int) string { return fmt.Sprintf("%s%06d", backupPrefix, id) }

// Open opens a backup directory for reading. If create is true, dir may also be empty or
// not exist. The caller must close the result.
func Open(fsys vfs.FS, dir string, create bool) (*Dir, error) {
	if _, err := fsys.Stat(dir); errors.Is(err, fs.ErrNotExist) && !create {
		return nil, dberr.Errorf(dberr.ErrInvalidArgument, "%s is not a backup directory: it does not exist", dir)
	}
	bound, err := dbdir.Bind(fsys, dir, !create)
	if err != nil {
		return nil, err
	}
	d := &Dir{FS: bound, dir: dir}
	if err := d.list(); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

// list fills in d.IDs. It returns ErrInvalidArgument if the directory has another purpose.
func (d *Dir) list() error {
	names, err := d.FS.List(d.dir)
	if err != nil {
		return err
	}
	d.IDs = nil
	other := ""
	for _, name := range names {
		if id, _ := strconv.Atoi(strings.TrimPrefix(name, backupPrefix)); id > 0 && name == catalogName(id) {
			d.IDs = append(d.IDs, id)
		} else if !filename.BelongsToVolume(name) && name != backupLockFile && name != backupTempDir && name != backupFilesDir {
			other = name
		}
	}
	slices.Sort(d.IDs)
	if other != "" && len(d.IDs) == 0 && !slices.Contains(names, backupFilesDir) {
		return dberr.Errorf(dberr.ErrInvalidArgument, "%s is not a backup directory: it contains %s", d.dir, other)
	}
	return nil
}

// backupLockRetry is the interval at which a call polls for the lock of a backup directory.
const backupLockRetry = 50 * time.Millisecond

// Lock is like Open, but opens the directory for writing. It waits for the lock,
// and removes the temporary files of an interrupted backup.
func Lock(ctx context.Context, fsys vfs.FS, dir string, create bool, log *slog.Logger) (_ *Dir, err error) {
	d, err := Open(fsys, dir, create)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			d.Close()
		}
	}()
	for waited := false; d.lock == nil; waited = true {
		lock, err := d.FS.Lock(d.path(backupLockFile))
		if err == nil {
			d.lock = lock
			break
		}
		if !errors.Is(err, vfs.ErrLocked) {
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
	if err := dbdir.Remove(d.FS, d.path(backupTempDir)); err != nil {
		return nil, fmt.Errorf("remove the files of an interrupted backup: %w", err)
	}
	for _, sub := range []string{backupFilesDir, backupTempDir} {
		if err := d.FS.MkdirAll(d.path(sub)); err != nil {
			return nil, err
		}
	}
	// An interrupted call may have left changes that are visible but not yet durable.
	if err := d.FS.SyncDir(dir); err != nil {
		return nil, err
	}
	if d.files, err = d.FS.List(d.path(backupFilesDir)); err != nil {
		return nil, err
	}
	if err := d.list(); err != nil {
		return nil, err
	}
	if create && len(d.IDs) == 0 { // the caller or a failed call may have made the directory
		if err := vfs.SyncParent(fsys, dir); err != nil {
			return nil, err
		}
	}
	return d, nil
}

// Close releases the directory and its lock.
func (d *Dir) Close() {
	if d.lock != nil {
		_ = d.lock.Close() // all changes are complete
	}
	d.FS.Close()
}

// AddCatalog completes a backup whose files have been stored. It sets c.ID.
func (d *Dir) AddCatalog(c *Catalog) error {
	c.ID = slices.Max(append(d.IDs, 0)) + 1
	format := catalogFormat
	if len(c.Families) > 0 || len(c.Options) > 0 {
		format = familiesCatalogFormat
	}
	b, err := sidecar.EncodeJSON(format, c)
	if err != nil {
		return err
	}
	if err := d.FS.SyncDir(d.path(backupFilesDir)); err != nil {
		return err
	}
	temp, name := d.path(backupTempDir), catalogName(c.ID)
	if err := filename.Publish(d.FS, temp, name, 0, b); err != nil {
		return err
	}
	if err := d.FS.Rename(temp+"/"+name, d.path(name)); err != nil {
		return err
	}
	return d.FS.SyncDir(d.dir)
}

// Find returns ErrInvalidArgument unless the backup id exists. It replaces 0 by the highest ID.
func (d *Dir) Find(id int) (int, error) {
	if len(d.IDs) == 0 {
		return 0, dberr.Errorf(dberr.ErrInvalidArgument, "%s holds no complete backup", d.dir)
	}
	if id = cmp.Or(id, slices.Max(d.IDs)); !slices.Contains(d.IDs, id) {
		return 0, dberr.Errorf(dberr.ErrInvalidArgument, "%s has no backup %d: list its backups with kvctl db backup list", d.dir, id)
	}
	return id, nil
}

// ReadCatalog returns the catalog of backup id, or of the newest backup if id is 0.
func (d *Dir) ReadCatalog(id int) (*Catalog, error) {
	id, err := d.Find(id)
	if err != nil {
		return nil, err
	}
	b, err := vfs.ReadFile(d.FS, d.path(catalogName(id)), math.MaxInt64)
	if err != nil {
		return nil, err
	}
	c := &Catalog{}
	if err := sidecar.DecodeJSON(catalogName(id), catalogFormat, b, c); err != nil && sidecar.DecodeJSON(catalogName(id), familiesCatalogFormat, b, c) != nil {
		return nil, dberr.Classify(err)
	}
	for _, f := range c.Contents {
		if t, _, _ := filename.Parse(f.Name); (t != filename.Table && t != filename.Blob) || strings.Contains(f.SHA256, "/") {
			return nil, dberr.Errorf(dberr.ErrCorruption, "corruption: %s: invalid file name %q", catalogName(id), f.storedName())
		}
	}
	c.ID = id
	return c, nil
}

// Infos returns the summaries of the backups, oldest first. That of a damaged catalog has only ID
// and Err.
func (d *Dir) Infos() (infos []Info, _ error) {
	for _, id := range d.IDs {
		switch c, err := d.ReadCatalog(id); {
		case err == nil:
			infos = append(infos, c.Info)
		case errors.Is(err, dberr.ErrCorruption):
			infos = append(infos, Info{ID: id, Err: err})
		case !errors.Is(err, fs.ErrNotExist): // otherwise it has just been deleted
			return nil, err
		}
	}
	return infos, nil
}

// Delete deletes the given backups, and then the files that no other backup needs.
func (d *Dir) Delete(ctx context.Context, ids []int) error {
	for _, id := range ids {
		if err := d.FS.Remove(d.path(catalogName(id))); err != nil {
			return err
		}
	}
	if err := d.FS.SyncDir(d.dir); err != nil {
		return err
	}
	d.IDs = slices.DeleteFunc(d.IDs, func(id int) bool { return slices.Contains(ids, id) })
	return d.removeUnusedFiles(ctx)
}

func (d *Dir) removeUnusedFiles(ctx context.Context) error {
	used := map[string]bool{}
	for _, id := range d.IDs {
		c, err := d.ReadCatalog(id)
		if errors.Is(err, dberr.ErrCorruption) {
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
			if err := cmp.Or(ctx.Err(), d.FS.Remove(d.path(backupFilesDir, name))); err != nil {
				return err
			}
		}
	}
	return nil
}
