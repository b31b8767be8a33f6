package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"path"
	"regexp"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/optionsfile"
	"github.com/cambiumdb/cambium/wal"
)

// Open must refuse a database before it changes or creates any file. It learns about the owner and
// the features in these steps, none of which writes:
//
//  1. Listing.HoldsDatabase identifies the owner from file names, magic numbers and OPTIONS.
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
func (db *DB) probe() (err error) {
	dir, err := dbdir.List(db.fs, db.dir)
	if err != nil {
		return dberr.ExplainUnreadable(err, db.dir)
	}
	if exists, err := dir.HoldsDatabase(); !exists || db.opts.ErrorIfExists {
		return err
	}
	o := &db.opts
	p, err := newDB(db.dir, &Options{FS: db.fs, MemoryBudget: MinMemoryBudget, MaxOpenFiles: o.MaxOpenFiles,
		Comparator: o.Comparator, MergeOperator: o.MergeOperator, Families: o.Families, AcceptForeignMerges: o.AcceptForeignMerges}, true)
	if err != nil {
		return err
	}
	defer p.abortOpen()
	defer func() { err = cmp.Or(p.panicked.err(), err) }()
	p.opts.FS, p.forWriting = o.FS, true
	if err := p.loadManifest(dir, true); err != nil {
		return err
	}
	if err := p.openTables(); err != nil {
		return err
	}
	return p.checkWAL(dir, true)
}

// loadManifest sets db.set and the column families. It returns ErrUnsupported if the database
// cannot be read correctly or, if writable is true, if a write would harm the RocksDB that owns it.
func (db *DB) loadManifest(dir *dbdir.Listing, writable bool) error {
	err := db.loadManifestWith(dir, writable, func() (*manifest.Set, error) {
		if err := db.optionsFiles.stored.Damage; err != nil {
			return nil, err
		}
		set, err := manifest.Recover(db.reserve, db.dir, db.manifestOptions())
		if err != nil || set.TornTail() == nil {
			return set, err
		}
		set.Close()
		return manifest.Recover(db.reserve, db.dir, db.manifestOptions()) // confirm the damage, as replayLog does
	})
	return cmp.Or(err, db.optionsFiles.stored.Damage)
}

// loadManifestWith is like loadManifest, but takes db.set from load.
func (db *DB) loadManifestWith(dir *dbdir.Listing, writable bool, load func() (*manifest.Set, error)) (err error) {
	o := &optionsfile.File{}
	if dir.Has(filename.Options) {
		if o, err = dir.ReadOptions(dir.Newest(filename.Options)); err != nil {
			return err
		}
	}
	if err := o.CheckReadable(); err != nil {
		return err
	}
	db.optionsFiles.stored = o
	if err := db.optionsFiles.loadCopy(dir); err != nil {
		return err
	}
	db.setOrders()
	db.set, err = load()
	if mismatch, ok := errors.AsType[*manifest.DistinctKeysError](err); ok {
		return errorf(ErrInvalidArgument, "%v", mismatch)
	}
	if err != nil {
		return err
	}
	if o.Damage == nil && o.NeedsRewrite { // otherwise the copy confirms that the file is complete
		versions := db.set.All()
		o.Damage = o.CheckComplete(versions)
		versions.Unref()
	}
	if err := db.loadFamilies(); err != nil {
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
	if err := o.CheckWritable(); err != nil {
		return err
	}
	if err := dbdir.CheckNotInBackup(db.opts.FS, db.dir); err != nil {
		return err
	}
	return db.set.CheckWritable()
}

// checkWAL returns ErrUnsupported if replay would refuse a batch in the live WAL segments.
func (db *DB) checkWAL(dir *dbdir.Listing, writable bool) error {
	return db.checkLogs(dir, max(db.set.LogNum(), db.set.MinLogToKeep()), math.MaxUint64, writable)
}

// checkLogs returns ErrUnsupported for an unsupported batch in the WAL segments in [first, end).
func (db *DB) checkLogs(dir *dbdir.Listing, first, end uint64, writable bool) error {
	a := &batchAdapter{db: db, writable: writable}
	for _, num := range dir.Nums[filename.Log] {
		if num < first || num >= end {
			continue
		}
		if err := a.checkLog(num); err != nil {
			return fmt.Errorf("replay %s: %w", filename.Base(filename.Log, num), err)
		}
	}
	return nil
}

// checkLog passes the batches of one segment to a. It leaves damage for replay to report.
func (a *batchAdapter) checkLog(num uint64) error {
	rd, err := wal.OpenReader(a.db.fs, filename.Path(a.db.dir, filename.Log, num), num)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer rd.Close()
	for {
		rec, off, err := rd.Next()
		if err == io.EOF || dberr.IsDamagedLog(err) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := a.adapt(rec); errors.Is(classify(err), ErrUnsupported) || errors.Is(err, errUnknownFamily) {
			return fmt.Errorf("record at %#x: %w", off, err)
		}
	}
}

// batchAdapter checks the batches in RocksDB's WAL, and numbers them as this engine would have. It
// must see them in WAL order.
type batchAdapter struct {
	db       *DB
	writable bool   // the database is being opened for writing
	nextSeq  uint64 // one more than the last sequence number assigned
}

// check returns an error if rec is malformed, or has an operation that cannot be replayed.
func (a *batchAdapter) check(rec []byte) error {
	r, err := batch.NewReader(rec)
	if err != nil {
		return err
	}
	for {
		op, ok, err := r.Next()
		if !ok {
			return err
		}
		f := a.db.families.byID(op.Family)
		if f == nil && op.Family > a.db.set.MaxColumnFamily() && a.db.forWriting { // a repair recreates it
			return unknownFamily(op.Family)
		}
		if f == nil {
			continue
		}
		if refers, err := refersToBlobs(op.Key, op.Kind, op.Value); err != nil {
			return err
		} else if refers {
			return errorf(ErrUnsupported, "unsupported in a write batch: blob reference of key %s (stacked BlobDB, Titan or enable_blob_direct_write)",
				quoteKey(op.Key))
		}
		if op.Kind == ikey.KindMerge {
			if err := f.checkOperands(""); err != nil {
				return err
			}
		}
	}
}

// adapt checks rec, and returns the sequence number of its first operation.
func (a *batchAdapter) adapt(rec []byte) (seq uint64, err error) {
	if err := a.check(rec); err != nil {
		return 0, err
	}
	seq, count, _ := batch.Header(rec)
	if count == 0 {
		return seq, nil
	}
	// A write-prepared TransactionDB uses one sequence number for a whole batch. Numbering each
	// operation from the batch's own number would let it overtake a later batch.
	if seq < a.nextSeq {
		if a.writable {
			return 0, errorf(ErrUnsupported, "unsupported in a write batch: sequence numbers of a write-prepared TransactionDB; open the database read-only")
		}
		seq = a.nextSeq
	}
	a.nextSeq = seq + uint64(count)
	return seq, nil
}

// checkWALDir returns ErrUnsupported if RocksDB keeps the database's WAL in another directory.
//
// The wal_dir setting alone cannot decide this. Older RocksDB releases record the database's own
// path there, which goes stale when the directory is renamed or copied, and a relative path depends
// on a working directory that is not recorded. The files decide instead: every time RocksDB opens a
// database, it leaves a live WAL segment in the WAL's directory.
func (db *DB) checkWALDir(dir *dbdir.Listing, o *optionsfile.File, writable bool) error {
	walDir := o.Get("wal_dir")
	if walDir == "" || (path.IsAbs(walDir) && db.isOwnDir(db.opts.FS, walDir)) {
		return nil
	}
	// RocksDB creates a segment just before it starts a new manifest. An older segment was left
	// behind when wal_dir was first set.
	newest := dir.Newest(filename.Log)
	here := dir.Has(filename.Log) && newest >= db.set.LogNum() && (db.set.LogExists() || newest+1 >= db.set.ManifestNum())
	other := dbdir.FindWALDir(db.opts.FS, db.dir, walDir)
	switch {
	case other == nil && here:
		return nil
	case other == nil && !dir.Has(filename.Log, filename.LockFile, filename.Identity):
		return nil // a checkpoint that has never been opened, and whose WAL was empty
	case other != nil && here && !writable && !other.HasLogBetween(newest, dir.Newest(filename.Options)):
		return nil // a copy with its own WAL; RocksDB would look for new writes in the other one
	}
	return o.Refuse("wal_dir "+walDir, "WAL files must be in the database directory; move them there, then remove the setting from the file")
}

// These match the lines of RocksDB's LOG file that name the first of db_paths and the database
// directory. RocksDB does not write db_paths to its OPTIONS files.
var (
	loggedTableDir    = regexp.MustCompile(` SST files in (.+) dir, Total Num`)
	loggedDatabaseDir = regexp.MustCompile(` Recovering from manifest file: (.+)/MANIFEST-`)
)

// checkTablesAreHere returns ErrUnsupported if RocksDB keeps the database's tables or blob files
// somewhere else. The manifest shows this for all of db_paths but the first.
func (db *DB) checkTablesAreHere(dir *dbdir.Listing) error {
	refuse := func(evidence string) error {
		return errorf(ErrUnsupported, "%s: tables must be in the database directory, and db_paths and cf_paths are not supported", evidence)
	}
	log, err := readSmall(db.fs, filename.Path(db.dir, filename.InfoLog, 0))
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) {
		return err
	}
	if t, d := loggedTableDir.FindSubmatch(log), loggedDatabaseDir.FindSubmatch(log); t != nil && d != nil && !dir.Has(filename.Table) {
		if tables := string(t[1]); path.Clean(tables) != path.Clean(string(d[1])) && !db.isOwnDir(db.opts.FS, tables) {
			return refuse("RocksDB's LOG places the tables in " + tables)
		}
	}
	versions := db.set.All()
	defer versions.Unref()
	for _, v := range versions {
		for _, t := range slices.Concat(v.Levels[:]...) {
			// A mirror shows that Cambium has used the directory, so the tables used to be here.
			if dir.Has(filename.Options) && !dir.Has(filename.Table, filename.Mirror) {
				return refuse("all tables in RocksDB's manifest are elsewhere or lost")
			}
			if t.OldestBlob != 0 && v.Blobs[t.OldestBlob] == nil {
				return dbdir.ForeignOwner("RocksDB's stacked BlobDB", filename.Base(filename.Table, t.Num)+" refers to a blob file outside the manifest")
			}
		}
	}
	return nil
}
