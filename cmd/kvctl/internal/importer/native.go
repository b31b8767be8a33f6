package importer

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// openNative opens a database of RocksDB or Cambium, after checking all of its files.
func (j *job) openNative(dir string) (*source, error) {
	report, err := engine.CheckWith(j.ctx, dir, j.engineOptions(), func(_ string, done, total int) {
		j.bar.Add(1)
		j.bar.At(int64(done), int64(total))
	})
	if err != nil {
		return nil, err
	}
	if len(report.Problems) > 0 {
		return nil, errors.Join(report.Problems...)
	}
	for _, tail := range report.DroppedTails {
		if err := tail.Err(); err != nil {
			return nil, err
		}
		if tail.File != filename.Base(filename.Backlog, 0) {
			j.warnTornTail(tail.File, tail.Offset)
			continue
		}
		j.result.MayBeIncomplete = true
		j.warnf("%s has writes that were not imported: %s", tail.File, tail.Reason)
	}
	if dir == j.from {
		if err := j.checkNativeManifest(); err != nil {
			return nil, err
		}
	}
	db, err := engine.OpenReadOnly(dir, j.engineOptions())
	if err != nil {
		return nil, err
	}
	src := &source{nativeDir: dir, close: db.Close}
	for _, name := range db.Families() {
		src.families = append(src.families, family{name, scanNative(db, name)})
	}
	return src, nil
}

// checkNativeManifest warns about the tables that RocksDB wrote after the last record of the
// manifest, and about a missing WAL. The engine itself notices these faults in its own files.
func (j *job) checkNativeManifest() error {
	fsys := engine.NewOSFS(nil)
	num, err := filename.ReadCurrent(fsys, j.from)
	if err != nil {
		return err
	}
	nextFile, ours := uint64(0), false
	// The check has reported any damage, and a torn tail is not an error.
	path := filename.Path(j.from, filename.Manifest, num)
	_ = manifest.Read(fsys, path, func(e *manifest.Edit, _ int64) error {
		if e.NextFileNum != nil {
			nextFile = *e.NextFileNum
		}
		ours = ours || e.LogExists
		return nil
	})
	j.warnUnlistedTables(func(num uint64) bool { return !ours && num >= nextFile })
	// RocksDB always leaves a WAL file, except in a checkpoint, which has no IDENTITY file yet.
	has := func(pattern string) bool { return len(j.sourceFiles(pattern)) > 0 }
	if has("IDENTITY") && !has("*.log") && !j.isMirrored(path) {
		j.warnMissingWAL()
	}
	return nil
}

// isMirrored reports whether the engine has written the manifest at path. RocksDB leaves the mirror
// of an earlier manifest behind.
func (j *job) isMirrored(path string) bool {
	mirror, mirrorErr := os.ReadFile(filename.Path(j.from, filename.Mirror, 0))
	original, err := os.ReadFile(path)
	return mirrorErr == nil && err == nil && len(mirror) > 0 && bytes.HasPrefix(original, mirror)
}

func scanNative(db *engine.DB, name string) scanner {
	return func(yield func(pair) bool) error {
		f, err := db.Family(name)
		if err != nil {
			return err
		}
		it := f.NewIterator(nil)
		defer it.Close()
		for ok := it.First(); ok && yield(pair{it.Key(), it.Value(), it.Expiry()}); ok = it.Next() {
		}
		return it.Err()
	}
}

// copyFiles copies the files of a source in RocksDB's format. It then opens the copy for writing,
// to find out whether the user will be able to.
func (j *job) copyFiles(src *source) error {
	entries, err := os.ReadDir(src.nativeDir)
	if err != nil {
		return err
	}
	j.startPhase("copy", "files", int64(len(entries)))
	for _, e := range entries {
		// Closing any descriptor of LOCK would release this process's fcntl lock.
		if name := e.Name(); isDatabaseFile(name) && name != "LOCK" {
			copyFile := j.copyFile
			if isOptionsFile(name) {
				copyFile = copyOptions
			}
			if err := copyFile(filepath.Join(src.nativeDir, name), filepath.Join(j.db, name)); err != nil {
				return err
			}
		}
		j.bar.Add(1)
	}
	db, err := engine.Open(j.db, j.engineOptions())
	if errors.Is(err, engine.ErrUnsupported) {
		j.warnf("the new database opens only for reading: %v", cmp.Or(errors.Unwrap(err), err))
		return nil
	} else if err != nil {
		return err
	}
	return db.Close()
}

// copyFile makes a durable copy of a file. Runs of zeros become holes, as they are in blob files.
func (j *job) copyFile(from, to string) (err error) {
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	size, err := j.readChunks(from, func(chunk []byte, offset int64) (err error) {
		if !allZero(chunk) {
			_, err = out.WriteAt(chunk, offset)
		}
		return err
	})
	if err != nil {
		return err
	}
	if err := out.Truncate(size); err != nil {
		return err
	}
	return out.Sync()
}

func isOptionsFile(name string) bool {
	t, _, ok := filename.Parse(name)
	return ok && t == filename.Options
}

var (
	walDirSetting   = regexp.MustCompile(`(?m)^[ \t]*wal_dir=.+\n`)
	optionsChecksum = regexp.MustCompile(`^` + regexp.QuoteMeta(filename.OptionsChecksumPrefix) + `.*\n`) // invalid after any edit
)

// copyOptions makes a durable copy of an OPTIONS file without its wal_dir. With that setting,
// RocksDB would open the new database with the WAL directory of the source, and write to it.
func copyOptions(from, to string) error {
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if walDirSetting.Match(text) {
		text = optionsChecksum.ReplaceAll(walDirSetting.ReplaceAll(text, nil), nil)
	}
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	_, err = out.Write(text)
	return errors.Join(err, out.Sync(), out.Close())
}

func allZero(b []byte) bool { return bytes.Count(b, []byte{0}) == len(b) }

// readChunks passes the contents of a file to visit, and returns its size.
func (j *job) readChunks(path string, visit func(chunk []byte, offset int64) error) (size int64, _ error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	for buf := make([]byte, 64<<10); ; {
		n, err := f.Read(buf)
		if err == io.EOF {
			return size, nil
		}
		if err := cmp.Or(err, j.ctx.Err(), visit(buf[:n], size)); err != nil {
			return 0, err
		}
		size += int64(n)
	}
}
