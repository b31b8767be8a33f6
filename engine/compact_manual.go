package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/manifest"
)

// Compact flushes the memtables and then compacts every table that overlaps [lo, hi) into the last
// level. This reclaims the space of deleted, overwritten and expired entries, except those that an
// open snapshot still needs. A nil bound leaves that end of the range open. A range applies to the
// default column family, but Compact(nil, nil) compacts the whole database with all its families.
//
// If the disk has no room for the merged tables, Compact reclaims the space by rewriting one table
// at a time, and may leave the tables in their levels.
//
// Compact blocks until it is done. Reads and writes may continue meanwhile. Most programs never
// need to call it, because the database compacts itself in the background.
//
// If a table in the range is damaged, Compact compacts all the others and returns ErrCorruption.
func (db *DB) Compact(lo, hi []byte) error { return db.CompactContext(context.Background(), lo, hi) }

// CompactContext is like Compact, but stops and returns ctx.Err() when ctx is done. The levels that
// it has finished stay compacted, and its unfinished output is removed. Cancellation is not a
// background error, and the database keeps working.
func (db *DB) CompactContext(ctx context.Context, lo, hi []byte) error {
	if lo != nil || hi != nil {
		return db.defaultFamily.CompactContext(ctx, lo, hi)
	}
	var damage error
	defer db.scheduler.beginManual()()
	for _, f := range db.families.all() { // the default family is first, and a flush covers them all
		before := db.scheduler.schedules.Load()
		err := f.compact(ctx, nil, nil, f == db.defaultFamily)
		// Scheduling visits all families, so repeat it only if this step may have held it up.
		if db.scheduler.schedules.Load() != before {
			db.scheduler.schedule()
		}
		switch {
		case errors.Is(err, ErrCorruption):
			damage = cmp.Or(damage, err)
		case err != nil && !errors.Is(err, ErrNoFamily):
			return err
		}
	}
	return damage
}

// Compact is like DB.Compact, but compacts only this family. It still flushes the memtables of all
// families.
func (f *Family) Compact(lo, hi []byte) error { return f.CompactContext(context.Background(), lo, hi) }

// CompactContext is like DB.CompactContext, for this family only.
func (f *Family) CompactContext(ctx context.Context, lo, hi []byte) error {
	defer f.db.scheduler.beginManual()()
	return f.compact(ctx, lo, hi, true)
}

// compact implements CompactContext. It flushes the memtables only if flush is true.
func (f *Family) compact(ctx context.Context, lo, hi []byte, flush bool) error {
	if f.db.readOnly {
		return f.db.readOnlyError("compact")
	}
	if err := f.usable(); err != nil {
		return err
	}
	if empty, err := checkRange(f.meta.Order, "compact", lo, hi); empty || err != nil {
		return err
	}
	work, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(f.ctx, cancel)()
	var err error
	if flush {
		err = f.db.flush(work, true)
	}
	if err == nil {
		if err = f.compactOrPurge(work, lo, hi); err != nil {
			err = fmt.Errorf("compact %s: %w", f.db.dir, err)
		}
	}
	if err != nil {
		f.db.installMu.Lock() // waits for a drop that has caused the error
		defer f.db.installMu.Unlock()
		return cmp.Or(f.usable(), ctx.Err(), err)
	}
	return nil
}

// compactLevels compacts the tables that overlap [lo, hi), from L0 down to their last level.
func (f *Family) compactLevels(ctx context.Context, lo, hi []byte) error {
	if err := f.recheckDamage(ctx, lo, hi); err != nil {
		return err
	}
	for level := range manifest.NumLevels {
		blocked := false
		plan, err := f.runManual(ctx, func(v *manifest.Version) *compaction.Plan {
			plan := compaction.Manual(v, lo, hi, level)
			if blocked = plan != nil && f.db.damage.set().Blocks(plan); blocked {
				return nil
			}
			return plan
		})
		if blocked || f.db.reportCorruption(err) {
			return f.compactAroundDamage(ctx, lo, hi)
		}
		if err != nil || (plan != nil && plan.Final) {
			return err
		}
	}
	return nil
}

// runManual runs the plan that pick returns, if any, first waiting for the compactions that have
// its tables or its disk space. It calls pick with db.mu held, and again after each wait.
func (f *Family) runManual(ctx context.Context, pick func(*manifest.Version) *compaction.Plan) (plan *compaction.Plan, err error) {
	db := f.db
	var tooLarge, measured bool
	next := func() (job *backgroundJob, due bool) {
		version := f.version()
		defer version.Unref()
		plan = func() *compaction.Plan {
			defer db.panicked.recoverAfter()
			return pick(version)
		}()
		if plan == nil {
			return nil, false
		}
		now, alone := db.disk.fits(f.spaceNeeded(version, plan))
		purge := plan.Reason == compaction.ReasonPurge // has its own budget
		tooLarge = !alone && !purge
		if tooLarge {
			return nil, false
		}
		if now || purge {
			job = f.reserveJob(version, plan, func(j compactionJob) error { return f.runPlan(ctx, j) })
		}
		measured = false // a wait for other compactions makes the measurement stale
		return job, true
	}
	for {
		switch err = db.scheduler.runManual(ctx, next); {
		case plan == nil:
			return nil, cmp.Or(err, db.panicked.err())
		case err != nil || !tooLarge:
			return plan, err
		case measured:
			return nil, errNoSpaceToRewrite
		}
		db.waitForRemovals(ctx) // the inputs of the previous compaction may not be deleted yet
		db.disk.measure(0, false)
		measured = true
	}
}
