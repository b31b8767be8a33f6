package engine

import (
	"cmp"
	"context"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/memory"
)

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
