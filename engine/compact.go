package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
	"github.com/cambiumdb/cambium/sstable/block"
)

// schedule starts a flush if one is due, and as many compactions as there are plans and free
// workers. It does not wait for them.
func (db *DB) schedule() {
	if db.readOnly || db.closed.Load() {
		return
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.ctx.Err() != nil {
		return
	}
	bg := &db.background
	if !bg.flushing && db.flushDue() && db.walErrors.cause() == nil {
		bg.flushing = true
		db.workers.Add(1)
		go db.flushLoop()
	}
	var due []compactionJob
	for bg.compacting < db.compactionThreads() && bg.manualWaiters == 0 && !time.Now().Before(bg.retryAt) {
		version := db.set.Current()
		plan := db.pickFitting(version, db.reservations)
		if plan == nil || !db.reservations.Reserve(plan) {
			version.Unref()
			if plan == nil && bg.compacting == 0 {
				bg.compactErr = nil // the failed compaction is no longer needed
			}
			break
		}
		bg.compacting++
		due = append(due, compactionJob{version: version, plan: plan, workers: 1, space: db.claimSpace(version, plan)})
	}
	for _, j := range due {
		j.workers += db.claimWorkers(j.plan)
		db.workers.Add(1)
		go db.compactionWorker(j)
	}
	db.changed.Broadcast()
}

// compactionThreads returns the number of goroutines that may compact now.
func (db *DB) compactionThreads() int {
	if _, backlog, busy := db.limiter.lastLoad(); busy && backlog < 1 {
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
	space   int64 // result of claimSpace
}

// claimWorkers claims as many idle workers as plan can use for subcompactions, and returns how many
// it claimed. The caller must hold db.mu.
func (db *DB) claimWorkers(plan *compaction.Plan) int {
	bg := &db.background
	n := min(db.compactionThreads()-bg.compacting, plan.MaxSubcompactions(db.targetFileBytes())-1)
	bg.compacting += max(0, n)
	return max(0, n)
}

// compactionWorker runs j and then schedules more work.
func (db *DB) compactionWorker(j compactionJob) {
	defer db.workers.Done()
	err := db.runPlan(db.ctx, j)
	if db.reportCorruption(err) { // no plan reads that file again, so there is nothing to retry
		if f := db.opts.Events.BackgroundError; f != nil {
			f(err)
		}
		err = nil
	}
	if errors.Is(err, ErrNoSpace) {
		db.measureSpace(0, false) // refills the reserve from the discarded output
	}
	db.compactionDone(j.plan, err)
	db.mu.Lock()
	db.background.compacting -= j.workers
	db.changed.Broadcast()
	db.mu.Unlock()
	if err != nil {
		db.sleep(db.opts.tuning.retryDelay)
	}
	db.schedule()
}

// compactionDone records the result of a compaction. It ignores errors after Close has begun, since
// Close cancels compactions.
func (db *DB) compactionDone(plan *compaction.Plan, err error) {
	if err == nil {
		db.backgroundDone(&db.background.compactErr, nil)
	} else if db.ctx.Err() == nil {
		db.backgroundDone(&db.background.compactErr, fmt.Errorf("compaction %s: %w", plan, err))
	}
}

// flushDone records the result of a flush.
func (db *DB) flushDone(err error) { db.backgroundDone(&db.background.flushErr, err) }

// backgroundDone stores err in *last and wakes the goroutines that wait for background work. It
// reports every error to Events.BackgroundError, but logs only the first of consecutive errors.
func (db *DB) backgroundDone(last *error, err error) {
	db.mu.Lock()
	bg := &db.background
	first := err != nil && *last == nil
	*last = err
	if err != nil {
		bg.retryAt = time.Now().Add(db.opts.tuning.retryDelay)
	}
	db.changed.Broadcast()
	db.mu.Unlock()
	if err == nil {
		return
	}
	if first {
		db.log.Error("flush or compaction failed; retrying", "err", err)
	}
	if f := db.opts.Events.BackgroundError; f != nil {
		f(classify(err))
	}
}

// runPlan runs a compaction and installs its result. It releases the job's reservation and version.
func (db *DB) runPlan(ctx context.Context, j compactionJob) (err error) {
	plan := j.plan
	wrote, endClaim := db.disk.useClaim(j.space)
	defer endClaim() // after the inputs are queued for deletion
	defer j.version.Unref()
	defer db.reservations.Release(plan)
	task := db.throughput.beginCompaction(plan)
	defer func() { db.throughput.end(task, 0, err) }()
	if err := db.recoverManifestWrite(); err != nil {
		return err
	}
	start := time.Now()
	first := plan.Inputs[0].Tables[0]
	attempt := db.dropAttempt(j.version, first) // before compactionEnv collects the snapshots
	env := db.compactionEnv(j.version)
	onTable, onBlob := env.OnTableWrite, env.OnBlobWrite
	env.OnTableWrite = func(level int, reason string, n int64) { wrote(n); onTable(level, reason, n) }
	env.OnBlobWrite = func(reason string, n int64) { wrote(n); onBlob(reason, n) }
	if env.Subcompactions = j.workers; !j.unpaced {
		env.Limiter = db.newCompactionLimiter(plan, task)
	}
	env.OnProgress = func(entries uint64) { db.throughput.advance(task, entries) }
	res, err := compaction.Run(ctx, env, plan)
	if err != nil {
		// The reservation keeps the plan from being picked again until the file is recorded.
		if err = classify(err); !db.reportCorruption(err) && errors.Is(err, ErrUnsupported) {
			db.reportUnsupported(ctx, j.version, plan)
		}
		return err
	}
	if res == nil {
		db.damage.recordDrop(first.Num, attempt)
		return nil
	}
	if err := db.fillStats(res.Edit); err != nil {
		db.removeOutputs(res.Edit)
		return err
	}
	now := db.set.Current()
	err = db.reservations.Verify(plan, now)
	now.Unref()
	if err != nil {
		db.removeOutputs(res.Edit)
		return err
	}
	dead := db.puncher.addPending(res.Dead)
	if err := db.install(res.Edit, func() {
		db.background.duration += time.Since(start)
		if plan.TrivialMove {
			db.background.moves++
		} else {
			db.background.compactions++
		}
	}); err != nil {
		db.puncher.cancelPending(dead)
		return err
	}
	db.commitGarbage(dead)
	info := CompactionInfo{
		Reason: plan.Reason, FromLevel: plan.Inputs[0].Level, ToLevel: plan.Output,
		OutputTables: len(res.Tables), BytesRead: res.BytesRead + res.BlobBytesRelocated, BytesWritten: res.BytesWritten + res.BlobBytesWritten,
		BlocksReused: res.BlocksReused, Start: start, Duration: time.Since(start),
	}
	for _, in := range plan.Inputs {
		info.InputTables += len(in.Tables)
	}
	db.log.Debug("compacted", "plan", plan.String(), "reason", plan.Reason, "read", info.BytesRead, "written", info.BytesWritten,
		"in", res.In, "out", res.Out, "dropped", res.Dropped.Total(), "took", info.Duration)
	if f := db.opts.Events.Compacted; f != nil {
		f(info)
	}
	return nil
}

// compactionEnv returns the environment for a flush or a compaction that starts from version.
func (db *DB) compactionEnv(version *manifest.Version) *compaction.Env {
	last, partitionSize := lastLevel(version), db.partitionSize(tableMetadataBytes(version))
	return &compaction.Env{
		FS:         db.reserve,
		Dir:        db.dir,
		NewFileNum: db.set.NewFileNum,
		OpenTable: func(t *manifest.Table) (*sstable.Reader, func(), error) {
			r, err := db.tables.acquire(t)
			if err != nil {
				return nil, nil, err
			}
			return r.Reader, r.release, nil
		},
		OpenBlob: func(num uint64) (*blob.Reader, func(), error) {
			r, err := db.tables.blob(num)
			return r, func() {}, err
		},
		WriterOptions: func(level int) sstable.WriterOptions {
			o := db.opts.tableOptions(level, last)
			o.DBID, o.PartitionSize = db.set.DBID(), partitionSize
			return o
		},
		TargetFileBytes:  db.disk.limitFile(db.targetFileBytes()),
		MaxReadahead:     db.budget.readahead,
		MinBlobSize:      max(0, db.opts.MinBlobSize),
		BlobCompression:  db.opts.Compression.blobCompression(),
		BlobFileBytes:    db.disk.limitFile(blobFileBytes(version, db.budget.memtable)),
		Cache:            db.cache,
		PrepopulateCache: db.prepopulateCache,
		Snapshots:        db.snapshotSeqs(),
		NowMillis:        db.nowMillis(),
		Version:          version,
		Damage:           db.damage.set(),
		OnTableWrite:     db.tableBytesWritten,
		OnBlobWrite:      func(reason string, n int64) { db.writeStats.add("blob", -1, reason, n) },
		Logger:           db.log,
	}
}

// Parameters of the tables that the engine writes.
const (
	tableBlockSize   = 4 << 10
	filterBitsPerKey = 10
)

// tableOptions returns the writer options for a table in the given level. last is the deepest level
// that contains data.
func (o *Options) tableOptions(level, last int) sstable.WriterOptions {
	compression := o.blockCompression(level, last)
	return sstable.WriterOptions{
		BlockSize:           tableBlockSize,
		RestartInterval:     16,
		Compression:         compression,
		AdaptiveCompression: o.Compression == DefaultCompression && compression == block.Zstd,
		BitsPerKey:          filterBitsPerKey,
		CreationTime:        uint64(time.Now().Unix()),
	}
}

// targetFileBytes returns the target size of a compaction's output tables. Half a memtable keeps
// compactions small, and the bounds keep the number of files reasonable.
func (db *DB) targetFileBytes() int64 {
	return min(64<<20, max(1<<20, db.budget.memtable/2)) >> db.opts.tuning.shrinkBits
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

func (db *DB) tableBytesWritten(level int, reason string, n int64) {
	if reason == compaction.ReasonFlush {
		db.writeStats.add("flush", 0, "", n)
	} else {
		db.writeStats.add("compaction", level, reason, n)
	}
}

// Compact flushes the memtables and then compacts every table that overlaps [lo, hi) into the last
// level. This reclaims the space of deleted, overwritten and expired entries, except those that an
// open snapshot still needs. A nil bound leaves that end of the range open, so Compact(nil, nil)
// compacts the whole database.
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
	if db.readOnly {
		return db.readOnlyError("compact")
	}
	if db.closed.Load() {
		return ErrClosed
	}
	if empty, err := checkRange("compact", lo, hi); empty || err != nil {
		return err
	}
	work, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(db.ctx, cancel)()
	err := db.compactRange(work, lo, hi)
	switch {
	case err == nil:
		return nil
	case db.closed.Load():
		return ErrClosed
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return err
}

// compactRange implements CompactContext. ctx must be cancelled when Close begins.
func (db *DB) compactRange(ctx context.Context, lo, hi []byte) error {
	if err := db.flush(ctx, true); err != nil {
		return err
	}
	defer db.wakeWhenDone(ctx)()
	db.mu.Lock()
	db.background.manual++
	db.mu.Unlock()
	defer func() {
		db.mu.Lock()
		db.background.manual--
		db.mu.Unlock()
		db.schedule()
	}()
	if err := db.compactOrPurge(ctx, lo, hi); err != nil {
		return fmt.Errorf("compact %s: %w", db.dir, err)
	}
	return nil
}

// compactLevels compacts the tables that overlap [lo, hi), from L0 down to their last level.
func (db *DB) compactLevels(ctx context.Context, lo, hi []byte) error {
	if err := db.recheckDamage(ctx, lo, hi); err != nil {
		return err
	}
	for level := range manifest.NumLevels {
		blocked := false
		plan, err := db.runManual(ctx, func(v *manifest.Version) *compaction.Plan {
			plan := compaction.Manual(v, lo, hi, level)
			if blocked = plan != nil && db.damage.set().Blocks(plan); blocked {
				return nil
			}
			return plan
		})
		if blocked || db.reportCorruption(err) {
			return db.compactAroundDamage(ctx, lo, hi)
		}
		if err != nil || plan != nil && plan.Final {
			return err
		}
	}
	return nil
}

// runManual runs the plan that pick returns, if any, first waiting for conflicting compactions. It
// calls pick with db.mu held, and again after each wait.
func (db *DB) runManual(ctx context.Context, pick func(*manifest.Version) *compaction.Plan) (*compaction.Plan, error) {
	for {
		db.mu.Lock()
		// Checked under mu, so that no worker starts after Close waits.
		if err := cmp.Or(db.ctx.Err(), ctx.Err()); err != nil {
			db.mu.Unlock()
			return nil, err
		}
		version := db.set.Current()
		plan := pick(version)
		if plan == nil {
			db.mu.Unlock()
			version.Unref()
			return nil, nil
		}
		if need := db.spaceNeeded(version, plan); plan.Reason != compaction.ReasonPurge && need > max(0, db.disk.compactionBudget.Load()) {
			db.mu.Unlock()
			version.Unref()
			return nil, errNoSpaceToRewrite
		}
		if !db.reservations.Reserve(plan) {
			version.Unref()
			db.background.manualWaiters++
			db.changed.Wait()
			db.background.manualWaiters--
			db.mu.Unlock()
			continue
		}
		extra := db.claimWorkers(plan)
		db.workers.Add(1)
		db.mu.Unlock()
		err := db.runPlan(ctx, compactionJob{version: version, plan: plan, workers: 1 + extra, space: db.claimSpace(version, plan)})
		if err == nil { // errors go to the caller only
			db.compactionDone(plan, nil)
		}
		db.workers.Done()
		db.mu.Lock()
		db.background.compacting -= extra
		db.changed.Broadcast()
		db.mu.Unlock()
		return plan, err
	}
}

// WaitIdle flushes the immutable memtables and blocks until no flush or compaction is running or
// due and all obsolete files are deleted. It does not flush the active memtable; call Flush first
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
		if err := db.waitBackground(ctx); err != nil || !db.set.InDoubt() {
			return err
		}
		// The output of a failed edit stays on disk until the next edit, and none is due.
		if err := db.recoverManifestWrite(); err != nil && !db.closed.Load() {
			return fmt.Errorf("wait idle %s: %w", db.dir, classify(err))
		}
	}
}

// waitBackground blocks until no background work is running or due.
func (db *DB) waitBackground(ctx context.Context) error {
	defer db.wakeWhenDone(ctx)()
	defer db.requestFlush(true)()
	defer db.measureSpace(0, true)
	db.mu.Lock()
	defer db.mu.Unlock()
	for {
		if db.closed.Load() {
			return ErrClosed
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		bg := &db.background
		if err := bg.err(); err != nil {
			return fmt.Errorf("wait idle %s: %w", db.dir, err)
		}
		if !bg.flushing && bg.compacting == 0 && bg.manual == 0 && !db.disk.purges.running && len(db.immutable) == 0 && !db.workDue() && !db.obsolete.busy() && !db.puncher.rebuilding.Load() {
			return nil
		}
		db.changed.Wait()
	}
}

// workDue reports whether there is a compaction to run. The caller must hold db.mu.
func (db *DB) workDue() bool {
	version := db.set.Current()
	defer version.Unref()
	return db.pickFitting(version, nil) != nil
}

// pickCompaction returns the most urgent plan that does not conflict with busy and reads no damaged
// file, or nil. In order of priority, it considers delete-only compactions, urgent blob garbage
// collection, the policy's plan, other blob garbage collection, compactions that only reclaim
// space, and merges of small files. It returns nil if the policy's plan is postponed. The caller
// must hold db.mu.
func (db *DB) pickCompaction(version *manifest.Version, busy *compaction.Reservations) *compaction.Plan {
	db.background.postponed = false
	damage := db.damage.set()
	if damage != nil {
		busy = busy.Avoiding(damage)
		if plan := db.pickDrop(version, busy); plan != nil {
			return plan
		}
	}
	if plan := compaction.PickDeleteOnly(version, busy, db.nowMillis()); plan != nil {
		return plan
	}
	blobs, reclaimed, rebuilding := damage.CollectableBlobs(version), db.puncher.reclaimedBytes(), db.puncher.rebuilding.Load()
	if !rebuilding && compaction.BlobGCUrgent(blobs, reclaimed) {
		if plan := compaction.PickBlobGC(blobs, reclaimed, busy, db.compactionOptions()); plan != nil {
			return plan
		}
	}
	if plan := db.policyFor(version, db.tablesOnlySeq()).Pick(version, busy); plan != nil {
		if db.background.postponed = damage == nil && db.shouldPostponeL0(plan); db.background.postponed {
			return nil
		}
		return plan
	}
	if !rebuilding {
		if plan := compaction.PickBlobGC(blobs, reclaimed, busy, db.compactionOptions()); plan != nil {
			return plan
		}
	}
	oldest := ikey.MaxSeq
	db.snaps.mu.Lock()
	if len(db.snaps.seqs) > 0 {
		oldest = db.snaps.seqs[0]
	}
	db.snaps.mu.Unlock()
	now := compaction.PickContext{NowMillis: db.nowMillis(), OldestSnapshot: oldest}
	if plan := compaction.PickSpaceReclaim(version, busy, now, db.compactionOptions()); plan != nil {
		return plan
	}
	return compaction.PickSmallFiles(version, busy, db.compactionOptions())
}

// bulkL0Tables is the number of tables that L0 collects during bulk writes.
const bulkL0Tables = 8

// shouldPostponeL0 reports whether plan is a leveled L0 compaction that should wait for more
// tables. Every L0 compaction rewrites the base level, so merging more tables at once writes fewer
// bytes. A plan waits only during bulk writes, which arrive at a quarter or more of the rate at
// which compactions drain L0. It does not wait if the compaction debt already delays writes, or if
// the last compaction failed. The caller must hold db.mu.
func (db *DB) shouldPostponeL0(plan *compaction.Plan) bool {
	in := plan.Inputs[0]
	if db.opts.Compaction != Leveled || in.Level != 0 || len(in.Tables) >= bulkL0Tables || plan.TrivialMove || db.background.flushWaiters > 0 {
		return false
	}
	writes, backlog, _ := db.limiter.lastLoad()
	if writes < idleWriteRate || backlog >= 1 || db.background.compactErr != nil {
		return false
	}
	db.throughput.mu.Lock()
	defer db.throughput.mu.Unlock()
	return 4*writes >= db.throughput.drain.rate(time.Now())
}

// compactionOptions sizes the LSM tree by the bytes in one flush. The base level is only slightly
// larger than that: every L0 compaction rewrites it, so a larger base level would cost as much
// write amplification as it saves in the levels below.
func (db *DB) compactionOptions() compaction.Options {
	return compaction.Options{
		BaseBytes:       max(4<<20, db.budget.flushBytes()*5/4) >> db.opts.tuning.shrinkBits,
		TargetFileBytes: db.targetFileBytes(),
		SmallFileBytes:  db.smallFileBytes(),
	}
}

func (db *DB) newPolicy() compaction.Policy {
	switch o := db.compactionOptions(); db.opts.Compaction {
	case Tiered:
		return compaction.NewTiered(o)
	case LazyLeveled:
		return compaction.NewLazyLeveled(o)
	default:
		return compaction.NewLeveled(o)
	}
}

func (db *DB) nowMillis() uint64 { return uint64(max(0, db.opts.Clock.Now().UnixMilli())) }
