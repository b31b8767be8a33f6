package engine

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/rangedel"
)

// Reclaiming space.
//
// A compaction policy reacts to the bytes that are written, but a small delete or the passing of
// time can turn any amount of data into garbage. On each tick, reclaimLoop therefore:
//
//  1. updates each family's compaction.Survey, which looks up sampled keys among the new writes;
//  2. flushes the memtables, if their entries hide enough garbage to pay for that; and
//  3. publishes a compaction.Garbage, from which pickCompaction takes the worthwhile plans.

// surveyBudget limits the work of one tick; see compaction.SurveyEnv.Budget.
const surveyBudget = 16 << 10

const (
	busyTicks = 3
	busyBytes = busyTicks * idleWriteRate
)

// reclaimer holds the state that the surveys of all families share.
type reclaimer struct {
	mu   sync.Mutex // held during a survey; guards the fields below and Family.survey
	ages writeAges
	next int // index of the family with which the next survey starts

	busy        bool // the application wrote busyBytes during the last busyTicks
	windowStart time.Time
	userBytes   int64 // written before windowStart
}

// noteWrites updates r.busy from the total bytes that the application has written.
func (r *reclaimer) noteWrites(userBytes int64, window time.Duration) {
	if busy := r.windowStart.IsZero() || userBytes-r.userBytes >= busyBytes; busy || time.Since(r.windowStart) >= window {
		r.busy = busy
		r.windowStart = time.Now()
		r.userBytes = userBytes
	}
}

// familySurvey is the survey of one column family.
type familySurvey struct {
	compaction.Survey
	last     surveyInputs // of the last survey that was complete
	expiring bool         // that survey saw values with a TTL
	awaiting int64        // the benefit of a flush, in bytes
}

// surveyInputs is the state that determines a family's garbage, apart from the time.
type surveyInputs struct {
	generation, visibleSeq, flushedSeq, recentSeq, snapshotSum uint64
	busy                                                       bool
}

// writeAges tells old writes from recent ones. The writes before Open count from the first tick.
type writeAges struct {
	marks     []seqMark // oldest first
	recentSeq uint64    // all earlier writes have reached compaction.GarbageAge
}

// seqMark records the times at which the writes up to seq were visible.
type seqMark struct {
	seq          uint64
	system, user time.Time // user is from Options.Clock, which may jump or stand still
}

func (a *writeAges) advance(now seqMark) {
	for len(a.marks) > 0 && max(now.system.Sub(a.marks[0].system), now.user.Sub(a.marks[0].user)) >= compaction.GarbageAge {
		a.recentSeq = a.marks[0].seq + 1
		a.marks = a.marks[1:]
	}
	if n := len(a.marks); now.seq >= a.recentSeq && (n == 0 || now.seq > a.marks[n-1].seq) {
		a.marks = append(a.marks, now)
	}
}

func (db *DB) reclaimLoop() {
	for sleepContext(db.ctx, db.opts.tuning.maintenanceInterval) == nil {
		if db.surveyGarbage(db.ctx, surveyBudget) {
			db.tryStartFlush()
		}
	}
}

// surveyAfterFlush starts a survey if a flush of the given size may have overwritten much of the
// database. A fast writer can do that several times between two ticks.
func (db *DB) surveyAfterFlush(bytes int64) {
	if bytes >= max(busyBytes, db.families.sizes.Load().stored/8) && db.scheduler.beginWork() {
		go func() {
			defer db.scheduler.workers.Done()
			db.surveyGarbage(db.ctx, surveyBudget)
		}()
	}
}

// surveyGarbage updates the estimates of all families, and schedules the compactions that they call
// for. It reports whether a flush is worthwhile.
func (db *DB) surveyGarbage(ctx context.Context, budget int) (flush bool) {
	defer db.panicked.recoverAfter()
	r := &db.reclaimer
	if db.opts.tuning.noSurveys || lockContext(ctx, &r.mu) != nil {
		return false
	}
	defer r.mu.Unlock()
	r.ages.advance(seqMark{db.visibleSeq.Load(), time.Now(), db.now()})
	user, _ := db.writeStats.compactionCost()
	r.noteWrites(user, busyTicks*db.opts.tuning.maintenanceInterval)
	var benefit int64
	due := false
	families := db.families.all()
	first := r.next % len(families)
	for _, f := range slices.Concat(families[first:], families[:first]) {
		if budget > 0 {
			r.next++
			due = f.surveyGarbage(ctx, &budget) || due
		}
		benefit += f.survey.awaiting
	}
	if due {
		db.scheduler.schedule()
	}
	// The memtables count half, because they need a flush some day. Even a tiny flush adds a table
	// to L0, and thereby leads to compactions.
	return compaction.MaxCostPerByte*benefit > db.loadMemtableGroups().bytes()/2+db.smallFileBytes()
}

// surveyGarbage updates f.garbage, and reports whether it calls for a compaction. It subtracts its
// work from budget. The caller must hold reclaimer.mu.
func (f *Family) surveyGarbage(ctx context.Context, budget *int) (due bool) {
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
		Env: f.compactionEnv(rs.version), RangeDels: db.tables.rangeDels, Budget: *budget,
		VisibleSeq: visibleSeq, FlushedSeq: flushedSeq, RecentSeq: db.reclaimer.ages.recentSeq, Busy: db.reclaimer.busy,
	}
	inputs := surveyInputs{generation: rs.version.Generation(), visibleSeq: visibleSeq, flushedSeq: flushedSeq, recentSeq: env.RecentSeq, busy: env.Busy}
	for _, seq := range env.Snapshots {
		inputs.snapshotSum += seq + 1
	}
	if inputs == s.last && !s.expiring {
		return false
	}
	for m := range rs.memtables() {
		env.Memtables = append(env.Memtables, m.Memtable)
	}
	if err := s.Update(ctx, env); err != nil {
		db.reportCorruption(classify(err)) // after any other error, the next tick retries
	} else if env.Budget > 0 {
		s.last = inputs
	}
	*budget = env.Budget
	s.expiring = hasExpiringValues(manifest.Versions{rs.version})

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

// hasExpiringValues reports whether any table contains a value with a TTL.
func hasExpiringValues(versions manifest.Versions) bool {
	return slices.ContainsFunc(versions.Tables(), func(t *manifest.Table) bool { return t.Stats.MaxExpiry != 0 })
}

// rangeDels returns the range tombstones of t, truncated to its bounds.
func (ts *tableCache) rangeDels(t *manifest.Table) (*rangedel.Set, error) {
	r, err := ts.acquire(t)
	if err != nil {
		return nil, err
	}
	defer r.release()
	return r.rangeDels, nil
}
