package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/lineage"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/scheduler"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
	"github.com/cambiumdb/cambium/sstable/block"
)

// backgroundWork implements scheduler.Source for a DB, without adding to its exported methods.
type backgroundWork struct{ db *DB }

// NextCompaction implements scheduler.Source.
func (w backgroundWork) NextCompaction(pick *scheduler.Pick) (_ *scheduler.Job, due bool) {
	f, version, plan := w.db.pickPlan(pick, true)
	if plan == nil {
		return nil, false
	}
	defer version.Unref()
	return f.reserveJob(version, plan, f.runAutomatic), true
}

// pickPlan returns the next compaction of any column family, or nils. If concurrent is true, the
// plan avoids the running compactions. The caller must hold db.mu, and unref the version.
func (db *DB) pickPlan(pick *scheduler.Pick, concurrent bool) (*Family, *manifest.Version, *compaction.Plan) {
	// The free space does not reflect a quota, so a failed compaction is the only sign of one.
	blocked := db.disk.Limited() && errors.Is(pick.LastErr, ErrNoSpace)
	defer func() { db.disk.CompactionBlocked.Store(blocked) }()
	for _, f := range db.families.byUrgency(pick.Round) {
		version, busy := f.version(), f.reservations
		if !concurrent {
			busy = nil
		}
		plan, skipped := f.pickFitting(pick, version, busy)
		blocked = blocked || skipped
		if plan != nil {
			return f, version, plan
		}
		version.Unref()
	}
	return nil, nil, nil
}

// byUrgency returns the families in the order in which they may compact. Those whose sorted runs
// delay writes come first, and the others follow round-robin. The caller must hold DB.mu.
func (s *familySet) byUrgency(round int) []*Family {
	all := s.all()
	if len(all) == 1 {
		return all
	}
	backlog := func(f *Family) float64 {
		return f.settings.compaction.runLimits().Backlog(f.readState.Load().version, 0)
	}
	first := round % len(all)
	all = slices.Concat(all[first:], all[:first])
	slices.SortStableFunc(all, func(a, b *Family) int { return cmp.Compare(backlog(b), backlog(a)) })
	return all
}

// CompactionThreads implements scheduler.Source.
func (w backgroundWork) CompactionThreads() int {
	db := w.db
	if _, backlog, busy := db.load.limiter.LastLoad(); busy && backlog < 1 {
		return db.opts.CompactionThreads
	}
	return db.opts.CompactionThreads + db.opts.tuning.spareThreads
}

// compactionJob is a reserved plan, the version that it was picked from, and the number of workers
// assigned to it.
type compactionJob struct {
	version *manifest.Version
	plan    *compaction.Plan
	workers int
	unpaced bool  // ignore the rate limit
	space   int64 // bytes passed to diskspace.Accountant.Claim
	// installed, if not nil, receives the result once it is in the tree.
	installed func(*compaction.Result)
	// install, if not nil, replaces the call of DB.install.
	install  func(*manifest.Edit) error
	backfill *backfill // the one that was running when the plan was picked, or nil
}

// reserveJob reserves the tables and the disk space of plan, and returns a job that calls run. It
// returns nil if another compaction has the tables. The caller must hold db.mu.
func (f *Family) reserveJob(version *manifest.Version, plan *compaction.Plan, run func(compactionJob) error) *scheduler.Job {
	if !f.reservations.Reserve(plan) {
		return nil
	}
	version.Ref() // runPlan releases it
	space := f.spaceNeeded(version, plan)
	f.db.disk.Claim(space)
	backfill := f.db.backfill
	return &scheduler.Job{MaxWorkers: plan.MaxSubcompactions(f.compactionOptions()), Run: func(workers int) error {
		return run(compactionJob{version: version, plan: plan, workers: workers, space: space, backfill: backfill})
	}}
}

// runAutomatic is like runPlan, but returns only the errors that call for a retry.
func (f *Family) runAutomatic(j compactionJob) error {
	err := f.runPlan(f.ctx, j)
	if err == nil || !f.db.set.HasFamily(f.meta.ID) {
		return nil
	}
	optional := j.plan.Reason == compaction.ReasonReads && f.ctx.Err() == nil
	if optional {
		f.readOverhead.Store(0)
	}
	if optional || errors.Is(err, errDamageRecorded) {
		notify(f.db, f.db.opts.Events.BackgroundError, err)
		return nil
	}
	return fmt.Errorf("compaction %s: %w", j.plan, err)
}

// BackgroundError implements scheduler.Source.
func (w backgroundWork) BackgroundError(err error, first bool) {
	if first {
		w.db.log.Error("flush or compaction failed; retrying", "err", err)
	}
	notify(w.db, w.db.opts.Events.BackgroundError, classify(err))
}

// errDamageRecorded matches the error of a compaction that has found a damaged input. No plan reads
// that file again, so the next compaction can start at once.
var errDamageRecorded = errors.New("the damaged file has been recorded")

// runPlan runs a compaction and installs its result. It releases the job's reservation and version.
func (f *Family) runPlan(ctx context.Context, j compactionJob) (err error) {
	db := f.db
	plan := j.plan
	wrote, endClaim := db.disk.UseClaim(j.space)
	defer endClaim() // after the inputs are queued for deletion
	// The next compaction must not count on the space that the outputs have taken. After an error,
	// the measurement refills the reserve from the discarded outputs.
	defer func() {
		if err != nil || !plan.TrivialMove {
			db.disk.Measure(0, false)
		}
	}()
	defer j.version.Unref()
	defer f.reservations.Release(plan)
	// Until a damaged input is recorded, the reservation keeps other plans and a repair from it.
	defer func() {
		if err != nil && db.damage.reportCorruption(err) {
			err = dberr.Wrap(errDamageRecorded, err, err.Error())
		}
	}()
	task := db.throughput.BeginCompaction(plan)
	defer func() { db.throughput.End(task, 0, err) }()
	if err := db.recoverManifestWrite(); err != nil {
		return err
	}
	if !plan.TrivialMove {
		db.log.Debug("compacting", "family", f.meta.Name, "plan", plan.String(), "reason", plan.Reason)
	}
	start := time.Now()
	var attempt dropAttempt
	if plan.DropIfDeleted {
		attempt = newDropAttempt(plan.Inputs[0].Tables[0], j.version, &db.snaps) // before compactionEnv collects the snapshots
	}
	env := f.compactionEnv(j.version)
	env.ReadDeadTables = f.mayBePinnedByTransaction()
	j.backfill.protect(env)
	if j.install == nil {
		env.Filter = f.compactionFilter()
	}
	db.recordLineage(env, lineage.Lineage{}, plan.Inputs)
	env.PrepopulateCache = f.cachePrepopulator(j.version, plan.Inputs)
	onTable, onBlob := env.OnTableWrite, env.OnBlobWrite
	env.OnTableWrite = func(level int, reason string, n int64) {
		wrote(n)
		onTable(level, reason, n)
	}
	env.OnBlobWrite = func(reason string, n int64) {
		wrote(n)
		onBlob(reason, n)
	}
	env.Subcompactions = j.workers
	if !j.unpaced {
		env.Limiter = db.load.newCompactionLimiter(plan, task)
	}
	env.OnProgress = func(entries uint64) { db.throughput.Advance(task, entries) }
	res, err := db.runCompaction(ctx, env, plan)
	if err != nil {
		err = classify(cmp.Or(db.panicked.err(), err))
		if errors.Is(err, ErrUnsupported) {
			db.damage.reportUnsupported(ctx, j.version, plan)
		}
		return err
	}
	if res == nil {
		db.damage.recordDrop(plan.Inputs[0].Tables[0].Num, attempt)
		return nil
	}
	if err := db.tables.FillStats(res.Edit); err != nil {
		db.removeOutputs(res.Edit)
		return err
	}
	now := f.version()
	err = f.reservations.Verify(plan, now)
	now.Unref()
	if err != nil {
		db.removeOutputs(res.Edit)
		return err
	}
	dead := db.puncher.addPending(f.meta.ID, res.Dead)
	if err := f.installCompaction(j, env, res, start); err != nil {
		db.puncher.cancelPending(dead)
		return err
	}
	db.puncher.commitPending(dead)
	if j.installed != nil {
		j.installed(res)
	}
	info := CompactionInfo{
		Family: f.meta.Name, Reason: plan.Reason, FromLevel: plan.Inputs[0].Level, ToLevel: plan.Output,
		OutputTables: len(res.Tables), BytesRead: res.BytesRead + res.BlobBytesRelocated, BytesWritten: res.BytesWritten + res.BlobBytesWritten,
		BlocksReused: res.BlocksReused, Start: start, Duration: time.Since(start),
	}
	for _, in := range plan.Inputs {
		info.InputTables += len(in.Tables)
	}
	db.log.Debug("compacted", "family", info.Family, "plan", plan.String(), "reason", plan.Reason, "read", info.BytesRead, "written", info.BytesWritten,
		"in", res.In, "out", res.Out, "dropped", res.Dropped.Total(), "took", info.Duration)
	notify(db, db.opts.Events.Compacted, info)
	return nil
}

// installCompaction installs and counts the result of a job that began at start.
func (f *Family) installCompaction(j compactionJob, env *compaction.Env, res *compaction.Result, start time.Time) error {
	if j.install != nil {
		return j.install(res.Edit)
	}
	db := f.db
	return db.install(familyEdits{res.Edit}, func() {
		if res.Filtered > 0 {
			f.invalidateReadCaches()
			db.publishToNewReaders(func(s *snapshotState) {
				// A backfill's snapshot must see compactions remove tombstones; see clearKeys.
				if s.seq >= env.Filter.FromSeq && s.use != forBackfill {
					s.pin(f)
				}
			})
		}
		if j.plan.Inputs[0].Level == 0 && j.plan.Output > 0 {
			f.readOverhead.Store(0)
		}
		db.completed.Duration += time.Since(start)
		if j.plan.TrivialMove {
			db.completed.Moves++
		} else {
			db.completed.Compactions++
		}
	})
}

// compactionEnv returns the environment for a flush or a compaction that starts from version.
func (f *Family) compactionEnv(version *manifest.Version) *compaction.Env {
	db := f.db
	last, partitionSize := lastLevel(version), db.partitionSize(db.families.sizes.Load().Metadata)
	env := &compaction.Env{
		FS:         db.reserve,
		Dir:        db.dir,
		NewFileNum: db.set.NewFileNum,
		OpenTable: func(t *manifest.Table) (*sstable.Reader, func(), error) {
			r, err := db.tables.Acquire(t)
			if err != nil {
				return nil, nil, err
			}
			return r.Reader, r.Release, nil
		},
		OpenBlob: func(num uint64) (*blob.Reader, func(), error) {
			r, err := db.tables.Blob(f.meta.ID, num)
			return r, func() {}, err
		},
		WriterOptions: func(level int) sstable.WriterOptions {
			o := db.opts.tableOptions(&f.settings, level, last)
			o.DBID, o.PartitionSize = db.set.DBID(), partitionSize
			return o
		},
		TargetFileBytes:  db.disk.LimitFile(db.opts.targetFileBytes()),
		LastFileBytes:    f.lastFileBytes.Load(),
		MaxFoldBytes:     int(min(LimitValueBytes, max(DefaultMaxValueBytes, db.opts.MemoryBudget/64))),
		MaxReadahead:     db.pool.BufferBytes(512),
		WriteBuffer:      db.pool.WriteBuffer(),
		MinBlobSize:      max(0, f.settings.minBlobSize),
		BlobCompression:  f.settings.compression.blobCompression(),
		BlobFileBytes:    db.disk.LimitFile(blobFileBytes(version, db.budget.memtable)),
		Cache:            db.cache,
		PrepopulateCache: f.cachePrepopulator(version, nil),
		Snapshots:        db.snapshotSeqs(),
		NowMillis:        db.nowMillis(),
		Version:          version,
		Damage:           db.damage.set(),
		OnTableWrite:     db.writeStats.addTable,
		OnBlobWrite:      func(reason string, n int64) { db.writeStats.add("blob", -1, reason, n) },
		Logger:           db.log,
	}
	if m := f.settings.merge; m != nil {
		env.Merger = merger{m}
	}
	return env
}

// compactionFilter returns the filter for one compaction, or nil if the family has none. It is also
// nil during Open and Close, when the program may not have the state on which its rule relies.
func (f *Family) compactionFilter() *compaction.Filter {
	filter := f.settings.filter
	if filter.Drop == nil || !f.db.opened.Load() || f.db.closed.Load() {
		return nil
	}
	var report sync.Once
	drop := func(key, value []byte) bool {
		defer func() {
			if p := recover(); p != nil {
				report.Do(func() { f.reportFilterPanic(key, p) })
			}
		}()
		return filter.Drop(slices.Clip(key), slices.Clip(value))
	}
	return &compaction.Filter{Drop: drop, KeysOnly: filter.KeysOnly, FromSeq: f.db.snaps.firstUnseenSeq()}
}

func (f *Family) reportFilterPanic(key []byte, p any) {
	err := errorf(ErrInvalidArgument, "the compaction filter of column family %q panicked for key %s, which is kept: %v", f.meta.Name, quoteKey(key), p)
	f.filterPanic.Store(&err)
	f.db.log.Error("the compaction filter panicked", "err", err)
	notify(f.db, f.db.opts.Events.BackgroundError, err)
}

// Parameters of the tables that the engine writes.
const (
	tableBlockSize   = 4 << 10
	filterBitsPerKey = 10
)

// tableOptions returns the writer options for a table in the given level. last is the deepest level
// that contains data.
func (o *Options) tableOptions(s *familySettings, level, last int) sstable.WriterOptions {
	compression := s.compression.blockCompression(level, last)
	if o.DisableWALAndL0Compression && level == 0 {
		compression = block.None
	}
	return sstable.WriterOptions{
		BlockSize:           tableBlockSize,
		RestartInterval:     16,
		Compression:         compression,
		AdaptiveCompression: s.compression == DefaultCompression && compression == block.Zstd,
		BitsPerKey:          filterBitsPerKey,
		ListKeys:            o.nodeOptions().ListL0Keys && level == 0,
		Prefix:              s.prefix,
		MergeOperator:       operatorName(s.mergeText),
		CreationTime:        uint64(time.Now().Unix()),
	}
}

// targetFileBytes returns the target size of a compaction's output tables. Half a memtable keeps
// compactions small, and the bounds keep the number of files reasonable. The deep levels of a large
// tree have larger tables; see compaction.LastFileBytes.
func (o *Options) targetFileBytes() int64 {
	return min(64<<20, max(1<<20, o.MemtableSize/2)) >> o.tuning.shrinkBits
}

// blobFileBytes returns the target size of a blob file. It starts at the size of a memtable and
// grows with the total size of the blob files, which limits their number.
func blobFileBytes(v *manifest.Version, memtable int64) int64 {
	var total uint64
	for _, b := range v.Blobs {
		total += b.Bytes
	}
	return min(256<<20, max(memtable, int64(total/128)))
}

// lastLevel returns the deepest level of v that contains a table, or 0 if there is none.
func lastLevel(v *manifest.Version) int {
	for level := len(v.Levels) - 1; level > 0; level-- {
		if len(v.Levels[level]) > 0 {
			return level
		}
	}
	return 0
}

// WaitIdle flushes the immutable memtables and blocks until no flush or compaction is running or
// due and all obsolete files are deleted. It does not flush the active memtables; call Flush first
// for that.
//
// WaitIdle returns ctx.Err() if ctx is done first. If the last flush or compaction failed, it
// returns that error, and the database keeps retrying. A damaged file is not such an error, because
// compactions continue without it. On a read-only database it returns nil
// immediately.
func (db *DB) WaitIdle(ctx context.Context) error {
	if db.readOnly && !db.closed.Load() {
		return nil
	}
	for {
		picks := db.scheduler.State().Picks
		if err := db.waitBackground(ctx); err != nil {
			return err
		}
		db.reclaimer.surveyGarbage(ctx, math.MaxInt)
		if db.scheduler.State().Picks != picks || ctx.Err() != nil {
			continue
		}
		if !db.set.InDoubt() {
			return nil
		}
		// The output of a failed edit stays on disk until the next edit, and none is due.
		if err := db.recoverManifestWrite(); err != nil && !db.closed.Load() {
			return fmt.Errorf("wait idle %s: %w", db.dir, classify(err))
		}
	}
}

// waitBackground blocks until no background work is running or due.
func (db *DB) waitBackground(ctx context.Context) error {
	defer context.AfterFunc(ctx, db.scheduler.Wake)()
	defer db.scheduler.RequestFlush()()
	defer db.disk.Measure(0, true)
	db.mu.Lock()
	defer db.mu.Unlock()
	for {
		if db.closed.Load() {
			return ErrClosed
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		s := db.scheduler.StateLocked()
		if err := s.Err(); err != nil {
			return fmt.Errorf("wait idle %s: %w", db.dir, err)
		}
		if s.Idle() && len(db.immutable) == 0 {
			if _, version, plan := db.pickPlan(db.scheduler.BeginPick(), false); plan != nil {
				version.Unref()
			} else if !db.obsolete.busy() && !db.puncher.rebuilding.Load() {
				return nil
			}
		}
		db.changed.Wait()
	}
}

// pickCompaction collects the inputs of compaction.Pick, and returns its plan. The caller must hold
// db.mu.
func (f *Family) pickCompaction(pick *scheduler.Pick, version *manifest.Version, busy *compaction.Reservations) *compaction.Plan {
	db := f.db
	defer db.panicked.recoverAfter()
	damage, flushedSeq := db.damage.set(), db.tablesOnlySeq()
	var readOverhead int64
	if pick.MayPostpone { // a caller that waits for compactions does not need optional ones
		readOverhead = f.significantReadOverhead()
	}
	plan, postponed := compaction.Pick(compaction.State{
		Version:         version,
		Busy:            busy,
		Policy:          f.policyFor(version, flushedSeq),
		Options:         f.compactionOptions(),
		Garbage:         f.garbage.Load(),
		Reclaimed:       db.puncher.reclaimedBytes(),
		BlobsUnknown:    db.puncher.rebuilding.Load(),
		MaxRangeDeletes: db.pool.MaxRangeDeletes(),
		ReadOverhead:    readOverhead,
		NowMillis:       db.nowMillis(),
		FlushedSeq:      flushedSeq,
		Damage:          damage,
		DropTried:       db.damage.triedDrops(damage, version, &db.snaps),
		AwaitsRepair:    damage != nil && f.awaitsRepair(version),
		KeepDeadTables:  db.backfill != nil || f.mayBePinnedByTransaction(),
		DiskBlocked:     db.disk.CompactionBlocked.Load(),
		LeaveToManual:   f.leaveToManual(version),
		DelaysWrites:    f.settings.compaction.runLimits().Backlog(version, 0) > 0,
		BulkWrites:      pick.MayPostpone && db.load.hasBulkWrites(),
		AfterRestart:    pick.MayPostpone && db.scheduler.StateLocked().FlushAttempts == 0,
	})
	pick.Postponed = pick.Postponed || postponed
	return plan
}

// baseLevelFlushes is the target size of the base level, in full flushes.
const baseLevelFlushes = 4

// compactionOptions sizes the LSM tree by the family's bytes in one flush. The base level is as
// large as the L0 tables that trigger a compaction. With a smaller base level, the next compaction
// would immediately rewrite most of that data. A larger one makes every L0 compaction cost more.
func (f *Family) compactionOptions() compaction.Options {
	db := f.db
	return compaction.Options{
		BaseBytes:       max(4<<20, db.budget.flushBytes()*baseLevelFlushes*f.flushShare.Load()/wholeShare) >> db.opts.tuning.shrinkBits,
		TargetFileBytes: db.opts.targetFileBytes(),
		LastFileBytes:   f.lastFileBytes.Load(),
		SmallFileBytes:  db.smallFileBytes(),
	}
}

func (db *DB) nowMillis() uint64 { return uint64(max(0, db.now().UnixMilli())) }

// policyFor returns the policy that compacts version. No memtable may hold a sequence number up to
// flushedSeq, which matters only for Pick.
func (f *Family) policyFor(version *manifest.Version, flushedSeq uint64) compaction.Policy {
	o := f.compactionOptions()
	if d := f.db.damage.set(); len(d.Tables(version)) > 0 {
		return compaction.NewAroundDamage(o, d, flushedSeq)
	}
	if f.settings.compaction == Tiered {
		return compaction.NewTiered(o)
	}
	return compaction.NewLeveled(o)
}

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
