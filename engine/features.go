package engine

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"

	"github.com/cambiumdb/cambium/internal/batch"
	"github.com/cambiumdb/cambium/internal/corrupt"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/wal"
)

// Open must refuse a database before it changes or creates any file. It learns about the owner and
// the features in these steps, none of which writes:
//
//  1. directory.holdsDatabase identifies the owner from file names, magic numbers and OPTIONS.
//  2. loadManifest checks the settings, the tree, and that all files are in this directory.
//  3. openTables checks the format and the properties of each table and blob file.
//  4. Replay checks each batch in the WAL. If it has to flush before it has seen the last batch,
//     checkWAL first looks ahead.
//
// Locking an existing LOCK file does not change it. If there is none, probeIfNeverLocked runs the
// steps once before the file is created.

// probeIfNeverLocked returns the error that Open would run into, if the directory has no LOCK file.
func (db *DB) probeIfNeverLocked() error {
	neverLocked := func() bool {
		_, err := db.fs.Stat(filename.Path(db.dir, filename.LockFile, 0))
		return err != nil
	}
	if !neverLocked() {
		return nil
	}
	if err := db.probe(); err != nil && neverLocked() { // otherwise a writer has started meanwhile
		return err
	}
	return nil
}

// probe runs the checks of Open on a separate, read-only DB.
func (db *DB) probe() error {
	dir, err := listDirectory(db.fs, db.dir)
	if err != nil {
		return explainUnreadable(err, db.dir)
	}
	if exists, err := dir.holdsDatabase(); !exists || db.opts.ErrorIfExists {
		return err
	}
	p, err := newDB(db.dir, &Options{FS: db.fs, MemoryBudget: MinMemoryBudget, MaxOpenFiles: db.opts.MaxOpenFiles}, true)
	if err != nil {
		return err
	}
	defer p.abortOpen()
	p.opts.FS = db.opts.FS
	if err := p.loadManifest(dir, true); err != nil {
		return err
	}
	if err := p.openTables(); err != nil {
		return err
	}
	return p.checkWAL(dir, true)
}

// loadManifest sets db.set. It returns ErrUnsupported if the database cannot be read correctly or,
// if writable is true, if a write would harm the RocksDB that owns it.
func (db *DB) loadManifest(dir *directory, writable bool) error {
	return db.loadManifestWith(dir, writable, func() (*manifest.Set, error) {
		set, err := manifest.Recover(db.reserve, db.dir, db.manifestOptions())
		if err != nil || set.TornTail() == nil {
			return set, err
		}
		set.Close()
		return manifest.Recover(db.reserve, db.dir, db.manifestOptions()) // confirm the damage, as replayLog does
	})
}

// loadManifestWith is like loadManifest, but takes db.set from load.
func (db *DB) loadManifestWith(dir *directory, writable bool, load func() (*manifest.Set, error)) (err error) {
	o := &optionsFile{}
	if dir.has(filename.Options) {
		if o, err = dir.readOptions(dir.newest(filename.Options)); err != nil {
			return err
		}
	}
	if err := o.checkReadable(); err != nil {
		return err
	}
	if db.set, err = load(); err != nil {
		return err
	}
	if err := db.checkWALDir(dir, o, writable); err != nil {
		return err
	}
	if !db.set.LogExists() { // RocksDB was the last writer, or this is a new checkpoint
		if err := db.checkTablesAreHere(dir); err != nil {
			return err
		}
		// RocksDB keeps a flushed WAL while it holds a prepared transaction. That transaction's
		// writes may already be in the tables, and deleting the WAL would lose it.
		if err := db.checkLogs(dir, db.set.MinLogToKeep(), db.set.LogNum(), false); err != nil {
			return err
		}
	}
	if !writable {
		return nil
	}
	if err := o.checkWritable(); err != nil {
		return err
	}
	if err := checkNotInBackup(db.opts.FS, db.dir); err != nil {
		return err
	}
	return db.set.CheckWritable()
}

// checkWAL returns ErrUnsupported if replay would refuse a batch in the live WAL segments.
func (db *DB) checkWAL(dir *directory, writable bool) error {
	return db.checkLogs(dir, max(db.set.LogNum(), db.set.MinLogToKeep()), math.MaxUint64, writable)
}

// checkLogs returns ErrUnsupported for an unsupported batch in the WAL segments in [first, end).
func (db *DB) checkLogs(dir *directory, first, end uint64, writable bool) error {
	a := &batchAdapter{maxFamily: db.set.MaxColumnFamily(), writable: writable}
	for _, num := range dir.nums[filename.Log] {
		if num < first || num >= end {
			continue
		}
		if err := db.checkLog(num, a); err != nil {
			return fmt.Errorf("replay %s: %w", filename.Base(filename.Log, num), err)
		}
	}
	return nil
}

// checkLog passes the batches of one segment to a. It leaves damage for replay to report.
func (db *DB) checkLog(num uint64, a *batchAdapter) error {
	rd, err := wal.OpenReader(db.fs, filename.Path(db.dir, filename.Log, num), num)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer rd.Close()
	for {
		rec, off, err := rd.Next()
		if err == io.EOF || isDamage(err) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, _, err := a.adapt(rec); errors.Is(classify(err), ErrUnsupported) {
			return fmt.Errorf("record at %#x: %w", off, err)
		}
	}
}

// isDamage reports whether err is about damaged or torn contents of a log or a manifest.
func isDamage(err error) bool {
	var torn *wal.TornError
	_, corrupted := corrupt.As(err)
	return corrupted || errors.As(err, &torn)
}

// batchAdapter turns the batches in RocksDB's WAL into batches that this engine could have written.
// It must see them in WAL order.
type batchAdapter struct {
	maxFamily uint32 // column families 1 to maxFamily have been dropped
	writable  bool   // the database is being opened for writing
	nextSeq   uint64 // one more than the last sequence number assigned
}

// adapt returns the batch to apply in place of rec, and the sequence number of its first operation.
func (a *batchAdapter) adapt(rec []byte) (adapted []byte, seq uint64, err error) {
	if adapted, err = batch.WithoutFamilies(rec, a.maxFamily); err != nil {
		return nil, 0, err
	}
	r, err := batch.NewReader(adapted)
	if err != nil {
		return nil, 0, err
	}
	for op, ok, _ := r.Next(); ok; op, ok, _ = r.Next() { // WithoutFamilies has checked the encoding
		if refers, err := refersToBlobs(op.Key, op.Kind, op.Value); err != nil {
			return nil, 0, err
		} else if refers {
			return nil, 0, errorf(ErrUnsupported, "unsupported in a write batch: blob reference of key %s (stacked BlobDB, Titan or enable_blob_direct_write)", quoteKey(op.Key))
		}
	}
	seq, count, _ := batch.Header(rec)
	if count == 0 {
		return adapted, seq, nil
	}
	// A write-prepared TransactionDB uses one sequence number for a whole batch. Numbering each
	// operation from the batch's own number would let it overtake a later batch.
	if seq < a.nextSeq {
		if a.writable {
			return nil, 0, errorf(ErrUnsupported, "unsupported in a write batch: sequence numbers of a write-prepared TransactionDB; open the database read-only")
		}
		seq = a.nextSeq
	}
	a.nextSeq = seq + uint64(count)
	return adapted, seq, nil
}
