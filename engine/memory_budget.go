package engine

import (
	"cmp"
	"math"
	"math/bits"
	"runtime"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/memory"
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
