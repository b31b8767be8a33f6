// Package dbdir lists a directory, and decides whether it holds a database, nothing, or the files
// of another program. The engine asks before it changes anything there.
package dbdir

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/optionsfile"
)

// Listing is the listing of a directory that may hold a database. Its methods only read.
type Listing struct {
	Fs    vfs.FS
	Path  string
	Names []string
	Nums  map[filename.Type][]uint64 // numbers of the database files of each type, ascending
}

// List reads the names in dir.
func List(fsys vfs.FS, dir string) (*Listing, error) {
	names, err := fsys.List(dir)
	if err != nil {
		return nil, err
	}
	d := &Listing{Fs: fsys, Path: dir, Names: names, Nums: map[filename.Type][]uint64{}}
	for _, n := range names {
		if t, num, ok := filename.Parse(n); ok {
			d.Nums[t] = append(d.Nums[t], num)
		}
	}
	for _, nums := range d.Nums {
		slices.Sort(nums)
	}
	return d, nil
}

// Has reports whether the directory has a file of any of the given types.
func (d *Listing) Has(types ...filename.Type) bool {
	return slices.ContainsFunc(types, func(t filename.Type) bool { return len(d.Nums[t]) > 0 })
}

// Newest returns the highest number among the files of type t, or 0 if there is no such file.
func (d *Listing) Newest(t filename.Type) uint64 {
	if nums := d.Nums[t]; len(nums) > 0 {
		return nums[len(nums)-1]
	}
	return 0
}

// HoldsDatabase reports whether the directory holds a database of Cambium or RocksDB. If it returns
// false and no error, a database can be created there; files with unrelated names do not count.
//
// It returns ErrUnsupported if the directory belongs to another program, and ErrCorruption if it
// has the files of a database but no CURRENT.
func (d *Listing) HoldsDatabase() (bool, error) {
	if err := d.checkOwner(); err != nil {
		return false, err
	}
	if d.Has(filename.Current) {
		return true, nil
	}
	if slices.Contains(d.Names, filename.BackupFilesDir) {
		return false, dberr.Errorf(dberr.ErrNotDatabase, "%s holds backups, not a database: create a database from one with kvctl db restore", d.Path)
	}
	if IsUnfinishedRestore(d.Names) {
		return false, dberr.Errorf(dberr.ErrNotDatabase, "%s holds an unfinished restore: run kvctl db restore again", d.Path)
	}
	if slices.Contains(d.Names, filename.ImportDir) {
		return false, dberr.Errorf(dberr.ErrNotDatabase, "%s holds an unfinished import: run kvctl db import again", d.Path)
	}
	lost := d.Has(filename.Table, filename.Blob, filename.Log, filename.Options)
	if !lost && d.Has(filename.Manifest) {
		// A crash during the creation of a database can leave a manifest, but one without data.
		err := d.readManifest(func(e *manifest.Edit) { lost = lost || len(e.Added) > 0 })
		if err != nil {
			return false, err
		}
	}
	if lost {
		return false, dberr.Errorf(dberr.ErrCorruption,
			"corruption: %s has the files of a database but no CURRENT", d.Path)
	}
	return false, nil
}

// foreignNames are the file names that identify another storage engine.
var foreignNames = []struct {
	owner   corrupt.Owner
	pattern *regexp.Regexp
}{
	{corrupt.Pebble, regexp.MustCompile(`^marker\.(manifest|format-version)\.\d+\.`)},
	{corrupt.LevelDB, regexp.MustCompile(`^\d{6,}\.ldb$`)},
	{corrupt.Badger, regexp.MustCompile(`^(KEYREGISTRY|\d{6,}\.vlog)$`)},
}

// ForeignOwner returns the ErrUnsupported for a directory of another program.
func ForeignOwner(owner corrupt.Owner, evidence string) error {
	advice := "use that program's own tools"
	if owner.Importable() {
		advice = "create a database from it with kvctl db import"
	}
	msg := fmt.Sprintf("the directory belongs to %s (%s): %s, or choose another directory", owner, evidence, advice)
	return dberr.Wrap(dberr.ErrUnsupported, owner, msg)
}

// checkOwner returns ErrUnsupported if the directory belongs to another storage engine, or is only
// one part of a RocksDB database or backup. It does not need CURRENT or an intact manifest.
func (d *Listing) checkOwner() error {
	for _, n := range d.Names {
		if _, _, ours := filename.Parse(n); ours {
			continue
		}
		for _, f := range foreignNames {
			if f.pattern.MatchString(n) {
				return ForeignOwner(f.owner, "it has "+n)
			}
		}
		if owner := d.ownerOfEntry(n); owner != "" {
			return ForeignOwner(owner, "it has "+n)
		}
	}
	if d.Has(filename.Options) {
		return d.checkOptionsOwner()
	}
	switch {
	case d.Has(filename.Identity, filename.WriteStats):
	case d.Has(filename.Manifest):
		return d.checkNotLevelDB()
	case d.Has(filename.Log) && !d.Has(filename.Current, filename.Table, filename.Blob):
		return ForeignOwner("another database as its wal_dir", "it has WAL files and nothing else of a database")
	}
	return nil
}

// ownerOfEntry looks inside the file or subdirectory name, and returns the program that it
// identifies, if any. An entry that cannot be read counts as unrelated.
func (d *Listing) ownerOfEntry(name string) corrupt.Owner {
	p := path.Join(d.Path, name)
	if owner, ok := map[string]corrupt.Owner{"blob_dir": "RocksDB's stacked BlobDB", "titandb": "Titan"}[name]; ok {
		if sub, err := List(d.Fs, p); err == nil && sub.Has(filename.Blob) {
			return owner
		}
	}
	if d.Has(filename.Current) {
		return "" // the owners below write no CURRENT, so this directory is not theirs
	}
	if name == "private" && slices.Contains(d.Names, "meta") {
		return corrupt.BackupEngine
	}
	if info, err := d.Fs.Stat(p); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	f, err := d.Fs.Open(p, vfs.Buffered)
	if err != nil {
		return ""
	}
	defer f.Close()
	var head [20]byte
	_, _ = f.ReadAt(head[:], 0) // a short file leaves zeros, which match no magic number
	switch {
	case name == "MANIFEST" && string(head[:4]) == "Bdgr":
		return corrupt.Badger
	case string(head[16:]) == "\xed\xda\x0c\xed":
		return corrupt.Bolt
	}
	return ""
}

// checkNotLevelDB examines a directory that has a manifest but neither IDENTITY nor OPTIONS. The
// manifest is LevelDB's unless it has a field that LevelDB never writes.
func (d *Listing) checkNotLevelDB() error {
	levelDB, ours := false, false
	err := d.readManifest(func(e *manifest.Edit) {
		levelDB = levelDB || e.Comparator != nil
		ours = ours || e.DBID != "" || len(e.Added) > 0 || e.MinLogToKeep != nil || e.MaxColumnFamily != nil
	})
	if err == nil && levelDB && !ours {
		return ForeignOwner(corrupt.LevelDB, "it has LevelDB's manifest and no IDENTITY")
	}
	return err
}

// readManifest calls visit for the intact edits of the newest manifest. It returns only I/O errors,
// and leaves damage for recovery to report.
func (d *Listing) readManifest(visit func(*manifest.Edit)) error {
	name := filename.Path(d.Path, filename.Manifest, d.Newest(filename.Manifest))
	err := manifest.Read(d.Fs, name, func(e *manifest.Edit, _ int64) error {
		visit(e)
		return nil
	})
	if dberr.IsDamagedLog(err) || errors.Is(dberr.Classify(err), dberr.ErrUnsupported) {
		return nil
	}
	return err
}

// checkOptionsOwner looks for other owners in all OPTIONS files. An older file counts too, because
// one visit by a tool that lacks the owner's settings adds a newer file and converts no data.
func (d *Listing) checkOptionsOwner() error {
	for _, num := range d.Nums[filename.Options] {
		o, err := d.ReadOptions(num)
		if errors.Is(err, fs.ErrNotExist) { // a running RocksDB has replaced it
			continue
		}
		if err != nil {
			return err
		}
		if owner, setting := o.Owner(); owner != "" {
			return ForeignOwner(corrupt.Owner(owner), o.Name+" sets "+setting)
		}
	}
	return nil
}

// CheckNotInBackup returns ErrUnsupported if dir is private/N of a BackupEngine directory. It looks
// like a database, but the backup records the checksum of each file.
func CheckNotInBackup(fsys vfs.FS, dir string) error {
	parent, id := path.Split(Absolute(dir))
	if root, ok := strings.CutSuffix(parent, "/private/"); ok {
		if _, err := fsys.Stat(path.Join(root, "meta", id)); err == nil {
			return ForeignOwner(corrupt.BackupEngine, "it is part of backup "+id)
		}
	}
	return nil
}

// ReadOptions reads the OPTIONS file with the given number.
func (d *Listing) ReadOptions(num uint64) (*optionsfile.File, error) {
	return optionsfile.Read(d.Fs, d.Path, filename.Base(filename.Options, num))
}

// Bind returns fsys bound to the database directory. Unless readOnly is set, it creates the
// directory if necessary.
func Bind(fsys vfs.FS, dir string, readOnly bool) (*vfs.Dir, error) {
	if !readOnly {
		if err := vfs.MakeDir(fsys, dir); err != nil {
			return nil, dberr.ExplainPermission(err, dir)
		}
	}
	bound, err := vfs.Bind(fsys, dir)
	if readOnly && errors.Is(err, fs.ErrNotExist) {
		return nil, dberr.Errorf(dberr.ErrNotDatabase, "%s does not exist: check the path, or create the database with engine.Open", dir)
	}
	return bound, dberr.ExplainUnreadable(err, dir)
}

// HasLogBetween reports whether the directory has a WAL segment numbered above lo and below hi.
func (d *Listing) HasLogBetween(lo, hi uint64) bool {
	return slices.ContainsFunc(d.Nums[filename.Log], func(num uint64) bool { return lo < num && num < hi })
}

// FindWALDir returns the separate WAL directory that the setting walDir may refer to, or nil. Such
// a directory is empty or has WAL files, and is not a database itself. A relative setting is tried
// from the working directory, from dir and from each of dir's ancestors.
func FindWALDir(fsys vfs.FS, dir, walDir string) *Listing {
	paths := []string{walDir}
	for base := Absolute(dir); !path.IsAbs(walDir); base = path.Dir(base) {
		paths = append(paths, path.Join(base, walDir))
		if base == path.Dir(base) {
			break
		}
	}
	for _, p := range paths {
		if d, err := List(fsys, p); err == nil && !d.Has(filename.Current) && (len(d.Names) == 0 || d.Has(filename.Log)) {
			return d
		}
	}
	return nil
}

// Absolute returns p as a clean absolute path, if the working directory is known.
func Absolute(p string) string {
	if abs, err := filepath.Abs(p); err == nil {
		return abs
	}
	return path.Clean(p)
}

// IsUnfinishedRestore reports whether names are the contents of a directory that Restore has not
// finished.
func IsUnfinishedRestore(names []string) bool {
	return slices.Contains(names, filename.RestoreMarker) && !slices.Contains(names, filename.Base(filename.Current, 0))
}

// Remove removes dir and the files in it. It returns an error if a file may remain.
func Remove(fsys vfs.FS, dir string) error {
	names, err := fsys.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, n := range names {
		err = errors.Join(err, fsys.Remove(dir+"/"+n))
	}
	if err == nil {
		_ = fsys.Remove(dir) // an empty directory does no harm
	}
	return err
}
