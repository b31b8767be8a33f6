package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/backupdir"
	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/tablecache"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// BackupInfo describes one backup in a backup directory.
type BackupInfo struct {
	ID         int       // one more than the highest ID in the directory when the backup was made
	Time       time.Time // when the backup's state was taken
	Source     string    // absolute path of the database
	DatabaseID string    // a restored database gets a new ID
	Files      int       // number of tables and blob files
	Bytes      int64     // their total size
	// CopiedBytes is the total size of those files that the directory did not have already.
	CopiedBytes int64
	// Err is set only by ListBackups, if the backup's catalog is damaged. All other fields except
	// ID are then zero.
	Err error `json:"-"`
}

// Backup adds a backup of the database to the directory dir, which it creates if necessary. The
// backup equals the database at one moment during the call. Reads and writes may continue during
// the call. A writable database is flushed first, and a read-only one is not modified.
//
// A backup directory holds any number of backups, of one or several databases. They share their
// unchanged files, so Backup copies only new ones. It still reads every file of the database, to
// compare it with the existing copy. It never uses hard links. It verifies the checksums of each
// new copy, and returns ErrCorruption rather than back up damaged data.
//
// If Backup fails, is cancelled or crashes, the earlier backups stay valid, and the next call
// reuses the files that were complete. Backup waits while another call is writing to dir. It
// returns ErrInvalidArgument if dir contains anything other than backups.
func (db *DB) Backup(ctx context.Context, dir string) (BackupInfo, error) {
	info, err := db.backup(ctx, dir)
	if err != nil {
		if db.closed.Load() {
			err = ErrClosed
		}
		return BackupInfo{}, fmt.Errorf("back up %s to %s: %w", db.dir, dir, classify(err))
	}
	return info, nil
}

func (db *DB) backup(ctx context.Context, dir string) (BackupInfo, error) {
	if db.closed.Load() {
		return BackupInfo{}, ErrClosed
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(db.ctx, cancel)()
	callerFS, release := db.callerFS()
	defer release()
	d, err := backupdir.Lock(ctx, callerFS, dir, true, db.log)
	if err != nil {
		return BackupInfo{}, err
	}
	defer d.Close()
	return (&backupWriter{ctx: ctx, dir: d, stored: map[storedKey]backupdir.File{}}).write(db)
}

// Backup adds a backup of the database in dbDir to backupDir, as DB.Backup does. opts may be
// nil. The database may be closed, or open in another process. Backup does not modify it, and
// includes the writes that are only in its WAL.
//
// If the other process reclaims data before it has been copied, Backup opens the database again
// and continues with the newer state. After 20 attempts, it returns an error that asks the caller
// to try again.
func Backup(ctx context.Context, dbDir, backupDir string, opts *Options) (BackupInfo, error) {
	w := &backupWriter{ctx: ctx, stored: map[storedKey]backupdir.File{}}
	previous := "" // the error of the previous attempt
	for attempt := 1; ; attempt++ {
		db, err := OpenReadOnly(dbDir, opts)
		if err != nil {
			return BackupInfo{}, err
		}
		if w.dir == nil {
			if w.dir, err = backupdir.Lock(ctx, db.opts.FS, backupDir, true, db.log); err == nil {
				defer w.dir.Close()
			}
		}
		var info BackupInfo
		if err == nil {
			info, err = w.write(db)
		}
		err = classify(err)
		changed := (errors.Is(err, ErrCorruption) || errors.Is(err, tablecache.ErrSuperseded)) && db.manifestChanged()
		db.Close()
		if err == nil {
			return info, nil
		}
		if changed && attempt == maxReadOnlyAttempts && err.Error() != previous {
			err = errKeepsChanging
		}
		if !changed || attempt == maxReadOnlyAttempts {
			return BackupInfo{}, fmt.Errorf("back up %s to %s: %w", dbDir, backupDir, err)
		}
		previous = err.Error()
	}
}

// backupWriter adds one backup to a locked backup directory.
type backupWriter struct {
	ctx context.Context
	dir *backupdir.Dir
	// stored holds the verified copies of the database's files, so that another attempt need not
	// read them again. A copy of a blob file stays valid for later versions, which need less of it.
	stored map[storedKey]backupdir.File
}

type storedKey struct {
	dbID string
	num  uint64
}

func (w *backupWriter) write(db *DB) (BackupInfo, error) {
	if err := db.set.CheckWritable(); err != nil {
		return BackupInfo{}, err // a new manifest could not describe the tree
	}
	var err error
	if db.readOnly {
		err = recordsAfterDamage(db.tails.list)
	} else {
		err = db.Flush()
	}
	if err != nil {
		return BackupInfo{}, err
	}
	states, image, err := db.takeImage()
	if err != nil {
		return BackupInfo{}, err
	}
	defer states.unref()
	c := &backupdir.Catalog{Info: backupdir.Info{Time: db.now().UTC(), Source: dbdir.Absolute(db.dir), DatabaseID: db.set.DBID()}}
	for _, rs := range states {
		if err := w.storeVersion(db, rs.version, c); err != nil {
			return BackupInfo{}, err
		}
	}
	err = image.addMemtables(w.ctx, states, w.dir.FS, w.dir.TempDir(), func(t *manifest.Table) error { return w.storeTempTable(t, c) })
	if err != nil {
		return BackupInfo{}, err
	}
	c.SetState(image.state)
	c.Options = []byte(image.options)
	c.Repaired = image.repaired
	if err := w.dir.AddCatalog(c); err != nil {
		return BackupInfo{}, err
	}
	return BackupInfo(c.Info), nil
}

// storeVersion stores the files of v and adds them to c. It reads through the descriptors of the
// table cache, which outlast the deletion of a file by a writer in another process.
func (w *backupWriter) storeVersion(db *DB, v *manifest.Version, c *backupdir.Catalog) error {
	once := func(num uint64, store func() (backupdir.File, error)) (err error) {
		key := storedKey{c.DatabaseID, num}
		f, ok := w.stored[key]
		if !ok {
			if f, err = store(); err != nil {
				return err
			}
			w.stored[key] = f
		}
		c.Add(f)
		return nil
	}
	punchable := punchableBlobFiles(v)
	for num := range punchable {
		if _, ok := w.stored[storedKey{c.DatabaseID, num}]; ok {
			delete(punchable, num)
		}
	}
	for _, t := range slices.Concat(v.Levels[:]...) {
		err := once(t.Num, func() (backupdir.File, error) {
			r, err := db.tables.Acquire(t)
			if err != nil {
				return backupdir.File{}, err
			}
			defer r.Release()
			return w.storeTable(r.File(), t)
		})
		if err != nil {
			return err
		}
	}
	dead, _, err := findDeadRecords(w.ctx, db.tables, v, punchable)
	if err != nil {
		return err
	}
	// Continue after a failure that a concurrent writer may have caused, so that the retry has
	// fewer files to copy.
	var failed error
	for _, b := range v.Snapshot().BlobsAdded {
		err := once(b.Num, func() (backupdir.File, error) {
			r, err := db.tables.Blob(v.ID, b.Num)
			if err != nil {
				return backupdir.File{}, err
			}
			return w.storeBlob(r.File(), db.tables, v, &b, dead[b.Num])
		})
		if err != nil && !db.manifestChanged() {
			return err
		}
		if failed == nil {
			failed = err
		}
	}
	return failed
}

// storeTempTable stores a table from the temporary directory, and adds it to c.
func (w *backupWriter) storeTempTable(t *manifest.Table, c *backupdir.Catalog) error {
	name := filename.Path(w.dir.TempDir(), filename.Table, t.Num)
	defer func() { _ = w.dir.FS.Remove(name) }() // the next backup would remove it too
	f, err := w.dir.FS.Open(name, vfs.Direct)
	if err != nil {
		return err
	}
	defer f.Close()
	stored, err := w.storeTable(f, t)
	c.Add(stored)
	return err
}

func (w *backupWriter) storeTable(src vfs.File, t *manifest.Table) (backupdir.File, error) {
	name := filename.Base(filename.Table, t.Num)
	return w.dir.Store(w.ctx, src, name, int64(t.Size), false, func(f vfs.File) error {
		r, err := sstable.Open(f, sstable.ReaderOptions{Name: name, LargestSeq: t.LargestSeq, Orders: []*ikey.Order{t.Order}})
		if err != nil {
			return err
		}
		defer r.Close()
		_, err = r.Verify(w.ctx)
		return err
	})
}

// storeBlob stores a blob file. If the file may have holes, dead must hold its dead records.
func (w *backupWriter) storeBlob(src vfs.File, ts *tablecache.Cache, v *manifest.Version, b *manifest.Blob, dead *blob.DeadSet) (backupdir.File, error) {
	name, size := filename.Base(filename.Blob, b.Num), blob.HeaderLen+int64(b.Bytes)+blob.FooterLen
	repaired, err := repairedBlobs(ts.FS, ts.Dir)
	if err != nil {
		return backupdir.File{}, err
	}
	if slices.Contains(repaired, b.Num) {
		// The repair may have left a bad sector, which the copy replaces with zeros. verifyRecords
		// rejects the copy if they are in a live record.
		src = tablecache.ZeroFillFile{SectorFile: tablecache.SectorFile{File: src, Base: name}}
	}
	return w.dir.Store(w.ctx, src, name, size, dead != nil, func(f vfs.File) error {
		r, err := blob.Open(f, blob.ReaderOptions{FileNum: b.Num, Family: v.ID})
		if err != nil {
			return err
		}
		defer r.Close()
		if err := ts.CheckBlobHeader(b.Num, r); err != nil {
			return err
		}
		err = checkOneReference(ts, v, b.Num, r)
		if err == nil {
			err = verifyRecords(w.ctx, ts, v, b.Num, r, dead)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", name, err) // the error names only the copy
		}
		return nil
	})
}

// checkOneReference compares the compression type in the header of blob file num with that of a
// reference in v, because the header has no checksum. It checks nothing unless a table is known to
// refer to the file. RocksDB's manifest names only the oldest blob file of each table.
func checkOneReference(ts *tablecache.Cache, v *manifest.Version, num uint64, r *blob.Reader) error {
	tables := slices.Concat(v.Levels[:]...)
	i := slices.IndexFunc(tables, func(t *manifest.Table) bool {
		return t.OldestBlob == num || slices.ContainsFunc(t.Stats.BlobRefs, func(ref manifest.BlobRef) bool { return ref.Num == num })
	})
	if i < 0 {
		return nil
	}
	it, err := ts.NewIterator(tables[i], sstable.IterOptions{NoFill: true})
	if err != nil {
		return err
	}
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		refs, _ := blob.References(nil, it.Key().Kind(), it.Value()) // skip entries of an unknown format
		for _, idx := range refs {
			if idx.File != num {
				continue
			}
			if err := r.CheckIndex(it.Key().User, idx); errors.Is(err, blob.ErrWrongCompression) {
				return err
			}
			return nil
		}
	}
	return it.Err()
}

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
