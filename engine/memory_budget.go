package engine

import (
	"math"
	"math/bits"
	"runtime"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/sysinfo"
)

// availableMemory returns the bytes of memory that this process may use: the smallest of the
// machine's memory, its cgroup limits and addressableMemory. If the machine's memory is unknown, it
// assumes 2 GiB.
func availableMemory() int64 {
	memory, _ := sysinfo.Memory()
	if memory == 0 {
		memory = 2 << 30
	}
	if limit, _ := sysinfo.CgroupMemoryLimit(); limit > 0 {
		memory = min(memory, limit)
	}
	return min(memory, addressableMemory())
}

// addressableMemory returns the highest usable memory budget. A 32-bit process has 2 to 4 GiB of
// address space, which also has to hold the application and the Go heap's garbage.
func addressableMemory() int64 {
	if bits.UintSize == 32 {
		return 1 << 30
	}
	return math.MaxInt64
}

func defaultCompactionThreads() int { return max(1, min(4, runtime.GOMAXPROCS(0)/2)) }

// memoryBudget is the division of Options.MemoryBudget among the engine's components.
type memoryBudget struct {
	memtable     int64 // size in bytes at which a memtable is full
	maxImmutable int   // immutable memtables that may wait for a flush
	// memtablesPerFlush is the number of immutable memtables that are merged into one L0 table. A
	// higher number lowers write amplification but leaves more WAL to replay after a crash.
	memtablesPerFlush int
	largeWrites       int64 // bytes of large values that may be in flight to the WAL
	cache             int64 // bytes of block cache, including indexes and filters
}

// Limits on the immutable memtables.
const (
	// maxFlushBytes limits the total size of the memtables that are collected for one flush.
	maxFlushBytes = 128 << 20
	// Up to fewImmutable memtables may use half of the budget. More may use only a quarter.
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
	// skipsBeforeLookup is the number of dead keys, or of versions of one key, that a scan steps
	// over before it tries to seek. The default is 8.
	skipsBeforeLookup int
	// retryDelay is the delay before failed background work is retried. The default is 200 ms.
	retryDelay time.Duration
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

// newMemoryBudget divides o.MemoryBudget. Memtables get half, or a quarter if they are small and
// numerous. An eighth is left for the buffers of the WAL, flushes and compactions. The block cache
// gets the rest.
func newMemoryBudget(o Options) memoryBudget {
	b := memoryBudget{memtable: o.MemtableSize}
	maxPerFlush := o.tuning.maxPerFlush
	half, quarter := o.MemoryBudget/2/o.MemtableSize-1, o.MemoryBudget/4/o.MemtableSize-1
	b.maxImmutable = int(max(1, min(fewImmutable, half), min(2*maxPerFlush, quarter)))
	b.memtablesPerFlush = int(max(1, min(maxPerFlush, int64(b.maxImmutable)/2, maxFlushBytes/o.MemtableSize)))
	memtables := o.MemtableSize * int64(1+b.maxImmutable)
	b.largeWrites = max(16<<20, o.MemoryBudget/16)
	b.cache = max(1<<20, o.MemoryBudget-memtables-o.MemoryBudget/8)
	return b
}

// cacheBytes returns the capacity of the block cache when the given number of memtables exist. The
// cache borrows the memory budgeted for the other memtables, except for two, which writes may fill
// before the cache has shrunk.
func (b memoryBudget) cacheBytes(memtables int) int64 {
	return b.cache + b.memtable*int64(max(0, b.maxImmutable-1-memtables))
}

// memtableReservation is the number of memtables that the block cache leaves room for. It follows
// the peak of the last reservationTicks maintenance ticks, so that the cache does not evict and
// reload blocks around every flush.
type memtableReservation struct {
	mu    sync.Mutex // guards the fields below and the cache's capacity
	peak  int
	ticks int // maintenance ticks since the peak was last reached
}

// reservationTicks is the number of maintenance ticks for which memory stays reserved after the
// memtables have freed it.
const reservationTicks = 10

// resizeBlockCache resizes the block cache to the memory that the memtables leave. It shrinks the
// cache immediately but grows it only after reservationTicks. tick is true if the caller is
// maintenanceLoop.
func (db *DB) resizeBlockCache(tick bool) {
	db.mu.Lock()
	n := 1 + len(db.immutable)
	db.mu.Unlock()
	l := &db.memtableReservation
	l.mu.Lock()
	defer l.mu.Unlock()
	if tick {
		l.ticks++
	}
	switch {
	case n < l.peak && l.ticks < reservationTicks:
		return
	case n != l.peak:
		l.peak = n
		db.cache.Resize(db.budget.cacheBytes(n))
	}
	l.ticks = 0
}

// flushBytes returns the memtable bytes in a full flush. It is the unit by which the LSM tree
// grows.
func (b memoryBudget) flushBytes() int64 { return b.memtable * int64(b.memtablesPerFlush) }
