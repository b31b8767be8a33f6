package engine

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/private"
	"github.com/cambiumdb/cambium/sstable/block"
)

// Background work competes with reads and writes for CPU and disk. While the database is busy, a
// pacer limits a flush to a duty cycle that is just high enough to keep up with the writes. The
// flush takes longer but adds less to tail latency. Options.PaceCompactions does the same for
// compactions.

const (
	minDutyCycle = 0.25 // lowest fraction of the time that paced work runs
	maxPause     = 10 * time.Millisecond
	// pacedWarmUpPause is the sstable.WarmUpLimiter.PauseFactor with Options.PaceCompactions.
	pacedWarmUpPause = 49
)

// dutyCycle returns the fraction of the time that background work should run. writes is the rate of
// incoming writes and rate is the throughput of the work while it runs, both in bytes per second.
// The result is twice the fraction needed to keep up, and rises as backlog goes from 0 to 1.
func dutyCycle(writes, rate, backlog float64) float64 {
	return min(1, max(minDutyCycle, 2*writes/rate)/max(minDutyCycle, 1-backlog))
}

// flushDutyCycle returns the duty cycle of the running flush. It is 1 if the database is idle, a
// caller is waiting for the flush, or writes are waiting for the memory pool.
func (db *DB) flushDutyCycle() float64 {
	db.sampleLoad()
	writes, _, busy := db.limiter.lastLoad()
	if !busy || db.scheduler.state().urgentFlushes > 0 || db.pool.exceeds(poolStop) {
		return 1
	}
	groups := db.loadMemtableGroups()
	if groups == nil {
		return 1 // the database is closing
	}
	p := db.writeController(groups)
	return dutyCycle(writes, p.flushRate, p.memtableBacklog)
}

// compactionDutyCycle returns the duty cycle of a compaction. It is 0.5 while a flush is the
// bottleneck for writes. Otherwise it is 1, unless Options.PaceCompactions is set. Compactions are
// unpaced by default because, in a program that mostly runs the engine, reads gain more from fewer
// sorted runs than they lose to the compaction.
func (db *DB) compactionDutyCycle() float64 {
	groups := db.loadMemtableGroups()
	if groups == nil {
		return 1 // the database is closing
	}
	if len(groups) == 1 && !db.opts.PaceCompactions {
		return 1 // no flush is running, so the state of the column families does not matter
	}
	p := db.writeController(groups)
	if p.flushRemaining > 0 && p.memtableBacklog >= max(0.5, p.runBacklog, p.debtBacklog) {
		return 0.5
	}
	if writes, backlog, busy := db.limiter.lastLoad(); busy && db.opts.PaceCompactions {
		return dutyCycle(writes, p.drainRate, backlog)
	}
	return 1
}

// verifyShare returns the fraction of Options.VerifyRate that Verify may use now.
func (db *DB) verifyShare() float64 {
	if !db.opts.PaceCompactions {
		return 1
	}
	db.sampleLoad()
	if _, _, busy := db.limiter.lastLoad(); busy {
		return minDutyCycle
	}
	return 1
}

// cachePrepopulator returns a function that offers a newly written block to the block cache. The
// block is likely to be read, and direct I/O keeps it out of the kernel's page cache.
//
// inputs are the tables that the blocks replace. If the cache is full and has had no hit since the
// call, the function evicts them early. The cache would otherwise be empty after the compaction.
//
// With AdaptiveCachePrepopulation it skips the block if the database is busy and serves no
// Get. Faulting in new cache memory costs about as much CPU as the rest of a flush. At other times,
// that option lets the blocks of a small family evict others.
func (f *Family) cachePrepopulator(version *manifest.Version, inputs []compaction.Input) func(k cache.Key, phys, raw []byte) {
	db := f.db
	adaptive := private.Of(&db.opts).AdaptiveCachePrepopulation
	isSmall := adaptive && db.isSmallFamily(version)
	var replaced []*manifest.Table
	for _, in := range inputs {
		replaced = append(replaced, in.Tables...)
	}
	hits := &db.tables.counters.CacheHits
	hitsAtStart := hits.Load()
	var evicted atomic.Int64
	return func(k cache.Key, phys, raw []byte) {
		if adaptive {
			db.sampleLoad()
			if _, _, busy := db.limiter.lastLoad(); busy && !db.reads.recentGets.Load() {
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
	return sizesOf(version).stored < min(db.families.sizes.Load().stored/2, db.pool.share()/4)
}

// pacer holds one flush or compaction to a duty cycle by pausing it.
type pacer struct {
	db   *DB
	task *task

	mu   sync.Mutex // guards last
	last time.Time  // end of the last pause
}

func newPacer(db *DB, t *task) pacer { return pacer{db: db, task: t, last: time.Now()} }

// pause sleeps long enough that the work since the last pause makes up the fraction share() of the
// elapsed time, but at most maxPause. It defers pauses shorter than timerGranularity until they add
// up. It returns early with an error if ctx is done.
func (p *pacer) pause(ctx context.Context, share func() float64) error {
	s := share()
	p.mu.Lock()
	d := min(maxPause, time.Duration(float64(time.Since(p.last))*(1-s)/s))
	p.mu.Unlock()
	if d < timerGranularity {
		return nil
	}
	defer p.restart()
	p.db.throughput.excludePause(p.task, d)
	return sleepContext(ctx, d)
}

func (p *pacer) restart() {
	p.mu.Lock()
	p.last = time.Now()
	p.mu.Unlock()
}

// flushLimiter is the compaction.Limiter of a flush. It applies a duty cycle but no limit on bytes.
type flushLimiter struct{ pacer }

// Wait implements compaction.Limiter.
func (t *flushLimiter) Wait(ctx context.Context, _ int) error {
	return t.pause(ctx, t.db.flushDutyCycle)
}
