package engine

import (
	"cmp"
	"container/list"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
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

// tableCache opens tables and blob files on demand. A caller must hold a reference to a version
// that contains the file. Two resources are bounded separately:
//
//   - File descriptors, for tables and blob files together, by Options.MaxOpenFiles. A reader needs
//     one only while it reads from the disk, so this bound is strict. See package filecache.
//   - Table readers, by the memory that they charge to the pool. Each also pins an index and a
//     filter in the block cache if they fit in pinLimit. They are evicted by the CLOCK algorithm,
//     so that a hit takes no lock. An evicted reader stays alive until its last user releases it. A
//     blob reader is only a few words, and is never evicted.
type tableCache struct {
	files    *filecache.Cache
	fs       vfs.FS // files, bound to dir
	dir      string
	cache    *cache.Cache
	counters sstable.Counters
	warmUp   sstable.WarmUpLimiter
	limit    int64 // of the pool's memory.Readers
	pinLimit int64
	readOnly bool
	// superseded returns an error if a missing file may not be corruption; see DB.superseded.
	superseded func() error

	pool *memory.Member // is charged for each open reader

	tables sync.Map // file number -> *slot[table]
	blobs  sync.Map // file number -> *slot[blob.Reader]
	infos  sync.Map // file number -> fs.FileInfo when it was first opened; only if readOnly

	mu    sync.Mutex // guards clock; acquired after slot.mu
	clock list.List  // the *table of each slot that has one, next eviction candidate first
}

// table is a reference-counted sstable reader.
type table struct {
	*sstable.Reader
	indexRangeDels func() *rangedel.Set // nil if the table has none
	hidingSeq      uint64               // see compaction.HidingSeq
	tombstoneBytes int64
	release        func() // drops one reference

	refs    atomic.Int32 // never rises again once it reaches 0; the cache holds one
	used    atomic.Bool  // acquired since the clock last passed it
	slot    *slot[table]
	element *list.Element // position in tableCache.clock
}

// rangeDels returns the range tombstones, truncated to the table's bounds. The result stays valid
// after release. The first call builds it, because a compaction has its own index.
func (t *table) rangeDels() *rangedel.Set {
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
	if errors.Is(err, ErrCorruption) {
		if r, err = fn(); errors.Is(err, ErrCorruption) {
			s.damaged = err
		}
	}
	return r, err
}

// sharedFiles holds the file caches of the databases with the default FS and MaxOpenFiles. It is
// global because the limit on descriptors applies to the whole process.
var sharedFiles filecache.Group

// sharedFilesLimit leaves most descriptors to the application.
func sharedFilesLimit() int {
	if limit := sysinfo.OpenFileLimit(); limit > 0 {
		return max(1, limit/4)
	}
	return math.MaxInt
}

// acquire returns the reader for t, opening it if needed. The caller must release it.
func (ts *tableCache) acquire(t *manifest.Table) (*table, error) {
	s := slotOf[table](&ts.tables, t.Num)
	if r := s.ready.Load(); r != nil && r.tryRef() {
		return r, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.ready.Load(); r != nil && r.tryRef() {
		return r, nil
	}
	r, err := s.open(func() (*table, error) {
		r, err := ts.openTable(t)
		return r, classify(err)
	})
	if err != nil {
		return nil, fmt.Errorf("open table %s: %w", filename.Base(filename.Table, t.Num), err)
	}
	r.slot = s
	r.refs.Store(2)
	r.release = func() {
		if r.refs.Add(-1) == 0 {
			ts.pool.Charge(memory.Readers, -r.HeapBytes())
			ts.pool.Charge(memory.Tombstones, -r.tombstoneBytes)
			r.Close()
		}
	}
	ts.pool.Charge(memory.Readers, r.HeapBytes())
	ts.pool.Charge(memory.Tombstones, r.tombstoneBytes)
	for _, evicted := range ts.insert(r) {
		evicted.release()
	}
	return r, nil
}

// preload opens the tables that edits add, while the cache has room for their readers. The first
// read of a table would otherwise load its whole index and filter. Errors are left to that read.
func (ts *tableCache) preload(edits familyEdits) {
	for _, edit := range edits {
		for _, added := range edit.Added {
			if ts.pool.Excess(memory.Readers, ts.limit/8*7) >= 0 {
				return
			}
			if r, err := ts.acquire(added.Table); err == nil {
				r.release()
			}
		}
	}
}

func (r *table) tryRef() bool {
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
func (ts *tableCache) insert(r *table) (evicted []*table) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	excessReaders := ts.pool.Excess(memory.Readers, ts.limit)
	excessTombstones := ts.pool.Excess(memory.Tombstones, ts.pool.ReaderLimit())
	evict := func(e *list.Element) {
		t := ts.clock.Remove(e).(*table)
		t.slot.ready.Store(nil)
		evicted = append(evicted, t)
		excessReaders -= t.HeapBytes()
		excessTombstones -= t.tombstoneBytes
	}
	for excessReaders > 0 && ts.clock.Len() > 0 {
		for n := ts.clock.Len(); n > 0 && ts.clock.Front().Value.(*table).used.Swap(false); n-- {
			ts.clock.MoveToBack(ts.clock.Front())
		}
		evict(ts.clock.Front())
	}
	for e := ts.clock.Front(); e != nil && excessTombstones > 0 && r.tombstoneBytes > 0; {
		next := e.Next()
		if e.Value.(*table).tombstoneBytes > 0 {
			evict(e)
		}
		e = next
	}
	r.element = ts.clock.PushBack(r)
	r.slot.ready.Store(r)
	return evicted
}

// newIterator returns an iterator over t that keeps the reader alive until it is closed.
func (ts *tableCache) newIterator(t *manifest.Table, o sstable.IterOptions) (iterator.Iterator, error) {
	r, err := ts.acquire(t)
	if err != nil {
		return nil, err
	}
	o.OnClose = r.release
	return r.NewIterator(o), nil
}

func (ts *tableCache) openTable(t *manifest.Table) (*table, error) {
	f, err := ts.openFile(filename.Table, t.Num)
	if err != nil {
		return nil, err
	}
	r, err := sstable.Open(f, sstable.ReaderOptions{
		Cache:      ts.cache,
		FileNum:    t.Num,
		PinLimit:   ts.pinLimit,
		WarmUp:     &ts.warmUp,
		LargestSeq: t.LargestSeq,
		Counters:   &ts.counters,
		Orders:     []*ikey.Order{t.Order},
	})
	if err != nil {
		return nil, err
	}
	p := r.Properties()
	if err := cmp.Or(checkSupported(r, t.Order), checkTruncatable(r, t)); err != nil {
		r.Close()
		return nil, err
	}
	out := &table{Reader: r}
	if p.NumRangeDeletions > 0 {
		tombstones := r.RangeDels()
		out.indexRangeDels = sync.OnceValue(func() *rangedel.Set {
			return rangedel.NewSet(t.Order, tombstones.TruncateToBounds(t.Order, t.Smallest, t.Largest))
		})
		out.hidingSeq = compaction.HidingSeq(p)
		out.tombstoneBytes = tombstones.SetBytes() * 3 / 2 // allows for the reader's list
	}
	return out, nil
}

// blob returns the reader for blob file num of a column family, opening it if needed.
func (ts *tableCache) blob(family uint32, num uint64) (*blob.Reader, error) {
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
			return nil, classify(err)
		}
		r, err := blob.Open(f, blob.ReaderOptions{Cache: ts.cache, FileNum: num, Family: family, Counters: &ts.counters.Counters})
		return r, classify(err)
	})
	if err != nil {
		return nil, fmt.Errorf("open blob file %s: %w", filename.Base(filename.Blob, num), err)
	}
	s.ready.Store(r)
	return r, nil
}

// errSuperseded means that a file is gone because a writer has changed the database since this DB
// was opened read-only or closed.
var errSuperseded = errors.New("a writer has deleted or changed the file: reopen the database")

// openFile opens a table or a blob file through the file cache.
func (ts *tableCache) openFile(kind filename.Type, num uint64) (vfs.File, error) {
	return ts.files.Add(func() (vfs.File, error) { return ts.openDescriptor(ts.fs, kind, num) })
}

// openDescriptor opens a table or a blob file in fsys. It returns errSuperseded or a corrupt.Error
// if the file is gone.
func (ts *tableCache) openDescriptor(fsys vfs.FS, kind filename.Type, num uint64) (vfs.File, error) {
	path := filename.Path(ts.dir, kind, num)
	f, err := fsys.Open(path, vfs.Direct)
	if err == nil && ts.readOnly {
		if err = ts.checkSameFile(kind, num); err != nil {
			_ = f.Close() // report the original error instead
		}
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := ts.superseded(); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		return nil, corrupt.Errorf(filename.Base(kind, num), -1, "file is missing: %w", err)
	case err != nil:
		return nil, err
	}
	return sectorFile{f, filename.Base(kind, num)}, nil
}

// checkSameFile returns errSuperseded if a file is not the one that was first opened under its
// name. A writer never reuses a number, but a read-only DB holds no lock, so the whole database may
// have been replaced. Hole punching changes the modification time of a blob file.
func (ts *tableCache) checkSameFile(kind filename.Type, num uint64) error {
	path := filename.Path(ts.dir, kind, num)
	now, err := ts.fs.Stat(path)
	if err != nil {
		return err
	}
	v, _ := ts.infos.LoadOrStore(num, now)
	was := v.(fs.FileInfo)
	if was.Size() == now.Size() && (was.ModTime().Equal(now.ModTime()) || (kind == filename.Blob && vfs.SameFile(was, now))) {
		return nil
	}
	return fmt.Errorf("%s: %w", path, errSuperseded)
}

// drop closes a file that no version refers to and evicts its blocks from the cache.
func (ts *tableCache) drop(num uint64) {
	if v, ok := ts.tables.LoadAndDelete(num); ok {
		ts.mu.Lock()
		r := v.(*slot[table]).ready.Swap(nil)
		if r != nil {
			ts.clock.Remove(r.element)
		}
		ts.mu.Unlock()
		if r != nil {
			r.release()
		}
	}
	if v, ok := ts.blobs.LoadAndDelete(num); ok {
		if r := v.(*slot[blob.Reader]).ready.Load(); r != nil {
			r.Close()
		}
	}
	ts.cache.EvictFile(num)
}

// close closes all files. There must be no readers left.
func (ts *tableCache) close() {
	for num := range ts.tables.Range {
		ts.drop(num.(uint64))
	}
	for num := range ts.blobs.Range {
		ts.drop(num.(uint64))
	}
	ts.files.Leave()
}

// checkSupported returns ErrUnsupported if a table's properties show a feature that this engine
// cannot read correctly, or another order than the given one.
func checkSupported(r *sstable.Reader, order *ikey.Order) error {
	if r.Order().Name() != order.Name() {
		return errorf(ErrUnsupported, "table uses comparator %q, but the column family uses %q", r.Order().Name(), order.Name())
	}
	return checkNotDBWithTTL(r.Properties())
}

func checkNotDBWithTTL(p sstable.Properties) error {
	if optionsfile.NamesDBWithTTL(p.MergeOperator) {
		return errorf(ErrUnsupported, "table was written by RocksDB's DBWithTTL, which appends a timestamp to each value")
	}
	return nil
}

// checkTruncatable returns ErrUnsupported if a range tombstone would have to be cut off just after
// the table's largest key, in an order that has no such key. Only old RocksDB releases write that.
func checkTruncatable(r *sstable.Reader, t *manifest.Table) error {
	crosses := func(d rangedel.Tombstone) bool { return t.Order.Compare(d.End, t.Largest.User) > 0 }
	if t.Order.End(t.Largest) == nil && slices.ContainsFunc(r.RangeDels(), crosses) {
		return errorf(ErrUnsupported, "table has a range tombstone beyond its bounds, under comparator %q: compact it with a newer RocksDB", t.Order.Name())
	}
	return nil
}

// fillStats loads the statistics of the tables that edit adds, unless they are already known. edit
// may be nil. No other goroutine may be using those tables yet.
func (ts *tableCache) fillStats(edit *manifest.Edit) error {
	if edit == nil {
		return nil
	}
	for _, a := range edit.Added {
		if a.Table.Stats.Known {
			continue
		}
		r, err := ts.acquire(a.Table)
		if err != nil {
			return err
		}
		a.Table.Stats = tableStats(a.Table, r.Reader)
		r.release()
	}
	return nil
}

func tableStats(t *manifest.Table, r *sstable.Reader) manifest.TableStats {
	p := r.Properties()
	refs, known := compaction.BlobRefs(p, t.OldestBlob)
	return manifest.TableStats{
		Entries: p.NumEntries, Deletes: p.NumDeletions - min(p.NumDeletions, p.NumRangeDeletions), RangeDeletes: p.NumRangeDeletions,
		Hidden: p.Hidden, Expiring: p.ExpiryCount, MinExpiry: p.ExpiryMin, MaxExpiry: p.ExpiryMax,
		MetadataBytes: p.IndexSize + p.FilterSize, BlobRefs: refs, BlobRefsKnown: known, Compacted: compaction.IsCompacted(p), Known: true,
	}
}
