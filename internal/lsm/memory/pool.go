// Package memory divides a memory budget among the databases that share it. Each database is a
// Member of a Pool. It reports the size of its memtables, and charges the memory that it keeps on
// the Go heap. The pool gives the rest of the budget to the block cache.
package memory

import (
	"cmp"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/memtable"
)

// Pool is a memory budget that one or more databases share. It is safe for concurrent use, and
// holds no memory while it has no members.
type Pool struct {
	Budget        int64 // constant
	Databases     atomic.Int64
	MemtableBytes atomic.Int64 // sum of Member.current
	writers       atomic.Int64 // sum of Member.writing
	TotalCharges  charges      // sum of Member.charges

	// These limit the buffers of running jobs; see AdmitJob. They exist while cache does.
	FlushBuffers, CompactionBuffers *semaphore.Weighted

	mu       sync.Mutex   // guards the fields below and the cache's capacity
	cache    *cache.Cache // nil while there are no databases
	reserved int64        // sum of Member.reserved
}

// Member is a database's part of a pool. A database without Options.MemoryPool has a pool of
// its own.
//
// The block cache borrows all memory that the memtables have not reserved. A reservation follows
// the peak size of the memtables in the current and the previous maintenance tick, so that the
// cache does not evict and reload blocks around every flush. It includes headroom for writes that
// arrive before the cache has shrunk, and for the unused end of the active memtable's arena. The
// cache also gives up the memory that the database charges to the pool.
type Member struct {
	*Pool
	config        Config
	current, peak atomic.Int64 // size of the memtables: now, and the peak of this tick
	reserved      atomic.Int64 // changed under Pool.mu
	previousPeak  int64        // guarded by Pool.mu
	charges       charges
	writing       atomic.Int64 // 1 while the WAL is charged, and otherwise 0
	walSeq        uint64       // argument of the last call of ChargeWAL
	walCharge     int64        // bytes that the call charged
	resizing      atomic.Bool  // a write has started ResizeBlockCache
}

// Config describes a database that joins a pool.
type Config struct {
	MemtableSize int64 // 0 if the database is read-only
	FixedCache   int64 // if positive, the capacity of the block cache; for tests
	// Memtables returns the present size of the memtables, or false if the database is closing.
	Memtables func() (bytes int64, open bool)
}

// Join adds a database to pool, and returns its handle of the block cache. cacheSize is the initial
// capacity, if the pool has no cache yet.
func (p *Member) Join(pool *Pool, c Config, cacheSize int64) *cache.Cache {
	p.Pool = pool
	p.config = c
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.Databases.Add(1) == 1 {
		p.cache = cache.New(cacheSize)
		p.FlushBuffers = semaphore.NewWeighted(p.JobBufferLimit())
		p.CompactionBuffers = semaphore.NewWeighted(p.JobBufferLimit())
	}
	return p.cache.Share()
}

// Leave returns the memory of a closed database to its pool.
func (p *Member) Leave() {
	p.setCurrent(0)
	p.writers.Add(-p.writing.Swap(0))
	for use := range numMemoryUses {
		p.Charge(use, -p.charges[use].Load())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reserve(0)
	if p.Databases.Add(-1) == 0 {
		p.cache.Close()
		p.cache = nil
		p.FlushBuffers = nil
		p.CompactionBuffers = nil
	}
}

// reserve sets the reservation of the memtables, and resizes the cache. The caller must hold the
// pool's mutex.
func (p *Member) reserve(bytes int64) {
	p.Pool.reserved += bytes - p.reserved.Swap(bytes)
	// The reservations include headroom and peaks from different times. The memtables themselves
	// rarely take more than MemtableLimit.
	memtables := min(p.Pool.reserved, max(MemtableLimit(p.Budget), p.MemtableBytes.Load()))
	p.cache.Resize(cmp.Or(p.config.FixedCache, CacheBytes(p.Budget, memtables+p.ChargedBytes())))
}

// setCurrent records the size of the memtables, and updates their peak and the pool's total.
func (p *Member) setCurrent(bytes int64) {
	p.MemtableBytes.Add(bytes - p.current.Swap(bytes))
	if bytes > p.peak.Load() {
		p.peak.Store(bytes)
	}
}

// MemtableShare returns the bytes that each database's memtables may hold even if the pool is full.
func (p *Pool) MemtableShare() int64 {
	return MemtableLimit(p.Budget) / 2 / max(1, p.Databases.Load())
}

// Exceeds reports whether the pool's memtables take at least the given fraction of MemtableLimit,
// and this database has more than its share. It is always false if the pool has only one database.
func (p *Member) Exceeds(fraction float64) bool {
	return p.Databases.Load() > 1 && float64(p.MemtableBytes.Load()) >= fraction*float64(MemtableLimit(p.Budget)) && p.current.Load() > p.MemtableShare()
}

// Thresholds for Member.Exceeds. At FlushThreshold a database flushes its memtables early. At
// StopThreshold its writes also wait for that flush.
const (
	FlushThreshold = 0.75
	StopThreshold  = 1.0
)

// headroom returns the bytes by which the reservation exceeds the size of the memtables.
func (p *Member) headroom() int64 { return min(p.config.MemtableSize, p.MemtableShare()) / 2 }

// ReportMemtables records the size of the memtables. If they are outgrowing their reservation, it
// returns a function that shrinks the block cache, unless the last such function is still pending.
func (p *Member) ReportMemtables(bytes int64) (resize func()) {
	p.setCurrent(bytes)
	if bytes+p.headroom()*3/4 < p.reserved.Load() || p.resizing.Swap(true) {
		return nil
	}
	return func() {
		defer p.resizing.Store(false)
		p.ResizeBlockCache(false)
	}
}

// ResizeBlockCache updates the reservation of the memtables, and gives the rest of the memory to
// the block cache. tick is true once per tick of the database's maintenance loop.
func (p *Member) ResizeBlockCache(tick bool) {
	now, open := p.config.Memtables()
	if !open {
		return
	}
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
