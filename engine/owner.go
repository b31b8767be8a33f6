package engine

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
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

// directory is the listing of a directory that may hold a database. Its methods only read.
type directory struct {
	fs    vfs.FS
	path  string
	names []string
	nums  map[filename.Type][]uint64 // numbers of the database files of each type, ascending
}

func listDirectory(fsys vfs.FS, dir string) (*directory, error) {
	names, err := fsys.List(dir)
	if err != nil {
		return nil, err
	}
	d := &directory{fs: fsys, path: dir, names: names, nums: map[filename.Type][]uint64{}}
	for _, n := range names {
		if t, num, ok := filename.Parse(n); ok {
			d.nums[t] = append(d.nums[t], num)
		}
	}
	for _, nums := range d.nums {
		slices.Sort(nums)
	}
	return d, nil
}

// has reports whether the directory has a file of any of the given types.
func (d *directory) has(types ...filename.Type) bool {
	return slices.ContainsFunc(types, func(t filename.Type) bool { return len(d.nums[t]) > 0 })
}

// newest returns the highest number among the files of type t, or 0 if there is no such file.
func (d *directory) newest(t filename.Type) uint64 {
	if nums := d.nums[t]; len(nums) > 0 {
		return nums[len(nums)-1]
	}
	return 0
}

// holdsDatabase reports whether the directory holds a database of Cambium or RocksDB. If it returns
// false and no error, a database can be created there; files with unrelated names do not count.
//
// It returns ErrUnsupported if the directory belongs to another program, and ErrCorruption if it
// has the files of a database but no CURRENT.
func (d *directory) holdsDatabase() (bool, error) {
	if err := d.checkOwner(); err != nil {
		return false, err
	}
	if d.has(filename.Current) {
		return true, nil
	}
	if slices.Contains(d.names, backupFilesDir) {
		return false, errorf(ErrNotDatabase, "%s holds backups, not a database: create a database from one with kvctl db restore", d.path)
	}
	if isUnfinishedRestore(d.names) {
		return false, errorf(ErrNotDatabase, "%s holds an unfinished restore: run kvctl db restore again", d.path)
	}
	if slices.Contains(d.names, filename.ImportDir) {
		return false, errorf(ErrNotDatabase, "%s holds an unfinished import: run kvctl db import again", d.path)
	}
	lost := d.has(filename.Table, filename.Blob, filename.Log, filename.Options)
	if !lost && d.has(filename.Manifest) {
		// A crash during the creation of a database can leave a manifest, but one without data.
		err := d.readManifest(func(e *manifest.Edit) { lost = lost || len(e.Added) > 0 })
		if err != nil {
			return false, err
		}
	}
	if lost {
		return false, errorf(ErrCorruption,
			"corruption: %s has the files of a database but no CURRENT: rebuild it with kvctl db repair, or restore it from a backup", d.path)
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

func foreignOwner(owner corrupt.Owner, evidence string) error {
	advice := "use that program's own tools"
	if owner.Importable() {
		advice = "create a database from it with kvctl db import"
	}
	msg := fmt.Sprintf("the directory belongs to %s (%s): %s, or choose another directory", owner, evidence, advice)
	return dberr.Wrap(ErrUnsupported, owner, msg)
}

// checkOwner returns ErrUnsupported if the directory belongs to another storage engine, or is only
// one part of a RocksDB database or backup. It does not need CURRENT or an intact manifest.
func (d *directory) checkOwner() error {
	for _, n := range d.names {
		if _, _, ours := filename.Parse(n); ours {
			continue
		}
		for _, f := range foreignNames {
			if f.pattern.MatchString(n) {
				return foreignOwner(f.owner, "it has "+n)
			}
		}
		if owner := d.ownerOfEntry(n); owner != "" {
			return foreignOwner(owner, "it has "+n)
		}
	}
	if d.has(filename.Options) {
		return d.checkOptionsOwner()
	}
	switch {
	case d.has(filename.Identity, filename.WriteStats):
	case d.has(filename.Manifest):
		return d.checkNotLevelDB()
	case d.has(filename.Log) && !d.has(filename.Current, filename.Table, filename.Blob):
		return foreignOwner("another database as its wal_dir", "it has WAL files and nothing else of a database")
	}
	return nil
}

// ownerOfEntry looks inside the file or subdirectory name, and returns the program that it
// identifies, if any. An entry that cannot be read counts as unrelated.
func (d *directory) ownerOfEntry(name string) corrupt.Owner {
	p := path.Join(d.path, name)
	if owner, ok := map[string]corrupt.Owner{"blob_dir": "RocksDB's stacked BlobDB", "titandb": "Titan"}[name]; ok {
		if sub, err := listDirectory(d.fs, p); err == nil && sub.has(filename.Blob) {
			return owner
		}
	}
	if d.has(filename.Current) {
		return "" // the owners below write no CURRENT, so this directory is not theirs
	}
	if name == "private" && slices.Contains(d.names, "meta") {
		return corrupt.BackupEngine
	}
	if info, err := d.fs.Stat(p); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	f, err := d.fs.Open(p, vfs.Buffered)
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
func (d *directory) checkNotLevelDB() error {
	levelDB, ours := false, false
	err := d.readManifest(func(e *manifest.Edit) {
		levelDB = levelDB || e.Comparator != nil
		ours = ours || e.DBID != "" || len(e.Added) > 0 || e.MinLogToKeep != nil || e.MaxColumnFamily != nil
	})
	if err == nil && levelDB && !ours {
		return foreignOwner(corrupt.LevelDB, "it has LevelDB's manifest and no IDENTITY")
	}
	return err
}

// readManifest calls visit for the intact edits of the newest manifest. It returns only I/O errors,
// and leaves damage for recovery to report.
func (d *directory) readManifest(visit func(*manifest.Edit)) error {
	name := filename.Path(d.path, filename.Manifest, d.newest(filename.Manifest))
	err := manifest.Read(d.fs, name, func(e *manifest.Edit, _ int64) error {
		visit(e)
		return nil
	})
	if isDamage(err) || errors.Is(classify(err), ErrUnsupported) {
		return nil
	}
	return err
}

// checkOptionsOwner looks for other owners in all OPTIONS files. An older file counts too, because
// one visit by a tool that lacks the owner's settings adds a newer file and converts no data.
func (d *directory) checkOptionsOwner() error {
	for _, num := range d.nums[filename.Options] {
		o, err := d.readOptions(num)
		if errors.Is(err, fs.ErrNotExist) { // a running RocksDB has replaced it
			continue
		}
		if err != nil {
			return err
		}
		if owner, setting := o.Owner(); owner != "" {
			return foreignOwner(corrupt.Owner(owner), o.Name+" sets "+setting)
		}
	}
	return nil
}

// checkNotInBackup returns ErrUnsupported if dir is private/N of a BackupEngine directory. It looks
// like a database, but the backup records the checksum of each file.
func checkNotInBackup(fsys vfs.FS, dir string) error {
	parent, id := path.Split(absolute(dir))
	if root, ok := strings.CutSuffix(parent, "/private/"); ok {
		if _, err := fsys.Stat(path.Join(root, "meta", id)); err == nil {
			return foreignOwner(corrupt.BackupEngine, "it is part of backup "+id)
		}
	}
	return nil
}

// readOptions reads the OPTIONS file with the given number.
func (d *directory) readOptions(num uint64) (*optionsfile.File, error) {
	return optionsfile.Read(d.fs, d.path, filename.Base(filename.Options, num))
}
