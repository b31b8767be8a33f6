package engine

import (
	"slices"

	"github.com/cambiumdb/cambium/internal/manifest"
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
//   - flush the memtables of an idle database, if that lets compactions reclaim space;
//   - flush the memtables if other databases need the memory;
//   - free the preallocated WAL space of an idle database;
//   - resize the reserve, and purge tables if the disk is full;
//   - schedule compactions that were postponed, and for values that have expired.
func (db *DB) maintenanceLoop() {
	last, idle := db.visibleSeq.Load(), 0
	reclaimDue := true // flushWouldReclaimSpace has not been asked since the last write
	for n := 1; db.ctx.Err() == nil; n++ {
		db.scheduler.sleep(db.opts.tuning.maintenanceInterval)
		db.pool.resizeBlockCache(db.loadMemtableGroups(), true)
		if db.queue.stageMu.TryLock() { // a write that holds it may be stalled
			_ = db.flushIfPoolFull() // the WAL's error handler reports a failure
			db.queue.stageMu.Unlock()
		}
		if n%statsTicks == 0 {
			db.cumulativeStats.save(false)
		}
		if seq := db.visibleSeq.Load(); seq != last {
			last, idle, reclaimDue = seq, 0, true
		} else {
			idle++
		}
		db.checkSpace(idle >= idleTicks)
		db.sampleLoad() // for compactionThreads and shouldPostponeL0
		if reclaimDue && idle >= idleTicks && db.hasRoomForImmutable() {
			if slices.ContainsFunc(db.families.all(), (*Family).flushWouldReclaimSpace) {
				_ = db.flush(db.ctx, false) // the flusher reports its own errors
			}
			reclaimDue = false
		}
		if idle == trimTicks {
			db.trimWAL()
		}
		if db.scheduler.state().lastPick.postponed || db.hasExpiringValues() {
			db.scheduler.schedule()
		}
	}
}

// hasRoomForImmutable reports whether the budget allows another immutable memtable. A database also
// looks idle while its flushes fail and it rejects all writes.
func (db *DB) hasRoomForImmutable() bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	return len(db.immutable) < db.budget.maxImmutable
}

// trimWAL frees the WAL's preallocated space and its recycled segments.
func (db *DB) trimWAL() {
	db.queue.stageMu.Lock() // prevents writes to the WAL and its replacement
	defer db.queue.stageMu.Unlock()
	if err := db.wal.Trim(); err != nil {
		db.log.Warn("cannot free the preallocated space of the WAL", "err", err)
	}
}

// hasExpiringValues reports whether any table contains a value with a TTL.
func (db *DB) hasExpiringValues() bool {
	versions := db.set.All()
	defer versions.Unref()
	return slices.ContainsFunc(versions.Tables(), func(t *manifest.Table) bool { return t.Stats.MaxExpiry != 0 })
}

// flushWouldReclaimSpace reports whether the memtables contain a range tombstone, or enough
// tombstones and values with a TTL to free an estimated 1% of the data in memtables and on disk.
func (f *Family) flushWouldReclaimSpace() bool {
	rs, err := f.loadReadState()
	if err != nil {
		return false
	}
	defer rs.unref()
	var deletesAndTTLs, all, reclaimable float64
	ranges := 0
	for m := range rs.memtables() {
		n, bytes := float64(m.deletesAndTTLs.Load()), float64(m.Bytes())
		deletesAndTTLs += n
		all += bytes
		reclaimable += bytes * n / float64(max(1, m.Count()))
		ranges += m.RangeDels().Len()
	}
	var entries uint64
	for _, t := range slices.Concat(rs.version.Levels[:]...) {
		entries += t.Stats.Entries
	}
	bytes := sizesOf(rs.version).stored
	all += float64(bytes)
	reclaimable += float64(bytes) * min(1, deletesAndTTLs/float64(max(1, entries)))
	return ranges > 0 || 100*reclaimable > all
}
