package engine

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/cache"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/rangedel"
	"github.com/cambiumdb/cambium/internal/vfs"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// table is an open sstable and its range tombstones, truncated to the table's bounds.
type table struct {
	*sstable.Reader
	rangeDels rangedel.List
}

// tableCache opens tables and blob files on first use and keeps them open. A caller must hold a
// reference to a version that contains the file. The file is closed only after all such versions
// are released, so it needs no reference count of its own.
type tableCache struct {
	fs       vfs.FS
	dir      string
	cache    *cache.Cache
	counters sstable.Counters

	open  sync.Map // file number -> *slot[*table]
	blobs sync.Map // file number -> *slot[*blob.Reader]
}

// slot holds the reader of one file, once it has been opened.
type slot[T any] struct {
	mu    sync.Mutex // held while opening
	ready atomic.Pointer[T]
}

func newTableCache(fs vfs.FS, dir string, c *cache.Cache) *tableCache {
	return &tableCache{fs: fs, dir: dir, cache: c}
}

// get returns the reader for t, opening it if needed. It is safe for concurrent use.
func (ts *tableCache) get(t *manifest.Table) (*table, error) {
	v, ok := ts.open.Load(t.Num)
	if !ok {
		v, _ = ts.open.LoadOrStore(t.Num, new(slot[table]))
	}
	s := v.(*slot[table])
	if r := s.ready.Load(); r != nil {
		return r, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.ready.Load(); r != nil {
		return r, nil
	}
	r, err := ts.openTable(t)
	if err != nil {
		return nil, fmt.Errorf("open table %s: %w", filename.Base(filename.Table, t.Num), classify(err))
	}
	s.ready.Store(r)
	return r, nil
}

func (ts *tableCache) openTable(t *manifest.Table) (*table, error) {
	f, err := ts.fs.Open(filename.Path(ts.dir, filename.Table, t.Num), vfs.Direct)
	if err != nil {
		return nil, err
	}
	r, err := sstable.Open(f, sstable.ReaderOptions{Cache: ts.cache, FileNum: t.Num, LargestSeq: t.LargestSeq, Counters: &ts.counters})
	if err != nil {
		return nil, err
	}
	p := r.Properties()
	if err := checkSupported(p); err != nil {
		r.Close()
		return nil, err
	}
	out := &table{Reader: r}
	if p.NumRangeDeletions > 0 {
		out.rangeDels = r.RangeDels().TruncateToBounds(t.Smallest, t.Largest)
	}
	return out, nil
}

// blob returns the reader for blob file num, opening it if needed.
func (ts *tableCache) blob(num uint64) (*blob.Reader, error) {
	v, ok := ts.blobs.Load(num)
	if !ok {
		v, _ = ts.blobs.LoadOrStore(num, new(slot[blob.Reader]))
	}
	s := v.(*slot[blob.Reader])
	if r := s.ready.Load(); r != nil {
		return r, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.ready.Load(); r != nil {
		return r, nil
	}
	f, err := ts.fs.Open(filename.Path(ts.dir, filename.Blob, num), vfs.Direct)
	if err != nil {
		return nil, fmt.Errorf("open blob file %s: %w", filename.Base(filename.Blob, num), err)
	}
	r, err := blob.Open(f, blob.ReaderOptions{Cache: ts.cache, FileNum: num, Counters: &ts.counters.Counters})
	if err != nil {
		return nil, fmt.Errorf("open blob file %s: %w", filename.Base(filename.Blob, num), classify(err))
	}
	s.ready.Store(r)
	return r, nil
}

// drop closes a file that no version refers to and evicts its blocks from the cache.
func (ts *tableCache) drop(num uint64) {
	if v, ok := ts.open.LoadAndDelete(num); ok {
		if r := v.(*slot[table]).ready.Load(); r != nil {
			r.Close()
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
	ts.open.Range(func(num, _ any) bool { ts.drop(num.(uint64)); return true })
	ts.blobs.Range(func(num, _ any) bool { ts.drop(num.(uint64)); return true })
}

// checkSupported returns ErrUnsupported if a table's properties show a feature that this engine
// cannot read correctly.
func checkSupported(p sstable.Properties) error {
	if c := p.Comparator; c != "" && c != bytewiseComparator {
		return errorf(ErrUnsupported, "table uses comparator %q, only %q is supported", c, bytewiseComparator)
	}
	if p.ColumnFamilyName != "" && p.ColumnFamilyName != "default" {
		return errorf(ErrUnsupported, "table belongs to column family %q, only \"default\" is supported", p.ColumnFamilyName)
	}
	if p.NumMergeOperands > 0 {
		return errorf(ErrUnsupported, "table has %d merge operands for operator %q: merge operators are not supported; resolve the merges with RocksDB first", p.NumMergeOperands, p.MergeOperator)
	}
	return nil
}

const bytewiseComparator = "leveldb.BytewiseComparator"
