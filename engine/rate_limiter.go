package engine

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/compaction"
)

// limiterInputs holds the measurements from which the compaction rate limit is computed.
type limiterInputs struct {
	fixedRate float64 // Options.CompactionRate; 0 selects the adaptive limit
	writeRate float64 // application writes, in bytes per second
	writeAmp  float64 // bytes written by compactions per application byte
	backlog   float64 // from 0 (no backlog) to 1 (writes are about to be delayed)
}

// Parameters of the adaptive limit. Rates are in bytes per second. Compactions are unlimited while
// the application writes less than idleWriteRate, and are never limited to less than
// minCompactionRate. minWriteAmp is a floor for the measured write amplification, which starts at
// 0.
const (
	idleWriteRate     = 1 << 20
	minCompactionRate = 64 << 20
	minWriteAmp       = 2
	headroom          = 1.5 // margin over the break-even rate, so that compaction debt shrinks
)

// limit returns the bytes per second that all compactions together may write. The adaptive limit is
// infinite if the application writes little. Otherwise it is enough to reduce the compaction debt,
// and rises with the backlog.
func (l limiterInputs) limit() float64 {
	switch {
	case l.fixedRate > 0:
		return l.fixedRate
	case l.writeRate < idleWriteRate || l.backlog >= 1:
		return math.Inf(1)
	}
	return max(minCompactionRate, headroom*l.writeRate*max(minWriteAmp, l.writeAmp)/(1-l.backlog))
}

// rateLimiter is a token bucket for the bytes that compactions write. It serves L0 compactions
// first, because an L0 backlog slows reads and then writes. Flushes bypass it, because they free
// memory for new writes. It also holds the latest sample of the load.
type rateLimiter struct {
	mu         sync.Mutex // guards the fields below
	rate       float64    // bytes per second
	tokens     float64    // bytes that may be written now; negative if overdrawn
	lastRefill time.Time  // when tokens was last updated
	l0Waiters  int        // waiting L0 compactions

	lastSample time.Time // when rate was last computed
	userBytes  int64     // application bytes at lastSample
	writes     ewmaRate
	busy       bool    // there were reads or writes between the last two samples
	backlog    float64 // limiterInputs.backlog at lastSample
}

// The load is sampled every sampleInterval, and the write rate is averaged over writeRateWindow.
// The bucket holds at most maxBurst worth of tokens.
const (
	sampleInterval  = 100 * time.Millisecond
	writeRateWindow = time.Second
	maxBurst        = 50 * time.Millisecond
)

func newRateLimiter(now time.Time) *rateLimiter {
	l := &rateLimiter{rate: math.Inf(1), lastRefill: now, writes: newEWMARate(0, writeRateWindow)}
	l.writes.begin(now)
	return l
}

// take consumes n tokens and returns 0 if the caller may write now. Otherwise it consumes nothing
// and returns how long to wait before retrying.
func (l *rateLimiter) take(n int, fromL0 bool, now time.Time) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if math.IsInf(l.rate, 1) {
		l.tokens, l.lastRefill = 0, now
		return 0
	}
	l.tokens = min(l.tokens+l.rate*now.Sub(l.lastRefill).Seconds(), l.rate*maxBurst.Seconds())
	l.lastRefill = now
	if l.tokens >= 0 && (fromL0 || l.l0Waiters == 0) {
		l.tokens -= float64(n)
		return 0
	}
	return min(sampleInterval, timerGranularity+time.Duration(max(0, -l.tokens)/l.rate*float64(time.Second)))
}

// sampleDue reports whether it is time to call sample again.
func (l *rateLimiter) sampleDue(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return now.Sub(l.lastSample) >= sampleInterval
}

// sample recomputes the rate. user and compacted are the total bytes written so far by the
// application and by compactions. read is whether there were reads since the last sample.
func (l *rateLimiter) sample(user, compacted int64, read bool, fixed, backlog float64, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	newBytes := user - l.userBytes
	l.writes.add(float64(newBytes), now)
	l.userBytes, l.lastSample = user, now
	l.busy, l.backlog = read || newBytes > 0, backlog
	inputs := limiterInputs{fixedRate: fixed, backlog: backlog, writeAmp: float64(compacted) / float64(max(1, user))}
	if newBytes > 0 { // without new writes, lift the limit immediately
		inputs.writeRate = l.writes.rate(now)
	}
	l.rate = inputs.limit()
}

// lastLoad returns the results of the last sample.
func (l *rateLimiter) lastLoad() (writes, backlog float64, busy bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.writes.rate(l.lastSample), l.backlog, l.busy
}

func (l *rateLimiter) addL0Waiters(n int) {
	l.mu.Lock()
	l.l0Waiters += n
	l.mu.Unlock()
}

// compactionLimiter is the compaction.Limiter of one compaction. It applies both the duty cycle and
// the shared rate limit.
type compactionLimiter struct {
	pacer
	fromL0 bool // the compaction has L0 inputs
}

func (db *DB) newCompactionLimiter(plan *compaction.Plan, task *task) *compactionLimiter {
	return &compactionLimiter{pacer: newPacer(db, task), fromL0: plan.Inputs[0].Level == 0}
}

// Wait blocks until the compaction may write n more bytes. It returns early with an error if ctx is
// done.
func (t *compactionLimiter) Wait(ctx context.Context, n int) error {
	l := t.db.limiter
	if err := t.pause(ctx, t.db.compactionDutyCycle); err != nil || n == 0 {
		return err
	}
	defer t.restart()
	for waiting := false; ; waiting = true {
		t.db.sampleLoad()
		wait := l.take(n, t.fromL0, time.Now())
		if wait == 0 {
			return nil
		}
		if t.fromL0 && !waiting {
			l.addL0Waiters(1)
			defer l.addL0Waiters(-1)
		}
		if err := sleepContext(ctx, wait); err != nil {
			return err
		}
	}
}

// sampleLoad measures the load and updates the rate limiter, at most once per sampleInterval.
func (db *DB) sampleLoad() {
	now := time.Now()
	if !db.limiter.sampleDue(now) {
		return
	}
	states, err := db.loadReadStates()
	if err != nil {
		return // the database is closing
	}
	defer states.unref()
	backlog := 0.0
	for _, rs := range states {
		policy := rs.family.settings.compaction
		limits := policy.runLimits()
		backlog = max(backlog, fraction(float64(limits.count(rs.version)), float64(limits.slow)/3, float64(limits.slow)))
		if policy == Leveled {
			backlog = max(backlog, fraction(float64(rs.debt()), 0, debtSlow*float64(db.budget.flushBytes())))
		}
	}
	gets := db.reads.gets.Load()
	recentGets := db.reads.lastGets.Swap(gets) != gets
	db.reads.recentGets.Store(recentGets)
	read := recentGets || db.openIterators.Load() > 0
	user, compacted := db.writeStats.compactionCost()
	db.limiter.sample(user, compacted, read, float64(db.opts.CompactionRate), backlog, now)
}

// sleepContext blocks for d. If ctx is done first, it returns the context's cause.
func sleepContext(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
