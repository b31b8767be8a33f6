package engine

import (
	"cmp"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/memtable"
)

// MemoryPool is a memory budget that several databases share; see Options.MemoryPool. They use one
// block cache, which keeps the most useful blocks of any of them. If their memtables together
// approach their part of the budget, the databases with large memtables flush early. Flushes and
// compactions wait for each other if their buffers would take too much of the budget.
//
// A MemoryPool is safe for concurrent use. It holds no memory while none of its databases is open,
// so it need not be closed.
type MemoryPool struct {
	budget        int64
	databases     atomic.Int64
	memtableBytes atomic.Int64 // sum of poolMember.current
	writers       atomic.Int64 // sum of poolMember.writing
	totalCharges  charges      // sum of poolMember.charges

	// These limit the buffers of running jobs; see admitJob. They exist while cache does.
	flushBuffers, compactionBuffers *semaphore.Weighted

	mu       sync.Mutex   // guards the fields below and the cache's capacity
	cache    *cache.Cache // nil while there are no databases
	reserved int64        // sum of poolMember.reserved
}

// NewMemoryPool returns a pool with a budget of the given number of bytes. Open fails if that is
// less than MinMemoryBudget.
func NewMemoryPool(bytes int64) *MemoryPool {
	return &MemoryPool{budget: min(bytes, addressableMemory())}
}

// poolMember is a database's part of a pool. A database without Options.MemoryPool has a pool of
// its own.
//
// The block cache borrows all memory that the memtables have not reserved. A reservation follows
// the peak size of the memtables in the current and the previous maintenance tick, so that the
// cache does not evict and reload blocks around every flush. It includes headroom for writes that
// arrive before the cache has shrunk, and for the unused end of the active memtable's arena. The
// cache also gives up the memory that the database charges to the pool.
type poolMember struct {
	*MemoryPool
	memtableSize  int64        // 0 if the database is read-only
	fixedCache    int64        // tuning.cacheBytes
	current, peak atomic.Int64 // size of the memtables: now, and the peak of this tick
	reserved      atomic.Int64 // changed under MemoryPool.mu
	previousPeak  int64        // guarded by MemoryPool.mu
	charges       charges
	writing       atomic.Int64 // 1 while the WAL is charged, and otherwise 0
	walSeq        uint64       // argument of the last call of chargeWAL
	walCharge     int64        // bytes that the call charged
	resizing      atomic.Bool  // a write has started resizeBlockCache
}

// join adds a database to its pool, and returns its handle of the block cache.
func (p *poolMember) join(o *Options, budget memoryBudget, readOnly bool) *cache.Cache {
	p.MemoryPool = o.MemoryPool
	if p.MemoryPool == nil {
		p.MemoryPool = NewMemoryPool(o.MemoryBudget)
	}
	p.fixedCache = o.tuning.cacheBytes
	if !readOnly {
		p.memtableSize = budget.memtable
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.databases.Add(1) == 1 {
		p.cache = cache.New(budget.cache)
		p.flushBuffers = semaphore.NewWeighted(p.jobBufferLimit())
		p.compactionBuffers = semaphore.NewWeighted(p.jobBufferLimit())
	}
	return p.cache.Share()
}

// leave returns the memory of a closed database to its pool.
func (p *poolMember) leave() {
	p.setCurrent(0)
	p.writers.Add(-p.writing.Swap(0))
	for use := range numMemoryUses {
		p.charge(use, -p.charges[use].Load())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reserve(0)
	if p.databases.Add(-1) == 0 {
		p.cache.Close()
		p.cache = nil
		p.flushBuffers = nil
		p.compactionBuffers = nil
	}
}

// reserve sets the reservation of the memtables, and resizes the cache. The caller must hold the
// pool's mutex.
func (p *poolMember) reserve(bytes int64) {
	p.MemoryPool.reserved += bytes - p.reserved.Swap(bytes)
	// The reservations include headroom and peaks from different times. The memtables themselves
	// rarely take more than memtableLimit.
	memtables := min(p.MemoryPool.reserved, max(memtableLimit(p.budget), p.memtableBytes.Load()))
	p.cache.Resize(cmp.Or(p.fixedCache, cacheBytes(p.budget, memtables+p.chargedBytes())))
}

// setCurrent records the size of the memtables, and updates their peak and the pool's total.
func (p *poolMember) setCurrent(bytes int64) {
	p.memtableBytes.Add(bytes - p.current.Swap(bytes))
	if bytes > p.peak.Load() {
		p.peak.Store(bytes)
	}
}

// memtableShare returns the bytes that each database's memtables may hold even if the pool is full.
func (p *MemoryPool) memtableShare() int64 {
	return memtableLimit(p.budget) / 2 / max(1, p.databases.Load())
}

// exceeds reports whether the pool's memtables take at least the given fraction of memtableLimit,
// and this database has more than its share. It is always false if the pool has only one database.
func (p *poolMember) exceeds(fraction float64) bool {
	return p.databases.Load() > 1 && float64(p.memtableBytes.Load()) >= fraction*float64(memtableLimit(p.budget)) && p.current.Load() > p.memtableShare()
}

// Thresholds for poolMember.exceeds. At poolFlush a database flushes its memtables early. At
// poolStop its writes also wait for that flush.
const poolFlush, poolStop = 0.75, 1.0

// headroom returns the bytes by which the reservation exceeds the size of the memtables.
func (p *poolMember) headroom() int64 { return min(p.memtableSize, p.memtableShare()) / 2 }

// reserveMemtables reports the size of the memtables to the pool, and makes the block cache shrink
// if they are outgrowing their reservation. It does not wait for the evictions.
func (db *DB) reserveMemtables(groups memtableGroups) {
	p := &db.pool
	n := groups.bytes()
	p.setCurrent(n)
	if n+p.headroom()*3/4 < p.reserved.Load() || p.resizing.Swap(true) {
		return
	}
	if db.scheduler.beginWork() {
		go func() {
			defer db.scheduler.workers.Done()
			defer p.resizing.Store(false)
			p.resizeBlockCache(db.loadMemtableGroups(), false)
		}()
	}
}

// resizeBlockCache updates the reservation of the memtables, and gives the rest of the memory to
// the block cache. tick is true if the caller is maintenanceLoop.
func (p *poolMember) resizeBlockCache(groups memtableGroups, tick bool) {
	if groups == nil {
		return // the database is closing
	}
	now := groups.bytes()
	p.setCurrent(now)
	p.mu.Lock()
	defer p.mu.Unlock()
	if tick {
		p.previousPeak = p.peak.Swap(now)
	}
	peak := max(p.peak.Load(), p.previousPeak)
	// Package memtable keeps the memory of flushed memtables resident for reuse, so it must be
	// released before the cache grows. Skip both if the memtables have shrunk only slightly and
	// recently.
	want := peak + p.headroom()
	if surplus := p.reserved.Load() - want; surplus > 0 {
		if surplus <= p.headroom() && peak > now {
			return
		}
		memtable.ReleasePooledMemory()
	}
	p.reserve(want)
}

// flushIfPoolFull starts to flush all memtables if the pool needs their memory. The caller must
// hold queue.stageMu.
func (db *DB) flushIfPoolFull() error {
	if !db.pool.exceeds(poolFlush) {
		return nil
	}
	db.mu.Lock()
	noneImmutable := len(db.immutable) == 0
	db.mu.Unlock()
	if noneImmutable && db.mem.Bytes() > db.pool.memtableShare() && !db.mem.Empty() {
		return db.rotate()
	}
	db.scheduler.schedule()
	return nil
}
