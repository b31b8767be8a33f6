package engine

import (
	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/manifest"
)

// smallFileBytes returns the size below which tables and blob files are merged. It is far below the
// size of a flush, so that a sequential load is not rewritten.
func (db *DB) smallFileBytes() int64 {
	target := db.disk.limitFile(db.opts.targetFileBytes()) // a merge must not produce small files again
	return max(target/64, min(target/16, 64<<10, db.budget.memtable/4))
}

// crowdedL0 is the number of L0 tables from which Open compacts before it returns.
const crowdedL0 = 8

// runCheapCompactions runs a bounded amount of compactions during Open. Each Open adds a table with
// the replayed writes. A program that closes the database after a few writes leaves no time for
// background compactions, so its files would otherwise pile up.
func (f *Family) runCheapCompactions() {
	db, o := f.db, f.compactionOptions()
	for budget := o.TargetFileBytes; budget > 0; {
		db.mu.Lock()
		version := f.version()
		plan := f.pickCheapCompaction(version, o)
		reserved := false
		if plan != nil {
			_, fits := db.disk.fits(f.spaceNeeded(version, plan))
			reserved = fits && f.reservations.Reserve(plan)
		}
		db.mu.Unlock()
		if !reserved {
			version.Unref()
			return
		}
		budget -= o.SmallFileBytes
		if !plan.TrivialMove {
			budget -= plan.Bytes()
		}
		job := compactionJob{version: version, plan: plan, workers: 1, unpaced: true}
		if err := f.runPlan(db.ctx, job); err != nil && !db.reportCorruption(err) {
			return // a background compaction will retry and report the error
		}
	}
}

// pickCheapCompaction returns a plan that reduces the number of files and reads at most about one
// table's worth of data, or nil. The caller must hold db.mu.
func (f *Family) pickCheapCompaction(version *manifest.Version, o compaction.Options) *compaction.Plan {
	db := f.db
	defer db.panicked.recoverAfter()
	damage := db.damage.set()
	busy := f.reservations.Avoiding(damage)
	if len(version.Levels[0]) >= crowdedL0 {
		plan := f.policyFor(version, db.flushedSeq).Pick(version, busy)
		if plan != nil && !plan.TrivialMove && plan.Bytes() > o.TargetFileBytes {
			plan = compaction.PickIntraL0(version, damage, db.flushedSeq, o)
		}
		if plan != nil {
			return plan
		}
	}
	return compaction.PickSmallFiles(version, busy, o)
}
