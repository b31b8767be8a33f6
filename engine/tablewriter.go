package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/sstable"
)

// TableWriter builds a table file outside of any database, for bulk loading with DB.Ingest or
// RocksDB's IngestExternalFile. Keys must be added in strictly ascending order, as defined by
// Options.Comparator.
//
//	w, err := engine.NewTableWriter("users.sst", nil)
//	if err != nil { ... }
//	defer w.Abort() // no effect after Close
//	for ... { w.Put(key, value) }
//	err = w.Close() // returns the first error of any call
//	err = db.Ingest("users.sst")
//
// After a method has failed, all later calls return the same error and no table is created. A
// TableWriter uses two 1 MiB buffers, and keeps the filter and the index in memory. It is not safe
// for concurrent use.
type TableWriter struct {
	fs      *vfs.Dir // opts.FS, bound to the directory of path
	path    string
	partial string // temporary name, which Close renames to path
	opts    Options
	order   *ikey.Order
	w       *sstable.Writer
	err     error // first error; ErrClosed after a clean Close or Abort

	panicked callbackFailure

	last    []byte // last key added
	started bool   // last is set
	// lastLo is the start of the last range deletion, or nil.
	lastLo []byte
}

// NewTableWriter starts a table that Close will store at path, replacing any existing file. Until
// then the data goes to path + ".partial". If that name is taken, by another writer or after a
// crash, the file is left alone and a number is appended to the name. The caller must call Close or
// Abort.
//
// The table goes to the directory that path refers to now, even if that is later renamed or the
// process changes its working directory.
//
// opts may be nil. Only its fields FS, Compression, Comparator, PrefixExtractor, MaxKeyBytes and
// MaxValueBytes affect the table. The Comparator must be that of the family that will ingest it.
func NewTableWriter(path string, opts *Options) (*TableWriter, error) {
	o, err := opts.withDefaults()
	if err != nil {
		return nil, fmt.Errorf("write table %s: %w", path, err)
	}
	w := &TableWriter{path: path, opts: o}
	w.order = o.Comparator.order(nil, &w.panicked)
	if w.fs, err = vfs.Bind(o.FS, vfs.ParentDir(path)); err != nil {
		return nil, fmt.Errorf("write table %s: %w", path, err)
	}
	f, err := w.createPartial()
	if err != nil {
		w.fs.Close()
		return nil, fmt.Errorf("write table %s: %w", path, err)
	}
	// Ingested tables usually end up in the last level.
	settings := &familySettings{compression: o.Compression, prefix: o.PrefixExtractor.prefix()}
	table := o.tableOptions(settings, manifest.NumLevels-1, manifest.NumLevels-1)
	table.External, table.Order = true, w.order
	w.w = sstable.NewWriter(vfs.NewSequentialWriter(f, vfs.WriterOptions{}), table)
	return w, nil
}

// maxPartialFiles limits the temporary names that createPartial tries.
const maxPartialFiles = 1000

// createPartial creates the temporary file under the first name that is free.
func (w *TableWriter) createPartial() (vfs.File, error) {
	w.partial = w.path + ".partial"
	for n := 2; ; n++ {
		f, err := w.fs.Create(w.partial, vfs.Direct)
		if !errors.Is(err, fs.ErrExist) || n > maxPartialFiles {
			return f, err
		}
		w.partial = fmt.Sprintf("%s.partial%d", w.path, n)
	}
}

// Put adds key with the given value. It returns ErrInvalidArgument unless key is greater than the
// previous key passed to Put or Delete. It does not retain key or value.
func (w *TableWriter) Put(key, value []byte) error { return w.add("put", ikey.KindSet, key, value) }

// Delete adds a tombstone for key. It returns ErrInvalidArgument unless key is greater than the
// previous key passed to Put or Delete.
func (w *TableWriter) Delete(key []byte) error { return w.add("delete", ikey.KindDelete, key, nil) }

// DeleteRange adds a range tombstone for [lo, hi). It deletes the keys that the database has in
// that range when the table is ingested, but not the keys that this table puts there. Ranges must
// be added in ascending order of lo, independently of the order of Put and Delete.
//
// The bounds are as for DB.DeleteRange, except that hi must not be nil: a table cannot express a
// range without an end. With a Comparator, lo must not be nil either.
func (w *TableWriter) DeleteRange(lo, hi []byte) error {
	if w.err != nil {
		return w.err
	}
	err := w.opts.checkKey("delete range", lo)
	if err == nil {
		err = w.opts.checkKey("delete range", hi)
	}
	if err == nil && hi == nil {
		err = errorf(ErrInvalidArgument, "delete range from %s: a range in a table needs an end key: pass one, or use DB.DeleteRange", quoteKey(lo))
	}
	if err == nil && lo == nil && w.order != ikey.Bytewise {
		err = errorf(ErrInvalidArgument, "delete range up to %s: a range in a table with a comparator needs a start key: pass one, or use DB.DeleteRange",
			quoteKey(hi))
	}
	if err == nil {
		var empty bool
		if empty, err = checkRange(w.order, "delete range", lo, hi); empty {
			return nil
		}
	}
	if err == nil && w.lastLo != nil && w.order.Compare(lo, w.lastLo) < 0 {
		err = errorf(ErrInvalidArgument, "delete range [%s, %s): the start key is less than the previous start key %s: add ranges in ascending order",
			quoteKey(lo), quoteKey(hi), quoteKey(w.lastLo))
	}
	if err == nil {
		w.lastLo = append(nonNil(w.lastLo)[:0], lo...)
		err = w.w.AddRangeDelete(lo, hi, 0)
	}
	return w.setErr(err)
}

func (w *TableWriter) add(op string, kind ikey.Kind, key, value []byte) error {
	if w.err != nil {
		return w.err
	}
	err := w.opts.checkKey(op, key)
	if err == nil {
		err = w.opts.checkValue(op, key, value)
	}
	if err == nil {
		err = checkComparable(w.order, key)
	}
	if err == nil && w.started && w.order.Compare(key, w.last) <= 0 {
		err = errorf(ErrInvalidArgument, "%s %s: the key is not greater than the previous key %s: add keys in strictly ascending order",
			op, quoteKey(key), quoteKey(w.last))
	}
	if err == nil {
		w.last, w.started = append(w.last[:0], key...), true
		err = w.w.Add(ikey.Make(key, 0, kind), value)
	}
	return w.setErr(err)
}

// setErr records err, if it is not nil, and returns the writer's error.
func (w *TableWriter) setErr(err error) error {
	if err = cmp.Or(w.panicked.err(), err); err != nil {
		w.err = fmt.Errorf("write table %s: %w", w.path, err)
	}
	return w.err
}

// Close finishes the table, syncs it, renames it to its path and syncs the directory. It returns
// the writer's first error, or ErrInvalidArgument if nothing was added. On error an existing file
// at the path is left unchanged, unless only the final directory sync failed.
func (w *TableWriter) Close() error {
	if w.err == nil && w.w.Entries() == 0 {
		w.setErr(errorf(ErrInvalidArgument, "the table is empty: add an entry, or call Abort instead of Close"))
	}
	if w.err == nil {
		w.setErr(w.publish())
	}
	if err := w.err; err != nil {
		w.Abort()
		return err
	}
	w.finish()
	return nil
}

func (w *TableWriter) publish() error {
	_, err := w.w.Finish()
	if err = cmp.Or(w.panicked.err(), err); err != nil {
		return err
	}
	if err := w.fs.Rename(w.partial, w.path); err != nil {
		return err
	}
	return w.fs.SyncDir(vfs.ParentDir(w.path))
}

// Abort discards the table and removes its temporary file. It does nothing after Close.
func (w *TableWriter) Abort() {
	if w.w == nil {
		return
	}
	_ = w.w.Abort()            // the file is removed anyway
	_ = w.fs.Remove(w.partial) // it may be gone already after an error
	w.finish()
}

// finish makes all later calls fail.
func (w *TableWriter) finish() {
	w.w = nil
	w.fs.Close()
	if w.err == nil {
		w.err = errorf(ErrClosed, "write table %s: the writer has already been closed or aborted", w.path)
	}
}
