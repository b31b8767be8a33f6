package engine

import (
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/memory"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

const (
	// idleTicks is the number of ticks without a write after which the database is idle.
	idleTicks = 3
	// trimTicks is the number of ticks without a write after which the WAL is trimmed.
	trimTicks = 10
	// statsTicks is the number of ticks between saves of the cumulative write statistics.
	statsTicks = 10
)

// maintenanceLoop does the periodic work that no write triggers. On each tick it may:
//
//   - grow the block cache into memory that the memtables no longer use;
//   - save the cumulative write statistics;
//   - flush the memtables if other databases need the memory;
//   - shrink the WAL, and free all its spare space if the database is idle;
//   - resize the reserve, and purge tables if the disk is full;
//   - schedule compactions that were postponed, or that seeks have made due.
func (db *DB) maintenanceLoop() {
	last, idle := db.visibleSeq.Load(), 0
	var lastReadOverhead int64
	for n := 1; db.ctx.Err() == nil; n++ {
		db.scheduler.Sleep(db.opts.tuning.maintenanceInterval)
		end := db.scheduler.BeginMaintenance()
		db.pool.ChargeWAL(db.visibleSeq.Load())
		db.pool.ResizeBlockCache(true)
		if db.queue.stageMu.TryLock() { // a write that holds it may be stalled
			_ = db.flushIfPoolFull() // the WAL's error handler reports a failure
			db.queue.stageMu.Unlock()
		}
		if n%statsTicks == 0 {
			db.cumulativeStats.save(false)
		}
		if seq := db.visibleSeq.Load(); seq != last {
			last, idle = seq, 0
		} else {
			idle++
		}
		db.walSpace.shrink()
		db.spaceKeeper.check(idle >= idleTicks || (db.walSpace.history.lightTicks >= trimTicks && n%trimTicks == 0))
		db.load.sample() // for CompactionThreads and hasBulkWrites
		if idle == trimTicks {
			db.walSpace.trim()
		}
		var readOverhead int64
		for _, f := range db.families.all() {
			readOverhead += f.significantReadOverhead()
		}
		if readOverhead != lastReadOverhead || db.scheduler.State().LastPick.Postponed {
			db.scheduler.Schedule()
		}
		lastReadOverhead = readOverhead
		end()
	}
}

// hasRoomForImmutable reports whether the budget allows another immutable memtable. A database also
// looks idle while its flushes fail and it rejects all writes.
func (db *DB) hasRoomForImmutable() bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	return len(db.immutable) < db.budget.maxImmutable
}

// Background work competes with reads and writes for CPU and disk. While the database is busy, a
// pacer limits a flush to a duty cycle that is just high enough to keep up with the writes. The
// flush takes longer but adds less to tail latency. Options.PaceCompactions does the same for
// compactions.

// pacedWarmUpPause is the sstable.WarmUpLimiter.PauseFactor with Options.PaceCompactions.
const pacedWarmUpPause = 49

// loadMonitor samples the application's reads and writes, and derives from them how fast background
// work should run.
type loadMonitor struct {
	db         *DB
	limiter    *pacing.RateLimiter // also holds the last sample
	lastGets   atomic.Int64        // readCounters.gets at the last sample
	recentGets atomic.Bool         // gets grew between the last two samples
}

// sample measures the load and updates the rate limiter, at most once per pacing.SampleInterval.
func (m *loadMonitor) sample() {
	db := m.db
	now := time.Now()
	if !m.limiter.SampleDue(now) {
		return
	}
	states, err := db.loadReadStates()
	if err != nil {
		return // the database is closing
	}
	defer states.unref()
	backlog := 0.0
	for _, rs := range states {
		policy := rs.family.settings.compaction
		limits := policy.runLimits()
		backlog = max(backlog, pacing.Fraction(float64(limits.Count(rs.version)), float64(limits.Slow)/3, float64(limits.Slow)))
		if policy == Leveled {
			backlog = max(backlog, pacing.Fraction(float64(rs.debt()), 0, pacing.DebtSlow*float64(db.budget.flushBytes())))
		}
	}
	gets := db.reads.gets.Load()
	recentGets := m.lastGets.Swap(gets) != gets
	m.recentGets.Store(recentGets)
	read := recentGets || db.openIterators.Load() > 0
	user, compacted := db.writeStats.compactionCost()
	m.limiter.Sample(user, compacted, read, float64(db.opts.CompactionRate), backlog, now)
}

// hasBulkWrites reports whether writes arrive at a quarter or more of the rate at which compactions
// drain L0. It returns false if the compaction debt already delays them.
func (m *loadMonitor) hasBulkWrites() bool {
	writes, backlog, _ := m.limiter.LastLoad()
	if writes < pacing.IdleWriteRate || backlog >= 1 {
		return false
	}
	return 4*writes >= m.db.throughput.DrainRate()
}

// flushDutyCycle returns the duty cycle of the running flush. It is 1 if the database is idle, a
// caller is waiting for the flush, or writes are waiting for the memory pool.
func (m *loadMonitor) flushDutyCycle() float64 {
	db := m.db
	m.sample()
	writes, _, busy := m.limiter.LastLoad()
	if !busy || db.scheduler.State().FlushWaiters > 0 || db.pool.Exceeds(memory.StopThreshold) {
		return 1
	}
	groups := db.loadMemtableGroups()
	if groups == nil {
		return 1 // the database is closing
	}
	p := db.stall.writeController(groups)
	return pacing.DutyCycle(pacing.MinDutyCycle, writes, p.FlushRate, p.MemtableBacklog)
}

// compactionDutyCycle returns the duty cycle of a compaction. It is 0.5 while a flush is the
// bottleneck for writes. Otherwise it is 1, unless Options.PaceCompactions is set. Compactions are
// unpaced by default because, in a program that mostly runs the engine, reads gain more from fewer
// sorted runs than they lose to the compaction. A paced compaction gets at least minDutyCycle.
func (m *loadMonitor) compactionDutyCycle(minDutyCycle float64) float64 {
	db := m.db
	groups := db.loadMemtableGroups()
	if groups == nil {
		return 1 // the database is closing
	}
	if len(groups) == 1 && !db.opts.PaceCompactions {
		return 1 // no flush is running, so the state of the column families does not matter
	}
	p := db.stall.writeController(groups)
	if p.FlushRemaining > 0 && p.MemtableBacklog >= max(0.5, p.RunBacklog, p.DebtBacklog) {
		return 0.5
	}
	writes, backlog, busy := m.limiter.LastLoad()
	if !db.opts.PaceCompactions || !busy || p.DebtBacklog > 0 || m.mayHaveWaiters() {
		return 1
	}
	return pacing.DutyCycle(minDutyCycle, writes, p.DrainRate, backlog)
}

// mayHaveWaiters reports whether a caller may be waiting for the running compactions. That can be a
// manual compaction, WaitIdle, or a write that needs the disk space which they have claimed.
func (m *loadMonitor) mayHaveWaiters() bool {
	db := m.db
	s := db.scheduler.State()
	return s.Pauses > 0 || s.FlushWaiters > 0 || db.disk.NearlyFull.Load() || db.disk.CompactionBlocked.Load()
}

// verifyShare returns the fraction of Options.VerifyRate that Verify may use now.
func (m *loadMonitor) verifyShare() float64 {
	if !m.db.opts.PaceCompactions {
		return 1
	}
	m.sample()
	if _, _, busy := m.limiter.LastLoad(); busy {
		return pacing.MinDutyCycle
	}
	return 1
}

// newCompactionLimiter returns the limiter of the compaction that task tracks.
func (m *loadMonitor) newCompactionLimiter(plan *compaction.Plan, task *pacing.Task) compaction.Limiter {
	// The backlog measures only the urgency of routine compactions. Others get a higher minimum.
	minDutyCycle := pacing.MinDutyCycle
	if plan.IsRoutine() {
		minDutyCycle = pacing.MinRoutineDutyCycle
	}
	pacer := pacing.NewPacer(task, func() float64 { return m.compactionDutyCycle(minDutyCycle) })
	return m.limiter.ForCompaction(plan, pacer, m.sample)
}
