package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

const defaultFamily = engine.DefaultFamily

// source is an open source database.
type source struct {
	families     []family
	nativeDir    string // if not empty, the source is this directory in RocksDB's format
	reportLosses func() // if not nil, adds warnings about the data that the last scan left out
	close        func() error
}

// family is a column family of a source.
type family struct {
	name string
	scan scanner
}

// scanner passes pairs to yield in key order, until yield returns false.
type scanner func(yield func(pair) bool) error

// pair is a key with its value. The slices are valid only until yield returns.
type pair struct {
	key, value []byte
	expires    time.Time // zero if the value does not expire
}

// opener opens the source of a job.
type opener func(*job) (*source, error)

var openers = map[corrupt.Owner]opener{
	corrupt.LevelDB:      openLevelDB,
	corrupt.Pebble:       openPebble,
	corrupt.Badger:       openBadger,
	corrupt.Bolt:         openBolt,
	corrupt.BackupEngine: openBackup,
}

// detect identifies the engine that wrote the source.
func (j *job) detect() (opener, error) {
	owner, err := j.owner()
	switch {
	case err != nil:
		return nil, err
	case j.Backup != 0 && owner != corrupt.BackupEngine:
		return nil, invalidf("a backup ID was given, but the source is not a BackupEngine directory")
	case owner == "":
		j.result.Source = "RocksDB or Cambium"
		return func(j *job) (*source, error) { return j.openNative(j.from) }, nil
	}
	j.result.Source = string(owner)
	return openers[owner], nil
}

// owner returns a key of openers, or "" if the engine can open the source.
func (j *job) owner() (owner corrupt.Owner, _ error) {
	if info, err := os.Stat(j.from); err != nil || !info.IsDir() {
		return corrupt.Bolt, err
	}
	db, err := engine.OpenReadOnly(j.from, j.engineOptions())
	switch {
	case err == nil:
		return "", db.Close()
	case errors.As(err, &owner) && owner.Importable():
		return owner, nil
	case errors.Is(err, engine.ErrNotDatabase) && !strings.Contains(err.Error(), "kvctl db "):
		return "", invalidf("found no database of LevelDB, Pebble, Badger, bbolt, RocksDB or Cambium, and no BackupEngine directory")
	}
	return "", err
}

// lockSource takes shared locks that conflict with those of a writer. Badger and bbolt lock the
// path itself, and the other engines lock the file LOCK in it. No file is created or written.
func lockSource(path string) (unlock func(), _ error) {
	self, err := lockShared(path)
	if err != nil {
		return nil, err
	}
	file, err := lockShared(filepath.Join(path, "LOCK"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
		self.Close()
		return nil, err
	}
	return func() {
		self.Close()
		file.Close()
	}, nil
}

// lockShared opens path and locks it with both flock and fcntl, which are independent on Linux. It
// ignores errors other than a conflict, because a file system without locks has no locking writer.
func lockShared(path string) (*os.File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	for _, err := range []error{
		unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB),
		unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}),
	} {
		if err == unix.EAGAIN || err == unix.EACCES {
			f.Close()
			return nil, errSourceLocked(path)
		}
	}
	return f, nil
}

func errSourceLocked(path string) error {
	return errorf(engine.ErrLocked, "a running process has the source open (%s is locked): stop that process first", path)
}

// link adds the file with the given path in the source to the view, under the base name name.
func (j *job) link(path, name string) error {
	abs, err := realPath(j.from)
	if err != nil {
		return err
	}
	return os.Symlink(filepath.Join(abs, path), filepath.Join(j.view, name))
}

// linkAll adds the files of the source for which want returns true to the view.
func (j *job) linkAll(want func(name string) bool) error {
	entries, err := os.ReadDir(j.from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !e.IsDir() && want(e.Name()) {
			if err := j.link(e.Name(), e.Name()); err != nil {
				return err
			}
		}
	}
	return nil
}

// sourceFiles returns the sorted names in the source directory that match pattern.
func (j *job) sourceFiles(pattern string) []string {
	names, _ := fs.Glob(os.DirFS(j.from), pattern) // fails only for a malformed pattern
	return names
}

// each calls visit for every pair of f, and updates the progress bar.
func (j *job) each(f family, visit func(pair) error) error {
	var visitErr error
	readErr := j.read(func() error {
		return f.scan(func(p pair) bool {
			if visitErr = j.ctx.Err(); visitErr == nil {
				visitErr = visit(p)
			}
			j.bar.Add(1)
			return visitErr == nil
		})
	})
	return cmp.Or(readErr, visitErr)
}

// read calls a function that reads the source. It turns a panic or an unclassified error into
// engine.ErrCorruption, because that is how the libraries react to damaged files.
func (j *job) read(do func() error) error {
	err := recovered(do)
	if err == nil {
		return nil
	}
	message := strings.ReplaceAll(err.Error(), j.view, filepath.Clean(j.from))
	message, _, _ = strings.Cut(message, "\n") // the libraries append debugging details
	var errno syscall.Errno
	classified := errors.As(err, &errno) && errno != syscall.ENOENT
	for _, kind := range []error{
		engine.ErrCorruption, engine.ErrUnsupported, engine.ErrInvalidArgument, engine.ErrLocked, context.Canceled, context.DeadlineExceeded,
	} {
		classified = classified || errors.Is(err, kind)
	}
	if classified {
		return errorf(err, "%s", message)
	}
	return damagedf("%s", strings.TrimPrefix(message, "corruption: "))
}

// recovered calls do, and returns a panic or a fault in a memory-mapped file as an error.
func recovered(do func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v", r)
		}
	}()
	return do()
}

// kindError matches kind without including the text of kind in its message.
type kindError struct {
	kind    error
	message string
}

func (e *kindError) Error() string { return e.message }
func (e *kindError) Unwrap() error { return e.kind }

func errorf(kind error, format string, args ...any) error {
	return &kindError{kind, fmt.Sprintf(format, args...)}
}

func damagedf(format string, args ...any) error {
	return errorf(engine.ErrCorruption, "corruption: "+format, args...)
}

func unsupportedf(format string, args ...any) error {
	return errorf(engine.ErrUnsupported, format, args...)
}

func invalidf(format string, args ...any) error {
	return errorf(engine.ErrInvalidArgument, format, args...)
}

const bytewiseComparator = "leveldb.BytewiseComparator"

func checkComparator(name string) error {
	if name != bytewiseComparator {
		return unsupportedf("the keys are ordered by the comparator %q, which only the source's own program has", name)
	}
	return nil
}

func (j *job) warnTornTail(file string, offset int64) {
	j.warnf("%s ends with an incomplete write at offset %d, which was ignored; this is expected only after a crash", file, offset)
}

func (j *job) warnMissingWAL() {
	j.result.MayBeIncomplete = true
	j.warnf("the live WAL file is missing, so any writes after the last flush were not imported")
}

// warnUnlistedTables warns about the tables in the source for whose numbers unlisted returns true.
func (j *job) warnUnlistedTables(unlisted func(num uint64) bool) {
	var count int64
	for _, name := range append(j.sourceFiles("*.sst"), j.sourceFiles("*.ldb")...) {
		if num, err := strconv.ParseUint(strings.TrimSuffix(name, filepath.Ext(name)), 10, 64); err == nil && unlisted(num) {
			count++
			j.result.MayBeIncomplete = true
		}
	}
	j.warnCount("tables that were ignored because the manifest does not list them; unless the source crashed, its manifest has lost records", count)
}

func errDamagedLog(file string, offset, next int64) error {
	return damagedf("%s at %#x: the record is damaged, but an intact record follows at %#x", file, offset, next)
}
