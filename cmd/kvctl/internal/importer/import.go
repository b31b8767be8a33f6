// Package importer creates a Cambium database from the files of another storage engine.
//
//	result, err := importer.Import(ctx, "old-leveldb", "data", importer.Options{})
//
// An import has four steps:
//
//  1. It identifies the source and takes shared locks on it, which keep its writers out.
//  2. It builds a view of the source: a directory of symbolic links to the source's files, with
//     private copies of the logs that need recovery. The source's own library opens the view
//     read-only, so any lock file that the library creates is not in the source.
//  3. It writes every pair to a new database. A database in RocksDB's format is copied file by file
//     instead, which keeps its settings and merge operands.
//  4. It reopens the new database and compares it with a second scan of the source.
//
// The view and the new database are in a work directory inside the target. The files move into the
// target only after step 4, and CURRENT moves last. The engine refuses a directory that has the
// work directory and no CURRENT.
//
// Imports into different targets may run concurrently.
package importer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/cmd/internal/importspec"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// Options configures Import.
type Options = importspec.Options

// Result describes a completed import.
type Result = importspec.Result

// job is the state of one import.
type job struct {
	Options
	ctx    context.Context
	from   string // the source
	view   string // the directory for the view of the source
	db     string // the directory in which the new database is built
	now    fixedClock
	bar    *cli.Progress
	copied int64 // pairs written by copyPairs
	result Result
}

// fixedClock keeps values from expiring between the copy and the verification.
type fixedClock struct{ time.Time }

func (c fixedClock) Now() time.Time { return c.Time }

// Import creates a database in the directory to, which must be empty or not exist, with the
// contents of from. It never modifies from. If it fails or crashes, to holds either the whole
// database or none, and the next Import removes the leftovers.
//
// Import returns engine.ErrLocked if the source is open for writing, engine.ErrCorruption if it is
// damaged, engine.ErrUnsupported if it cannot be read correctly, and engine.ErrInvalidArgument if a
// path is not suitable.
func Import(ctx context.Context, from, to string, opts Options) (*Result, error) {
	j := &job{Options: opts, ctx: ctx, from: from, now: fixedClock{time.Now()}}
	defer func() { j.bar.Finish() }()
	if err := j.run(to); err != nil {
		return nil, fmt.Errorf("import %s: %w", from, err)
	}
	return &j.result, nil
}

func (j *job) run(to string) error {
	unlock, err := lockSource(j.from)
	if err != nil {
		return err
	}
	defer unlock()
	open, err := j.detect()
	if err != nil {
		return err
	}
	t, err := claimTarget(to, j.from)
	if err != nil {
		return err
	}
	defer t.release()
	j.view, j.db = t.viewDir(), t.dbDir()
	if err := j.build(open); err != nil {
		return err
	}
	if err := j.ctx.Err(); err != nil {
		return err
	}
	return t.publish()
}

// build creates and verifies the database in j.db.
func (j *job) build(open opener) error {
	var src *source
	j.startPhase("check", "files", 0)
	if err := j.read(func() (err error) {
		src, err = open(j)
		return err
	}); err != nil {
		return err
	}
	// The source is read-only, so an error from closing it has no consequences.
	defer j.read(src.close)
	copyAll := j.copyPairs
	if src.nativeDir != "" {
		copyAll = j.copyFiles
	}
	if err := copyAll(src); err != nil {
		return err
	}
	if err := j.verify(src); err != nil {
		return err
	}
	if src.reportLosses != nil {
		src.reportLosses()
	}
	j.reportLimits()
	return nil
}

func (j *job) startPhase(phase, unit string, total int64) {
	j.bar.Finish()
	if j.StartPhase != nil {
		j.bar = j.StartPhase(phase, unit, total)
	}
}

func (j *job) warnf(format string, args ...any) {
	j.result.Warnings = append(j.result.Warnings, fmt.Sprintf(format, args...))
}

// warnCount adds a warning that ends with the count n, unless n is 0.
func (j *job) warnCount(text string, n int64) {
	if n > 0 {
		j.warnf("%s: %s", text, cli.Count(n))
	}
}

func (j *job) reportLimits() {
	if n := j.result.MaxKeyBytes; n > engine.DefaultMaxKeyBytes {
		j.warnf("the longest key exceeds the default limit; to write or delete such keys, set Options.MaxKeyBytes to at least %d", n)
	}
	if n := j.result.MaxValueBytes; n > engine.DefaultMaxValueBytes {
		j.warnf("the largest value exceeds the default limit; to write such values, set Options.MaxValueBytes to at least %d", n)
	}
}

func (j *job) engineOptions() *engine.Options {
	return &engine.Options{
		Sync: engine.SyncNone, MaxStall: time.Hour, Clock: j.now, Logger: j.Logger, AcceptForeignMerges: j.AcceptForeignMerges,
		MaxKeyBytes: engine.LimitKeyBytes, MaxValueBytes: engine.LimitValueBytes,
	}
}

// batchBytes is the size at which copyFamily commits a batch.
const batchBytes = 1 << 20

// copyPairs writes the pairs of src to a new database, and closes it.
func (j *job) copyPairs(src *source) (err error) {
	j.startPhase("copy", "pairs", 0)
	db, err := engine.Open(j.db, j.engineOptions())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	for _, f := range src.families {
		if err := j.copyFamily(db, f); err != nil {
			return err
		}
	}
	return db.Flush()
}

func (j *job) copyFamily(db *engine.DB, f family) error {
	dst, err := db.Family(defaultFamily)
	if f.name != defaultFamily {
		dst, err = db.CreateFamily(f.name, nil)
	}
	if err != nil {
		return err
	}
	b := db.NewBatch()
	err = j.each(f, func(p pair) error {
		if len(p.key) > engine.LimitKeyBytes || len(p.value) > engine.LimitValueBytes {
			return unsupportedf("key %.64q has %d bytes and a value of %d bytes, but the limits are %d and %d",
				p.key, len(p.key), len(p.value), engine.LimitKeyBytes, engine.LimitValueBytes)
		}
		j.copied++
		b.In(dst).PutExpiring(p.key, p.value, p.expires)
		if b.Size() < batchBytes {
			return nil
		}
		defer b.Reset()
		return db.Apply(b, nil)
	})
	if err != nil {
		return err
	}
	return db.Apply(b, nil)
}

// verify reopens the new database, compares it with src, and fills in the counts of the result.
func (j *job) verify(src *source) error {
	j.startPhase("verify", "pairs", j.copied)
	db, err := engine.OpenReadOnly(j.db, j.engineOptions())
	if err != nil {
		return err
	}
	defer db.Close()
	for _, f := range src.families {
		if err := j.verifyFamily(db, f); err != nil {
			return fmt.Errorf("verify column family %q: %w", f.name, err)
		}
		j.result.Families = append(j.result.Families, f.name)
	}
	return nil
}

func (j *job) verifyFamily(db *engine.DB, f family) error {
	dst, err := db.Family(f.name)
	if err != nil {
		return err
	}
	it := dst.NewIterator(nil)
	defer it.Close()
	it.First()
	err = j.each(f, func(p pair) error {
		same := it.Valid() && bytes.Equal(it.Key(), p.key) && bytes.Equal(it.Value(), p.value) && it.Expiry().Equal(p.expires)
		if err := it.Err(); err != nil {
			return err
		}
		if !same {
			return damagedf("the new database differs from the source at key %.64q", p.key)
		}
		j.count(p)
		it.Next()
		return nil
	})
	if err != nil {
		return err
	}
	if it.Valid() {
		return damagedf("the new database has key %.64q, which is not in the source", it.Key())
	}
	return it.Err()
}

func (j *job) count(p pair) {
	r := &j.result
	r.Pairs++
	r.Bytes += int64(len(p.key) + len(p.value))
	r.MaxKeyBytes, r.MaxValueBytes = max(r.MaxKeyBytes, len(p.key)), max(r.MaxValueBytes, len(p.value))
	if !p.expires.IsZero() {
		r.Expiring++
	}
}
