package engine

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
//   - schedule compactions that were postponed.
func (db *DB) maintenanceLoop() {
	last, idle := db.visibleSeq.Load(), 0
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
		db.load.sample() // for compactionThreads and hasBulkWrites
		if idle == trimTicks {
			db.walSpace.trim()
		}
		if db.scheduler.State().LastPick.Postponed {
			db.scheduler.Schedule()
		}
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
