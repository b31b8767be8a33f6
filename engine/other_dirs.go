package engine

import (
	"errors"
	"io/fs"
	"path"
	"regexp"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/optionsfile"
)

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
