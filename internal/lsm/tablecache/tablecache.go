// Package tablecache keeps the readers of a database's tables and blob files open. A Cache is safe
// for concurrent use. The caller sets its exported fields before the first call, and never
// afterwards.
package tablecache

import (
	"cmp"
	"container/list"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filecache"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/memory"
	"github.com/cambiumdb/cambium/internal/lsm/optionsfile"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// Cache opens tables and blob files on demand. A caller must hold a reference to a version
// that contains the file. Two resources are bounded separately:
//
//   - File descriptors, for tables and blob files together, by Options.MaxOpenFiles. A reader needs
//     one only while it reads from the disk, so this bound is strict. See package filecache.
//   - Table readers, by the memory that they charge to the pool. Each also pins an index and a
//     filter in the block cache if they fit in PinLimit. They are evicted by the CLOCK algorithm,
//     so that a hit takes no lock. An evicted reader stays alive until its last user releases it. A
//     blob reader is only a few words, and is never evicted.
type Cache struct {
	Files    *filecache.Cache
	FS       vfs.FS // Files, bound to Dir
	Dir      string
	Blocks   *cache.Cache
	Counters sstable.Counters
	WarmUp   sstable.WarmUpLimiter
	Limit    int64 // of the pool's memory.Readers
	PinLimit int64
	ReadOnly bool
	// Superseded returns an error if a missing file may not be corruption; see ErrSuperseded.
	Superseded func() error

	Pool *memory.Member // is charged for each open reader

	tables sync.Map // file number -> *slot[table]
	blobs  sync.Map // file number -> *slot[blob.Reader]
	infos  sync.Map // file number -> fs.FileInfo when it was first opened; only if ReadOnly

	mu    sync.Mutex // guards clock; acquired after slot.mu
	clock list.List  // the *table of each slot that has one, next eviction candidate first
}

// Table is a reference-counted sstable reader.
type Table struct {
	*sstable.Reader
	indexRangeDels func() *rangedel.Set // nil if the table has none
	HidingSeq      uint64               // see compaction.HidingSeq
	tombstoneBytes int64
	Release        func() // drops one reference

	refs    atomic.Int32 // never rises again once it reaches 0; the cache holds one
	used    atomic.Bool  // acquired since the clock last passed it
	slot    *slot[Table]
	element *list.Element // position in Cache.clock
}

// TruncatedRangeDels returns the range tombstones, truncated to the table's bounds. The result
// stays valid after release. The first call builds it, because a compaction has its own index.
func (t *Table) TruncatedRangeDels() *rangedel.Set {
	if t.indexRangeDels == nil {
		return nil
	}
	return t.indexRangeDels()
}

// slot holds the reader of one file, if it is open.
type slot[T any] struct {
	ready   atomic.Pointer[T]
	mu      sync.Mutex // held while opening; guards damaged
	damaged error      // the corruption that prevents opening the file, or nil
}

func slotOf[T any](m *sync.Map, num uint64) *slot[T] {
	v, ok := m.Load(num)
	if !ok {
		v, _ = m.LoadOrStore(num, new(slot[T]))
	}
	return v.(*slot[T])
}

// open returns the result of fn. If fn reports corruption twice in a row, open returns that error
// from then on. The caller must hold s.mu.
func (s *slot[T]) open(fn func() (*T, error)) (*T, error) {
	if s.damaged != nil {
		return nil, s.damaged
	}
	r, err := fn()
	if errors.Is(err, dberr.ErrCorruption) {
		if r, err = fn(); errors.Is(err, dberr.ErrCorruption) {
			s.damaged = err
		}
	}
	return r, err
}

// Acquire returns the reader for t, opening it if needed. The caller must release it.
func (ts *Cache) Acquire(t *manifest.Table) (*Table, error) {
	s := slotOf[Table](&ts.tables, t.Num)
	if r := s.ready.Load(); r != nil && r.tryRef() {
		return r, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.ready.Load(); r != nil && r.tryRef() {
		return r, nil
	}
	r, err := s.open(func() (*Table, error) {
		r, err := ts.openTable(t)
		return r, dberr.Classify(err)
	})
	if err != nil {
		return nil, fmt.Errorf("open table %s: %w", filename.Base(filename.Table, t.Num), err)
	}
	r.slot = s
	r.refs.Store(2)
	r.Release = func() {
		if r.refs.Add(-1) == 0 {
			ts.Pool.Charge(memory.Readers, -r.HeapBytes())
			ts.Pool.Charge(memory.Tombstones, -r.tombstoneBytes)
			r.Close()
		}
	}
	ts.Pool.Charge(memory.Readers, r.HeapBytes())
	ts.Pool.Charge(memory.Tombstones, r.tombstoneBytes)
	for _, evicted := range ts.insert(r) {
		evicted.Release()
	}
	return r, nil
}

// Preload opens the tables that edits add, while the cache has room for their readers. The first
// read of a table would otherwise load its whole index and filter. Errors are left to that read.
func (ts *Cache) Preload(edits []*manifest.Edit) {
	for _, edit := range edits {
		for _, added := range edit.Added {
			if ts.Pool.Excess(memory.Readers, ts.Limit/8*7) >= 0 {
				return
			}
			if r, err := ts.Acquire(added.Table); err == nil {
				r.Release()
			}
		}
	}
}

func (r *Table) tryRef() bool {
	for n := r.refs.Load(); n > 0; n = r.refs.Load() {
		if r.refs.CompareAndSwap(n, n+1) {
			if !r.used.Load() {
				r.used.Store(true)
			}
			return true
		}
	}
	return false
}

// insert publishes r. It evicts other readers if they or their range tombstones take too much
// memory. The caller must release those. The limits are separate, so that a table with very many
// tombstones and the ordinary tables do not keep evicting each other.
func (ts *Cache) insert(r *Table) (evicted []*Table) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	excessReaders := ts.Pool.Excess(memory.Readers, ts.Limit)
	excessTombstones := ts.Pool.Excess(memory.Tombstones, ts.Pool.ReaderLimit())
	evict := func(e *list.Element) {
		t := ts.clock.Remove(e).(*Table)
		t.slot.ready.Store(nil)
		evicted = append(evicted, t)
		excessReaders -= t.HeapBytes()
		excessTombstones -= t.tombstoneBytes
	}
	for excessReaders > 0 && ts.clock.Len() > 0 {
		for n := ts.clock.Len(); n > 0 && ts.clock.Front().Value.(*Table).used.Swap(false); n-- {
			ts.clock.MoveToBack(ts.clock.Front())
		}
		evict(ts.clock.Front())
	}
	for e := ts.clock.Front(); e != nil && excessTombstones > 0 && r.tombstoneBytes > 0; {
		next := e.Next()
		if e.Value.(*Table).tombstoneBytes > 0 {
			evict(e)
		}
		e = next
	}
	r.element = ts.clock.PushBack(r)
	r.slot.ready.Store(r)
	return evicted
}

// NewIterator returns an iterator over t that keeps the reader alive until it is closed.
func (ts *Cache) NewIterator(t *manifest.Table, o sstable.IterOptions) (iterator.Iterator, error) {
	r, err := ts.Acquire(t)
	if err != nil {
		return nil, err
	}
	o.OnClose = r.Release
	return r.NewIterator(o), nil
}

func (ts *Cache) openTable(t *manifest.Table) (*Table, error) {
	f, err := ts.openFile(filename.Table, t.Num)
	if err != nil {
		return nil, err
	}
	r, err := sstable.Open(f, sstable.ReaderOptions{
		Cache:      ts.Blocks,
		FileNum:    t.Num,
		PinLimit:   ts.PinLimit,
		WarmUp:     &ts.WarmUp,
		LargestSeq: t.LargestSeq,
		Counters:   &ts.Counters,
		Orders:     []*ikey.Order{t.Order},
	})
	if err != nil {
		return nil, err
	}
	p := r.Properties()
	if err := cmp.Or(CheckSupported(r, t.Order), checkTruncatable(r, t)); err != nil {
		r.Close()
		return nil, err
	}
	out := &Table{Reader: r}
	if p.NumRangeDeletions > 0 {
		tombstones := r.RangeDels()
		out.indexRangeDels = sync.OnceValue(func() *rangedel.Set {
			return rangedel.NewSet(t.Order, tombstones.TruncateToBounds(t.Order, t.Smallest, t.Largest))
		})
		out.HidingSeq = compaction.HidingSeq(p)
		out.tombstoneBytes = tombstones.SetBytes() * 3 / 2 // allows for the reader's list
	}
	return out, nil
}

// Blob returns the reader for blob file num of a column family, opening it if needed.
func (ts *Cache) Blob(family uint32, num uint64) (*blob.Reader, error) {
	s := slotOf[blob.Reader](&ts.blobs, num)
	if r := s.ready.Load(); r != nil {
		return r, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.ready.Load(); r != nil {
		return r, nil
	}
	r, err := s.open(func() (*blob.Reader, error) {
		f, err := ts.openFile(filename.Blob, num)
		if err != nil {
			return nil, dberr.Classify(err)
		}
		r, err := blob.Open(f, blob.ReaderOptions{Cache: ts.Blocks, FileNum: num, Family: family, Counters: &ts.Counters.Counters})
		return r, dberr.Classify(err)
	})
	if err != nil {
		return nil, fmt.Errorf("open blob file %s: %w", filename.Base(filename.Blob, num), err)
	}
	s.ready.Store(r)
	return r, nil
}

// CheckBlobHeader reports corruption if the compression type of fresh, a new reader of blob file
// num, differs from that of the cached reader. It returns nil if no reader is cached. The header
// has no checksum, and references are checked only against the cached reader.
func (ts *Cache) CheckBlobHeader(num uint64, fresh *blob.Reader) error {
	s, ok := ts.blobs.Load(num)
	if !ok {
		return nil
	}
	if r := s.(*slot[blob.Reader]).ready.Load(); r != nil && r.Compression() != fresh.Compression() {
		name := filename.Base(filename.Blob, num)
		return corrupt.Errorf(name, 0, "%w: the header has changed from %v to %v", blob.ErrWrongCompression, r.Compression(), fresh.Compression())
	}
	return nil
}

// ErrSuperseded means that a file is gone because a writer has changed the database since this DB
// was opened read-only or closed.
var ErrSuperseded = errors.New("a writer has deleted or changed the file: reopen the database")

// openFile opens a table or a blob file through the file cache.
func (ts *Cache) openFile(kind filename.Type, num uint64) (vfs.File, error) {
	return ts.Files.Add(func() (vfs.File, error) { return ts.OpenDescriptor(ts.FS, kind, num) })
}

// OpenDescriptor opens a table or a blob file in fsys. It returns ErrSuperseded or a corrupt.Error
// if the file is gone.
func (ts *Cache) OpenDescriptor(fsys vfs.FS, kind filename.Type, num uint64) (vfs.File, error) {
	path := filename.Path(ts.Dir, kind, num)
	f, err := fsys.Open(path, vfs.Direct)
	if err == nil && ts.ReadOnly {
		if err = ts.checkSameFile(kind, num); err != nil {
			_ = f.Close() // report the original error instead
		}
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := ts.Superseded(); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		return nil, corrupt.Errorf(filename.Base(kind, num), -1, "file is missing: %w", err)
	case err != nil:
		return nil, err
	}
	return SectorFile{File: f, Base: filename.Base(kind, num)}, nil
}

// checkSameFile returns ErrSuperseded if a file is not the one that was first opened under its
// name. A writer never reuses a number, but a read-only DB holds no lock, so the whole database may
// have been replaced. Hole punching changes the modification time of a blob file.
func (ts *Cache) checkSameFile(kind filename.Type, num uint64) error {
	path := filename.Path(ts.Dir, kind, num)
	now, err := ts.FS.Stat(path)
	if err != nil {
		return err
	}
	v, _ := ts.infos.LoadOrStore(num, now)
	was := v.(fs.FileInfo)
	if was.Size() == now.Size() && (was.ModTime().Equal(now.ModTime()) || (kind == filename.Blob && vfs.SameFile(was, now))) {
		return nil
	}
	return fmt.Errorf("%s: %w", path, ErrSuperseded)
}

// Drop closes a file that no version refers to and evicts its blocks from the cache.
func (ts *Cache) Drop(num uint64) {
	if v, ok := ts.tables.LoadAndDelete(num); ok {
		ts.mu.Lock()
		r := v.(*slot[Table]).ready.Swap(nil)
		if r != nil {
			ts.clock.Remove(r.element)
		}
		ts.mu.Unlock()
		if r != nil {
			r.Release()
		}
	}
	if v, ok := ts.blobs.LoadAndDelete(num); ok {
		if r := v.(*slot[blob.Reader]).ready.Load(); r != nil {
			r.Close()
		}
	}
	ts.Blocks.EvictFile(num)
}

// Close closes all files. There must be no readers left.
func (ts *Cache) Close() {
	for num := range ts.tables.Range {
		ts.Drop(num.(uint64))
	}
	for num := range ts.blobs.Range {
		ts.Drop(num.(uint64))
	}
	ts.Files.Leave()
}

// CheckSupported returns ErrUnsupported if a table's properties show a feature that this engine
// cannot read correctly, or another order than the given one.
func CheckSupported(r *sstable.Reader, order *ikey.Order) error {
	if r.Order().Name() != order.Name() {
		return dberr.Errorf(dberr.ErrUnsupported, "table uses comparator %q, but the column family uses %q", r.Order().Name(), order.Name())
	}
	return CheckNotDBWithTTL(r.Properties())
}

// CheckNotDBWithTTL returns ErrUnsupported for a table of RocksDB's DBWithTTL.
func CheckNotDBWithTTL(p sstable.Properties) error {
	if optionsfile.NamesDBWithTTL(p.MergeOperator) {
		return dberr.Errorf(dberr.ErrUnsupported, "table was written by RocksDB's DBWithTTL, which appends a timestamp to each value")
	}
	return nil
}

// checkTruncatable returns ErrUnsupported if a range tombstone would have to be cut off just after
// the table's largest key, in an order that has no such key. Only old RocksDB releases write that.
func checkTruncatable(r *sstable.Reader, t *manifest.Table) error {
	crosses := func(d rangedel.Tombstone) bool { return t.Order.Compare(d.End, t.Largest.User) > 0 }
	if t.Order.End(t.Largest) == nil && slices.ContainsFunc(r.RangeDels(), crosses) {
		return dberr.Errorf(dberr.ErrUnsupported,
			"table has a range tombstone beyond its bounds, under comparator %q: compact it with a newer RocksDB", t.Order.Name())
	}
	return nil
}

// FillStats loads the statistics of the tables that edit adds, unless they are already known. edit
// may be nil. No other goroutine may be using those tables yet.
func (ts *Cache) FillStats(edit *manifest.Edit) error {
	if edit == nil {
		return nil
	}
	for _, a := range edit.Added {
		if a.Table.Stats.Known {
			continue
		}
		r, err := ts.Acquire(a.Table)
		if err != nil {
			return err
		}
		a.Table.Stats = Stats(a.Table, r.Reader)
		r.Release()
	}
	return nil
}

// Stats returns the statistics of t from the properties in its reader.
func Stats(t *manifest.Table, r *sstable.Reader) manifest.TableStats {
	p := r.Properties()
	refs, known := compaction.BlobRefs(p, t.OldestBlob)
	return manifest.TableStats{
		Entries: p.NumEntries, Deletes: p.NumDeletions - min(p.NumDeletions, p.NumRangeDeletions), RangeDeletes: p.NumRangeDeletions,
		Hidden: p.Hidden, Expiring: p.ExpiryCount, MinExpiry: p.ExpiryMin, MaxExpiry: p.ExpiryMax,
		MetadataBytes: p.IndexSize + p.FilterSize, BlobRefs: refs, BlobRefsKnown: known, Compacted: compaction.IsCompacted(p), Known: true,
	}
}

// RangeDels returns the range tombstones of t, truncated to its bounds.
func (ts *Cache) RangeDels(t *manifest.Table) (*rangedel.Set, error) {
	r, err := ts.Acquire(t)
	if err != nil {
		return nil, err
	}
	defer r.Release()
	return r.TruncatedRangeDels(), nil
}
