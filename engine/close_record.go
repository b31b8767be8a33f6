package engine

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// The close record
//
// A WAL segment or a manifest that has lost its end looks like one that a crash interrupted. A
// third file, CAMBIUM-CLOSED, therefore records where both ended at the last clean close.
//
//  1. Close syncs the WAL and the manifest, and then writes their lengths to the record.
//  2. The next open reports corruption if it reads less of either file than the record states.
//  3. Once a writable open has started a new manifest, it replaces the record with zeros. They
//     reserve the disk space for step 1.
//
// The lengths are lower bounds on append-only files, so a crash at any step cannot make them false.
// The record applies only while its manifest exists. RocksDB ignores the record, but it deletes
// that manifest when it writes to the database.
//
// If the record itself is missing or damaged, the open proceeds as it does after a crash.

// loadCloseRecord returns the close record, or the zero record if none applies. It returns
// ErrCorruption if the recovered manifest is older than the one that was closed. names lists the
// directory.
func (db *DB) loadCloseRecord(names []string) (sidecar.CloseRecord, error) {
	var none sidecar.CloseRecord
	c, err := db.readCloseRecord()
	if err != nil {
		return none, err
	}
	closed := filename.Base(filename.Manifest, c.Manifest)
	if c.DBID != db.set.DBID() || !slices.Contains(names, closed) || mutants.Enabled(mutants.IgnoreCleanClose) {
		return none, nil
	}
	switch num := db.set.ManifestNum(); {
	case num < c.Manifest:
		return none, errorf(ErrCorruption, "corruption: CURRENT names %s, but the database was closed with the newer %s",
			filename.Base(filename.Manifest, num), closed)
	case num == c.Manifest && db.set.Edits() < c.Edits:
		return none, errorf(ErrCorruption,
			"corruption: %s has %d intact edits, but had %d when the database was closed",
			closed, db.set.Edits(), c.Edits)
	}
	return c, nil
}

// readCloseRecord returns the contents of CAMBIUM-CLOSED, or the zero record if the file is missing
// or damaged.
func (db *DB) readCloseRecord() (none sidecar.CloseRecord, _ error) {
	path := filename.Path(db.dir, filename.CloseRecord, 0)
	b, err := vfs.ReadExpendable(db.fs, path, maxSmallFileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return none, nil
	}
	if err != nil {
		return none, err
	}
	c, err := sidecar.DecodeCloseRecord(path, b)
	if err != nil {
		db.log.Warn("cannot tell whether the database was closed cleanly; recovering as after a crash", "err", err)
		return none, nil
	}
	return c, nil
}

// reserveCloseRecord replaces the close record with zeros, so that Close needs no new disk space.
// It creates a new file, because the old one may be hard-linked into a copy of the database. A
// failure is only logged, because Close creates the file if necessary.
func (db *DB) reserveCloseRecord() {
	path := filename.Path(db.dir, filename.CloseRecord, 0)
	err := db.fs.Remove(path)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		var f vfs.File
		if f, err = db.reserve.Create(path, vfs.Buffered); err == nil {
			_, err = f.WriteAt(make([]byte, sidecar.CloseRecordLen), 0)
			err = errors.Join(err, f.Close())
		}
	}
	if err != nil {
		db.log.Warn("cannot reserve disk space for the record of a clean close", "file", path, "err", err)
		return
	}
	db.writeStats.add("manifest", -1, "", sidecar.CloseRecordLen)
}

// recordClose writes the close record. The WAL must have been closed without an error.
func (db *DB) recordClose() error {
	log, logBytes := db.wal.Tail()
	if err := writeCloseRecord(db.reserve, db.dir, db.set, log, logBytes); err != nil {
		return fmt.Errorf("close %s: all writes are durable, but the next open will recover as after a crash: %w", db.dir, err)
	}
	db.writeStats.add("manifest", -1, "", sidecar.CloseRecordLen)
	return nil
}

// writeCloseRecord durably records that the database in dir consists of set's manifest and a WAL
// that ends after logBytes bytes of segment log. log is 0 if the database has no WAL.
func writeCloseRecord(fsys vfs.FS, dir string, set *manifest.Set, log uint64, logBytes int64) error {
	path := filename.Path(dir, filename.CloseRecord, 0)
	f, err := fsys.OpenReadWrite(path, vfs.Buffered)
	if errors.Is(err, fs.ErrNotExist) {
		f, err = fsys.Create(path, vfs.Buffered)
	}
	if err != nil {
		return err
	}
	c := sidecar.CloseRecord{DBID: set.DBID(), Manifest: set.ManifestNum(), Edits: set.Edits(), Log: log, LogBytes: uint64(logBytes)}
	if _, err = f.WriteAt(c.Encode(), 0); err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}
