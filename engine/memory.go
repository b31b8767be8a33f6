package engine

import (
	"cmp"
	"context"
	"math"
	"math/bits"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/diskspace"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/memory"
	"github.com/cambiumdb/cambium/sstable/block"
)

// addressableMemory returns the highest usable memory budget. A 32-bit process has 2 to 4 GiB of
// address space, which also has to hold the application and the Go heap's garbage.
func addressableMemory() int64 {
	if bits.UintSize == 32 {
		return 1 << 30
	}
	return math.MaxInt64
}

// defaultCompactionThreads returns the defaults of Options.CompactionThreads and
// tuning.spareThreads.
func defaultCompactionThreads() (threads, spare int) {
	procs := runtime.GOMAXPROCS(0)
	threads = max(1, min(4, procs/2))
	return threads, min(threads, procs-threads)
}

// memoryBudget is the division of Options.MemoryBudget among the engine's components.
type memoryBudget struct {
	memtable     int64 // size in bytes at which a memtable is full
	maxImmutable int   // immutable memtables that may wait for a flush
	// memtablesPerFlush is the number of immutable memtables that are merged into one L0 table. A
	// higher number lowers write amplification but leaves more WAL to replay after a crash.
	memtablesPerFlush int
	largeWrites       int64 // bytes of large values that may be in flight to the WAL
	cache             int64 // bytes of block cache while the memtables are full
}

// Limits on the immutable memtables.
const (
	// maxFlushBytes limits the total size of the memtables that are collected for one flush.
	maxFlushBytes = 128 << 20
	// Up to fewImmutable memtables may use all of memory.MemtableLimit. More may use only half.
	fewImmutable = 8
)

// tuning holds settings that only tests change, so that small databases exercise all code paths.
// The zero value selects the defaults.
type tuning struct {
	// maxPerFlush limits the number of memtables that are collected for one flush, since a read has
	// to search each of them. The default is 16.
	maxPerFlush int64
	// shrinkBits divides the target sizes of tables and levels by 2^shrinkBits, so that little data
	// makes a deep tree. The default is 0.
	shrinkBits int
	// maintenanceInterval is the period of maintenanceLoop. The default is 1 s.
	maintenanceInterval time.Duration
	// noSurveys disables the search for garbage, which reads tables and changes the tree.
	noSurveys bool
	// skipsBeforeLookup is the number of dead keys, or of versions of one key, that a scan steps
	// over before it tries to seek. The default is 8.
	skipsBeforeLookup int
	// minSpanKeys is the shortest run of dead keys that is cached. The default is minSpanFactor *
	// skipsBeforeLookup.
	minSpanKeys int
	// retryDelay is the delay before failed background work is retried. The default is 200 ms.
	retryDelay time.Duration
	// cacheBytes, if positive, fixes the capacity of the block cache.
	cacheBytes int64
	// readerBytes, if positive, replaces the limit on the memory of table readers.
	readerBytes int64
	// partitionSize is the size of index and filter partitions. The default is 4 KiB.
	partitionSize int
	// spareThreads is the number of additional compaction threads for times when the database is
	// idle or compactions are far behind. It is 0 if Options.CompactionThreads is set.
	spareThreads int
}

func (t tuning) withDefaults() tuning {
	if t.maxPerFlush == 0 {
		t.maxPerFlush = 16
	}
	if t.maintenanceInterval == 0 {
		t.maintenanceInterval = time.Second
	}
	if t.retryDelay == 0 {
		t.retryDelay = 200 * time.Millisecond
	}
	if t.skipsBeforeLookup == 0 {
		t.skipsBeforeLookup = 8
	}
	return t
}

// newMemoryBudget divides o.MemoryBudget. Memtables get memory.MemtableLimit, or half of that if
// they are small and numerous. The Go heap gets a fixed part, and the block cache gets the rest.
func newMemoryBudget(o Options) memoryBudget {
	b := memoryBudget{memtable: o.MemtableSize}
	maxPerFlush := o.tuning.maxPerFlush
	fit := memory.MemtableLimit(o.MemoryBudget) / o.MemtableSize
	b.maxImmutable = int(max(1, min(fewImmutable, fit-1), min(2*maxPerFlush, fit/2-1)))
	// One flush may take more than half of the memtables. It is faster than the writers, so the
	// remaining memtables are enough for the writes that arrive while it runs.
	b.memtablesPerFlush = int(max(1, min(maxPerFlush, int64(1+b.maxImmutable)*5/8, maxFlushBytes/o.MemtableSize)))
	memtables := o.MemtableSize * int64(1+b.maxImmutable)
	b.largeWrites = max(o.MemoryBudget/16, min(16<<20, o.MemoryBudget/8))
	b.cache = cmp.Or(o.tuning.cacheBytes, memory.CacheBytes(o.MemoryBudget, memtables))
	return b
}

// flushBytes returns the memtable bytes in a full flush. It is the unit by which the LSM tree
// grows.
func (b *memoryBudget) flushBytes() int64 { return b.memtable * int64(b.memtablesPerFlush) }

// MemoryPool is a memory budget that several databases share; see Options.MemoryPool. They use one
// block cache, which keeps the most useful blocks of any of them. If their memtables together
// approach their part of the budget, the databases with large memtables flush early. Flushes and
// compactions wait for each other if their buffers would take too much of the budget.
//
// A MemoryPool is safe for concurrent use. It holds no memory while none of its databases is open,
// so it need not be closed.
type MemoryPool struct{ pool memory.Pool }

// NewMemoryPool returns a pool with a budget of the given number of bytes. Open fails if that is
// less than MinMemoryBudget.
func NewMemoryPool(bytes int64) *MemoryPool {
	return &MemoryPool{memory.Pool{Budget: min(bytes, addressableMemory())}}
}

// joinPool adds the database to Options.MemoryPool or to a pool of its own, and returns its handle
// of the block cache.
func (db *DB) joinPool() *cache.Cache {
	c := memory.Config{FixedCache: db.opts.tuning.cacheBytes, Memtables: db.memtableBytes}
	if !db.readOnly {
		c.MemtableSize = db.budget.memtable
	}
	shared := cmp.Or(db.opts.MemoryPool, NewMemoryPool(db.opts.MemoryBudget))
	return db.pool.Join(&shared.pool, c, db.budget.cache)
}

// reserveMemtables reports the size of the memtables to the pool, and makes the block cache shrink
// if they are outgrowing their reservation. It does not wait for the evictions.
func (db *DB) reserveMemtables(groups memtableGroups) {
	resize := db.pool.ReportMemtables(groups.bytes())
	if resize != nil && db.scheduler.BeginWork() {
		go func() {
			defer db.scheduler.Workers.Done()
			resize()
		}()
	}
}

// memtableBytes implements memory.Config.Memtables.
func (db *DB) memtableBytes() (_ int64, open bool) {
	groups := db.loadMemtableGroups()
	return groups.bytes(), groups != nil
}

// flushIfPoolFull starts to flush all memtables if the pool needs their memory. The caller must
// hold queue.stageMu.
func (db *DB) flushIfPoolFull() error {
	if !db.pool.Exceeds(memory.FlushThreshold) {
		return nil
	}
	db.mu.Lock()
	noneImmutable := len(db.immutable) == 0
	db.mu.Unlock()
	if noneImmutable && db.mem.Bytes() > db.pool.MemtableShare() && !db.mem.Empty() {
		return db.rotate()
	}
	db.scheduler.Schedule()
	return nil
}

// urgencyInterval returns how often a job that waits for buffers checks whether it is urgent.
func (o *Options) urgencyInterval() time.Duration { return max(recheckInterval, o.MaxStall/4) }

// admitFlush calls AdmitJob for a flush of any number of families.
func (db *DB) admitFlush(ctx context.Context) (done func(), _ error) {
	env := compaction.Env{WriteBuffer: db.pool.WriteBuffer()}
	return db.pool.AdmitJob(ctx, db.pool.FlushBuffers, env.FlushMemory(), db.opts.urgencyInterval(), func() bool { return true })
}

// runCompaction calls compaction.Run once the pool has room for its buffers. It may run without
// that room if a write is stalled or Close has begun.
func (db *DB) runCompaction(ctx context.Context, env *compaction.Env, plan *compaction.Plan) (*compaction.Result, error) {
	stalled := func() bool { return db.closed.Load() || db.stall.metrics(walState{}).CurrentCause != "" }
	done, err := db.pool.AdmitJob(ctx, db.pool.CompactionBuffers, env.RunMemory(plan), db.opts.urgencyInterval(), stalled)
	if err != nil {
		return nil, err
	}
	defer done()
	return compaction.Run(ctx, env, plan)
}

// A table's metadata is its index and its filter. Lookups are fastest if both are single blocks
// that stay pinned in the block cache, but the metadata of a large database does not fit there. Two
// limits keep it within the cache. The gap between them leaves room for the tables that compactions
// have replaced but that are still open.
const (
	// New tables are partitioned if the database's metadata exceeds 1/partitionDivisor of the
	// cache. Databases that share a cache divide that limit equally.
	partitionDivisor = 3
	// Table readers pin at most 1/pinDivisor of the cache.
	pinDivisor = 2

	metadataPartitionSize = 4 << 10
)

// Tables stop growing when the metadata of one takes 1/writerMetadataDivisor of the memory budget.
const writerMetadataDivisor = 64

// partitionSize returns sstable.WriterOptions.PartitionSize for a new table in a database with the
// given bytes of metadata. It does not depend on the level, because a table can move to the last
// level without being rewritten.
func (db *DB) partitionSize(metadata int64) int {
	if metadata <= db.budget.cache/partitionDivisor/max(1, db.pool.Databases.Load()) {
		return 0
	}
	return cmp.Or(db.opts.tuning.partitionSize, metadataPartitionSize)
}

// cachePrepopulator returns a function that offers a newly written block to the block cache. The
// block is likely to be read, and direct I/O keeps it out of the kernel's page cache.
//
// inputs are the tables that the blocks replace. If the cache is full and has had no hit since the
// call, the function evicts them early. The cache would otherwise be empty after the compaction.
//
// With AdaptiveCachePrepopulation it skips the block if the database is busy and serves no Get.
// Faulting in new cache memory costs about as much CPU as the rest of a flush. At other times, that
// option lets the blocks of a small family evict others.
func (f *Family) cachePrepopulator(version *manifest.Version, inputs []compaction.Input) func(k cache.Key, phys, raw []byte) {
	db := f.db
	adaptive := db.opts.nodeOptions().AdaptiveCachePrepopulation
	isSmall := adaptive && db.isSmallFamily(version)
	var replaced []*manifest.Table
	for _, in := range inputs {
		replaced = append(replaced, in.Tables...)
	}
	hits := &db.tables.Counters.CacheHits
	hitsAtStart := hits.Load()
	var evicted atomic.Int64
	return func(k cache.Key, phys, raw []byte) {
		if adaptive {
			db.load.sample()
			if _, _, busy := db.load.limiter.LastLoad(); busy && !db.load.recentGets.Load() {
				return
			}
			if isSmall {
				block.InsertFrequent(db.cache, k, phys)
				return
			}
		}
		if block.Prepopulate(db.cache, k, phys, raw) || hits.Load() != hitsAtStart {
			return
		}
		if next := evicted.Add(1) - 1; next < int64(len(replaced)) {
			db.cache.EvictFile(replaced[next].Num)
		}
	}
}

// isSmallFamily reports whether a column family takes under half of the database and a quarter of
// its memory. Such a family is typically an index, of which each block serves many keys.
func (db *DB) isSmallFamily(version *manifest.Version) bool {
	return diskspace.SizesOf(version).Stored < min(db.families.sizes.Load().Stored/2, db.pool.Share()/4)
}
