package engine

import (
	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// smallFileBytes returns the size below which tables and blob files are merged. It is far below the
// size of a flush, so that a sequential load is not rewritten.
func (db *DB) smallFileBytes() int64 {
	target := db.disk.LimitFile(db.opts.targetFileBytes()) // a merge must not produce small files again
	return max(target/64, min(target/16, 64<<10, db.budget.memtable/4))
}

// pickCheapCompaction returns a plan that reduces the number of files and reads at most about one
// table's worth of data, or nil. The caller must hold db.mu.
func (f *Family) pickCheapCompaction(version *manifest.Version) *compaction.Plan {
	db := f.db
	o := f.compactionOptions()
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
