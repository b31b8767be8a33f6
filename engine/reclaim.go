package engine

import (
	"context"
	"math"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/memory"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

// Reclaiming space.
//
// A compaction policy reacts to the bytes that are written, but a small delete or the passing of
// time can turn any amount of data into garbage. On each tick, reclaimer.loop therefore:
//
//  1. updates each family's compaction.Survey, which looks up sampled keys among the new writes;
//  2. flushes the memtables, if their entries hide enough garbage to pay for that; and
//  3. publishes a compaction.Garbage, from which pickCompaction takes the worthwhile plans.

// surveyBudget limits the work of one tick; see compaction.SurveyEnv.Budget.
const surveyBudget = 16 << 10

// Writes are heavy if they reach heavyBytes within heavyTicks.
const (
	heavyTicks = 3
	heavyBytes = heavyTicks * pacing.IdleWriteRate
)

// reclaimer holds the state that the surveys of all families share.
type reclaimer struct {
	db      *DB
	wake    chan struct{}
	lock    *semaphore.Weighted // held during a survey; guards the fields below and Family.survey
	ages    writeAges
	next    int   // index of the family with which the next survey starts
	charged int64 // memory of the samples

	heavy       bool
	windowStart time.Time
	userBytes   int64 // written before windowStart
}

func newReclaimer(db *DB) reclaimer {
	return reclaimer{db: db, wake: make(chan struct{}, 1), lock: semaphore.NewWeighted(1)}
}

// noteWrites updates r.heavy from the total bytes that the application has written.
func (r *reclaimer) noteWrites(userBytes int64, window time.Duration) {
	if heavy := r.windowStart.IsZero() || userBytes-r.userBytes >= heavyBytes; heavy || time.Since(r.windowStart) >= window {
		r.heavy = heavy
		r.windowStart = time.Now()
		r.userBytes = userBytes
	}
}

// familySurvey is the survey of one column family.
type familySurvey struct {
	compaction.Survey
	last      surveyInputs // of the last survey that was complete
	failed    bool
	heapBytes int64
	awaiting  int64 // the benefit of a flush, in bytes
}

// surveyInputs is the state that determines a family's garbage, apart from the time.
type surveyInputs struct {
	generation, lastSeq, flushedSeq, recentSeq, snapshotSum uint64
	heavy                                                   bool
}

// writeAges tells old writes from recent ones.
type writeAges struct {
	marks     []seqMark // oldest first
	recentSeq uint64    // all earlier writes have reached compaction.GarbageAge
}

// seqMark records the times at which the writes up to seq were visible.
type seqMark struct {
	seq          uint64
	system, user time.Time // user is from Options.Clock, which may jump or stand still
}

// markInterval is the precision of writeAges. Each change of recentSeq causes a survey.
const markInterval = 10 * time.Second

func (m seqMark) since(earlier seqMark) time.Duration {
	return max(m.system.Sub(earlier.system), m.user.Sub(earlier.user))
}

// restore counts the writes before Open as old if they were in a table compaction.GarbageAge ago.
// Otherwise garbage would never age in a program that keeps the database open only briefly.
func (a *writeAges) restore(tables []*manifest.Table, now time.Time) {
	for _, t := range tables {
		if t.CreationTime > 0 && now.Sub(time.Unix(int64(t.CreationTime), 0)) >= compaction.GarbageAge {
			a.recentSeq = max(a.recentSeq, t.LargestSeq+1)
		}
	}
}

func (a *writeAges) advance(now seqMark) {
	for len(a.marks) > 0 && now.since(a.marks[0]) >= compaction.GarbageAge {
		a.recentSeq = a.marks[0].seq + 1
		a.marks = a.marks[1:]
	}
	if n := len(a.marks); now.seq >= a.recentSeq && (n == 0 || now.since(a.marks[n-1]) >= markInterval) {
		a.marks = append(a.marks, now)
	}
}

func (r *reclaimer) loop() {
	db := r.db
	for {
		select {
		case <-db.ctx.Done():
			return
		case <-r.wake:
		case <-time.After(db.opts.tuning.maintenanceInterval):
		}
		if r.surveyGarbage(db.ctx, surveyBudget) {
			db.tryStartFlush()
		}
	}
}

// surveyAfterFlush starts a survey if a flush of the given size may have overwritten much of the
// database. A fast writer can do that several times between two ticks.
func (r *reclaimer) surveyAfterFlush(bytes int64) {
	if bytes >= max(heavyBytes, r.db.families.sizes.Load().Stored/8) {
		select {
		case r.wake <- struct{}{}:
		default:
		}
	}
}

// surveyGarbage updates the estimates of all families, and schedules the compactions that they call
// for. It reports whether a flush is worthwhile.
func (r *reclaimer) surveyGarbage(ctx context.Context, budget int) (flush bool) {
	db := r.db
	if !db.scheduler.BeginWork() {
		return false
	}
	defer db.scheduler.Workers.Done()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(db.ctx, cancel)()
	_, flush = r.survey(ctx, budget, 0)
	return flush
}

// survey implements surveyGarbage, and also reports whether a compaction is worthwhile. seed is
// compaction.SurveyEnv.Seed. The caller must keep Close from releasing the files.
func (r *reclaimer) survey(ctx context.Context, budget int, seed uint64) (due, flush bool) {
	db := r.db
	defer db.panicked.recoverAfter()
	if db.opts.tuning.noSurveys || r.lock.Acquire(ctx, 1) != nil {
		return false, false
	}
	defer r.lock.Release(1)
	defer db.scheduler.BeginMaintenance()()
	if r.windowStart.IsZero() { // the first survey
		versions := db.set.All()
		r.ages.restore(versions.Tables(), db.now())
		versions.Unref()
		r.next = int(seed % math.MaxInt16)
	}
	r.ages.advance(seqMark{db.visibleSeq.Load(), time.Now(), db.now()})
	user, _ := db.writeStats.compactionCost()
	r.noteWrites(user, heavyTicks*db.opts.tuning.maintenanceInterval)
	var benefit, heapBytes int64
	families := db.families.all()
	first := r.next % len(families)
	for _, f := range slices.Concat(families[first:], families[:first]) {
		if budget > 0 {
			r.next++
			due = f.surveyGarbage(ctx, &budget, seed) || due
		}
		benefit += f.survey.awaiting
		heapBytes += f.survey.heapBytes
	}
	db.pool.Charge(memory.Other, heapBytes-r.charged)
	r.charged = heapBytes
	if due {
		db.scheduler.Schedule()
	}
	// The memtables count half, because they need a flush some day. Even a tiny flush adds a table
	// to L0, and thereby leads to compactions.
	return due, compaction.MaxCostPerByte*benefit > db.loadMemtableGroups().bytes()/2+db.smallFileBytes()
}

// surveyGarbage updates f.garbage, and reports whether it calls for a compaction. It subtracts its
// work from budget. The caller must hold reclaimer.lock.
func (f *Family) surveyGarbage(ctx context.Context, budget *int, seed uint64) (due bool) {
	db, s := f.db, &f.survey
	db.mu.Lock()
	flushedSeq := db.flushedSeq
	db.mu.Unlock()
	rs, visibleSeq, err := f.loadReadStateAndSeq()
	if err != nil {
		return false
	}
	defer rs.unref()
	env := &compaction.SurveyEnv{
		Env: f.compactionEnv(rs.version), RangeDels: db.tables.RangeDels, Budget: *budget, Seed: seed,
		VisibleSeq: visibleSeq, FlushedSeq: flushedSeq, RecentSeq: db.reclaimer.ages.recentSeq, HeavyWrites: db.reclaimer.heavy,
	}
	inputs := surveyInputs{generation: rs.version.Generation(), flushedSeq: flushedSeq, recentSeq: env.RecentSeq, heavy: env.HeavyWrites}
	for _, seq := range env.Snapshots {
		if seq < visibleSeq {
			inputs.snapshotSum += seq + 1
		}
	}
	for m := range rs.memtables() {
		env.Memtables = append(env.Memtables, m.Memtable)
		inputs.lastSeq = max(inputs.lastSeq, min(m.lastSeq.Load(), visibleSeq))
	}
	if inputs == s.last && !expiresBy(manifest.Versions{rs.version}, env.NowMillis) {
		return false
	}
	s.last = surveyInputs{}
	err = s.Update(ctx, env)
	if err == nil && env.Budget > 0 {
		s.last = inputs
	}
	if err != nil && !db.damage.reportCorruption(classify(err)) && !s.failed && ctx.Err() == nil {
		db.log.Warn("cannot estimate the garbage in tables; retrying", "family", f.meta.Name, "err", err)
	}
	s.failed = err != nil
	s.heapBytes = s.HeapBytes()
	*budget = env.Budget

	tolerated := f.settings.compaction.toleratedGarbage()
	garbage := s.Garbage(env, tolerated)
	f.garbage.Store(garbage)
	env.FlushedSeq = math.MaxUint64
	s.awaiting = 0
	if flushed := s.Garbage(env, tolerated); flushed.Pick(rs.version, nil) != nil {
		s.awaiting = flushed.Bytes - garbage.Bytes
	}
	return garbage.Pick(rs.version, nil) != nil
}

// toleratedGarbage returns the share of garbage up to which a family reclaims only cheap space.
func (c Compaction) toleratedGarbage() float64 {
	if c == Tiered {
		return 1.0 / 3
	}
	return 1.0 / 8
}

// expiresBy reports whether a value in a table expires at or before the given Unix milliseconds.
func expiresBy(versions manifest.Versions, millis uint64) bool {
	return slices.ContainsFunc(versions.Tables(), func(t *manifest.Table) bool { return t.Stats.Expiring > 0 && t.Stats.MinExpiry <= millis })
}
