package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/tablecache"
)

// OpenReadOnly opens the database in dir for reading. It takes no lock, replays the WAL into
// memory, and does not create or modify any file. opts may be nil. It returns ErrNotDatabase if dir
// does not contain a database. Methods that would write return ErrReadOnly.
//
// Any number of readers may open a directory, even while a writer has it open. A reader sees the
// writes that had reached the files when it was opened, and never sees later ones. It keeps up to
// Options.MaxOpenFiles tables and blob files open, and is not affected if the writer deletes those.
// However, the writer may delete a file that is not open, or reclaim the space of an overwritten or
// deleted value inside a blob file. A read that needs that data fails with an error that asks the
// caller to reopen the database. For a view that stays valid, open a Checkpoint instead.
//
// OpenReadOnly starts over if the writer removes a file that it still has to read. After 20
// attempts, it returns an error that asks the caller to try again.
func OpenReadOnly(dir string, opts *Options) (*DB, error) {
	previous := "" // the error of the previous attempt
	for attempt := 1; ; attempt++ {
		db, err := newDB(dir, opts, true)
		if err != nil {
			return nil, fmt.Errorf("open %s: %w", dir, err)
		}
		before, beforeErr := db.dirFingerprint()
		err = db.openReadOnly()
		if err = cmp.Or(db.panicked.err(), err); err == nil {
			db.pool.ResizeBlockCache(false)
			return db, nil
		}
		after, afterErr := db.dirFingerprint()
		db.abortOpen()
		// A concurrent writer can make the database look corrupt, by replacing or truncating files
		// or by editing the manifest after it was read. Retry if the directory has changed. Appends
		// to a preallocated WAL do not show there, and neither does a short-lived file. Corruption
		// and a missing file must therefore also be seen twice.
		err = classify(err)
		suspect := errors.Is(err, ErrCorruption) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, tablecache.ErrSuperseded)
		confirmed := !suspect || err.Error() == previous
		unchanged := beforeErr == nil && afterErr == nil && slices.Equal(before, after)
		if attempt == maxReadOnlyAttempts && !confirmed {
			err = errKeepsChanging
		}
		if attempt == maxReadOnlyAttempts || (confirmed && unchanged) {
			return nil, fmt.Errorf("open %s: %w", dir, err)
		}
		previous = err.Error()
	}
}

// dirFingerprint returns the names of the files in the directory, with the sizes of those that
// grow appended. It omits a size that it cannot read.
func (db *DB) dirFingerprint() ([]string, error) {
	names, err := db.fs.List(db.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for i, n := range names {
		if t, num, ok := filename.Parse(n); ok && (t == filename.Manifest || t == filename.Log || t == filename.Options) {
			if info, err := db.fs.Stat(filename.Path(db.dir, t, num)); err == nil {
				names[i] = fmt.Sprintf("%s %d", n, info.Size())
			}
		}
	}
	return names, nil
}

// maxReadOnlyAttempts limits the attempts of a reader while a writer keeps changing the directory.
const maxReadOnlyAttempts = 20

// errKeepsChanging means that a writer has changed the database during every attempt of a reader.
// It replaces the last attempt's error, which could recommend the repair of a healthy database.
var errKeepsChanging = fmt.Errorf("a writer has changed the database during all %d attempts: try again, or open a checkpoint", maxReadOnlyAttempts)

func (db *DB) openReadOnly() error {
	dir, err := dbdir.List(db.fs, db.dir)
	if err != nil {
		return dberr.ExplainUnreadable(err, db.dir)
	}
	names := dir.Names
	exists, err := dir.HoldsDatabase()
	if err != nil {
		return err
	}
	if !exists {
		return errorf(ErrNotDatabase, "%s holds no database: check the path, or create one with engine.Open", db.dir)
	}
	if db.openedManifest, err = db.manifestState(); err != nil {
		return err
	}
	if err := db.loadManifest(dir, false); err != nil {
		return err
	}
	closed, err := db.loadCloseRecord(names)
	if err != nil {
		return err
	}
	db.cumulativeStats.load(true)
	if err := db.openTables(); err != nil {
		return err
	}
	_, replayErr := db.replayIntoMemory(names, closed)
	now, err := dbdir.List(db.fs, db.dir)
	if err != nil {
		return err
	}
	if err := cmp.Or(db.checkOptionsAreCurrent(dir, now), db.checkFamiliesAreCurrent(), replayErr); err != nil {
		return err
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	db.installReadStates(true)
	return nil
}

// checkOptionsAreCurrent returns an error if a writer has changed the OPTIONS file since it was
// read. The manifest may then have a column family whose merge operator is only in the new one.
func (db *DB) checkOptionsAreCurrent(dir, now *dbdir.Listing) error {
	if !now.Has(filename.Options) {
		return nil
	}
	num := now.Newest(filename.Options)
	info, err := db.fs.Stat(filename.Path(db.dir, filename.Options, num))
	if err == nil && (num != dir.Newest(filename.Options) || info.Size() != db.optionsFiles.stored.Size) {
		err = errKeepsChanging
	}
	return err
}

// checkFamiliesAreCurrent returns an error if a writer has created or dropped a column family since
// the manifest was read. The WAL does not record such a change, but may have writes that follow it.
func (db *DB) checkFamiliesAreCurrent() error {
	if !db.manifestChanged() {
		return nil
	}
	now, err := manifest.Recover(db.fs, db.dir, manifest.Options{Order: db.orders[0], Orders: db.orders})
	if err != nil {
		return err
	}
	defer now.Close()
	versions := now.All()
	defer versions.Unref()
	if now.MaxColumnFamily() != db.set.MaxColumnFamily() || len(versions) != len(db.families.all()) { // IDs are never reused
		return errKeepsChanging
	}
	return nil
}

// manifestState identifies a state of the manifest by its file number and size.
type manifestState struct {
	num  uint64
	size int64
}

// manifestState returns the state of the manifest that CURRENT points to now.
func (db *DB) manifestState() (s manifestState, err error) {
	if s.num, err = filename.ReadCurrent(db.fs, db.dir); err != nil {
		return s, err
	}
	info, err := db.fs.Stat(filename.Path(db.dir, filename.Manifest, s.num))
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil // manifest.Recover reports this as corruption
	}
	if err != nil {
		return s, err
	}
	s.size = info.Size()
	return s, nil
}

// manifestChanged reports whether a writer has changed the manifest since this database was opened
// read-only. If so, the writer may have removed data that this DB still refers to. It also returns
// true after an I/O error, so a caller that blames the writer must use superseded instead.
func (db *DB) manifestChanged() bool {
	return db.readOnly && db.superseded() != nil
}

// superseded returns tablecache.ErrSuperseded if a writer may have removed files that this DB
// refers to, and nil if not. If an I/O error prevents the check, it returns that error.
func (db *DB) superseded() error {
	if db.closed.Load() {
		return tablecache.ErrSuperseded
	}
	if !db.readOnly {
		return nil
	}
	now, err := db.manifestState()
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !isRepairable(err) {
		return err
	}
	if err != nil || now != db.openedManifest {
		return tablecache.ErrSuperseded
	}
	return nil
}
