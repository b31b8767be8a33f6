package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/scheduler"
)

// Compact flushes the memtables and then compacts the keys in [lo, hi) into the last level. This
// reclaims the space of deleted, overwritten and expired entries, except those that an open
// snapshot still needs. It also applies the CompactionFilter. A nil bound leaves that end of the
// range open. A range applies to the default column family, but Compact(nil, nil) compacts the
// whole database with all its families.
//
// Compact rewrites only tables that overlap the range. Only Compact(nil, nil) also rewrites the
// blob files that contain garbage. A range leaves that garbage to hole punching and to garbage
// collection.
//
// Compact works in slices of a few tables, and automatic compactions run between them. If the disk
// has no room for a slice, Compact reclaims the space by rewriting one table at a time, and may
// leave the tables in their levels.
//
// Compact blocks until it has deleted the old tables that no reader is using. Reads and writes may
// continue meanwhile. Most programs never need to call it, because the database compacts itself in
// the background.
//
// If a table in the range is damaged, Compact compacts all the others and returns ErrCorruption.
func (db *DB) Compact(lo, hi []byte) error { return db.CompactContext(context.Background(), lo, hi) }

// CompactContext is like Compact, but stops and returns ctx.Err() when ctx is done. The slices that
// it has finished stay compacted, and its unfinished output is removed. Cancellation is not a
// background error, and the database keeps working.
func (db *DB) CompactContext(ctx context.Context, lo, hi []byte) error {
	if lo != nil || hi != nil {
		return db.defaultFamily.CompactContext(ctx, lo, hi)
	}
	var incomplete error
	defer db.scheduler.BeginManual()()
	for _, f := range db.families.all() { // the default family is first, and a flush covers them all
		reschedule := db.scheduler.NoteSchedules()
		err := f.compact(ctx, nil, nil, f == db.defaultFamily)
		reschedule()
		switch {
		case errors.Is(err, ErrCorruption), errors.Is(err, ErrInvalidArgument): // the other families may succeed
			incomplete = cmp.Or(incomplete, err)
		case err != nil && !errors.Is(err, ErrNoFamily):
			return err
		}
	}
	return incomplete
}

// Compact is like DB.Compact, but compacts only this family. It still flushes the memtables of all
// families.
func (f *Family) Compact(lo, hi []byte) error { return f.CompactContext(context.Background(), lo, hi) }

// CompactContext is like DB.CompactContext, for this family only.
func (f *Family) CompactContext(ctx context.Context, lo, hi []byte) error {
	defer f.db.scheduler.BeginManual()()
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
	earlierPanic := f.filterPanic.Load()
	var err error
	if flush {
		err = f.db.flush(work)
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
	f.db.waitForRemovals(work)
	if latest := f.filterPanic.Load(); latest != earlierPanic {
		return fmt.Errorf("compact %s: %w", f.db.dir, *latest)
	}
	return nil
}

// compactLevels compacts the tables that overlap [lo, hi), one slice at a time. It drops the
// damaged tables that have been deleted, and returns ErrCorruption if others remain in the range.
func (f *Family) compactLevels(ctx context.Context, lo, hi []byte) error {
	if err := f.recheckDamage(ctx, lo, hi); err != nil {
		return err
	}
	db := f.db
	f.manualCompactions.Add(1)
	defer f.manualCompactions.Add(-1)
	o := f.compactionOptions()
	o.TargetFileBytes = db.disk.LimitFile(o.TargetFileBytes)
	version := f.version()
	manual := compaction.NewManual(version, lo, hi, o)
	version.Unref()
	var drop *compaction.Plan
	pick := func(v *manifest.Version) *compaction.Plan {
		damage := db.damage.set()
		if drop = damage.PickDrop(v, nil, db.damage.triedDrops(damage, v, &db.snaps)); drop != nil {
			return drop
		}
		return manual.Next(v, db.damage.set(), db.disk.Room())
	}
	installed := func(res *compaction.Result) {
		if drop == nil {
			manual.Advance(res.Tables)
		}
	}
	for {
		// Concurrent calls wait here, because a wait in the scheduler pauses automatic compactions.
		if err := f.sliceTurn.Acquire(ctx, 1); err != nil {
			return err
		}
		f.probe(manual)
		reschedule := db.scheduler.NoteSchedules()
		plan, err := f.runManual(ctx, pick, installed)
		failed := err != nil && !errors.Is(err, errDamageRecorded)
		if plan != nil && !failed {
			reschedule()
		}
		f.sliceTurn.Release(1)
		if failed {
			return err
		}
		if plan == nil {
			return f.skippedDamage(lo, hi)
		}
	}
}

// probe calls manual.Probe, unless Close has begun and may release the files.
func (f *Family) probe(manual *compaction.Manual) {
	if !f.db.scheduler.BeginWork() {
		return
	}
	defer f.db.scheduler.Workers.Done()
	defer f.db.panicked.recoverAfter()
	version := f.version()
	defer version.Unref()
	manual.Probe(f.compactionEnv(version))
}

// leaveToManual reports whether automatic compactions should wait for a call of Compact, which
// would rewrite their output. They wait only while no writes need them.
func (f *Family) leaveToManual(v *manifest.Version) bool {
	if f.manualCompactions.Load() == 0 || len(v.Levels[0]) > 0 {
		return false
	}
	_, backlog, _ := f.db.load.limiter.LastLoad()
	return backlog < 1
}

// runManual runs the plan that pick returns, if any, first waiting for the compactions that have
// its tables or its disk space. It calls pick with db.mu held, and again after each wait. installed
// may be nil, and receives the result once it is in the tree.
func (f *Family) runManual(
	ctx context.Context, pick func(*manifest.Version) *compaction.Plan, installed func(*compaction.Result),
) (plan *compaction.Plan, err error) {
	db := f.db
	var tooLarge, measured bool
	next := func() (job *scheduler.Job, due bool) {
		version := f.version()
		defer version.Unref()
		plan = func() *compaction.Plan {
			defer db.panicked.recoverAfter()
			return pick(version)
		}()
		if db.panicked.err() != nil { // arbitrary comparisons may have produced an invalid plan
			plan = nil
		}
		if plan == nil {
			return nil, false
		}
		now, alone := db.disk.Fits(f.spaceNeeded(version, plan))
		purge := plan.Reason == compaction.ReasonPurge // has its own budget
		tooLarge = !alone && !purge
		if tooLarge {
			return nil, false
		}
		if now || purge {
			job = f.reserveJob(version, plan, func(j compactionJob) error {
				j.installed = installed
				return f.runPlan(ctx, j)
			})
		}
		measured = false // a wait for other compactions makes the measurement stale
		return job, true
	}
	for {
		switch err = db.scheduler.RunManual(ctx, next); {
		case plan == nil:
			return nil, cmp.Or(err, db.panicked.err())
		case err != nil || !tooLarge:
			return plan, err
		case measured:
			return nil, errNoSpaceToRewrite
		}
		db.waitForRemovals(ctx) // the inputs of the previous compaction may not be deleted yet
		db.disk.Measure(0, false)
		measured = true
	}
}
