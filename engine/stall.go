package engine

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/memory"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

// Causes of write stalls, as reported in StallMetrics and StallInfo. Package pacing has the others.
const (
	stallWAL    = "wal"
	stallIngest = "ingest"
)

// stallTracker delays writes while background work is behind, and records those stalls.
type stallTracker struct {
	db *DB

	mu           sync.Mutex // guards the fields below
	cause        string
	since        time.Time
	count        int64
	total        time.Duration
	longest      time.Duration
	longestCause string // cause of the longest stall
	byCause      map[string]time.Duration

	// queue.stageMu guards the remaining fields.
	owedBytes      float64   // bytes written that no writer has been delayed for yet
	followerBytes  float64   // bytes that the followers of the last group added to owedBytes
	followersAt    time.Time // when the first of those followers was written
	uncheckedBytes float64   // delayWrite skips its checks while owedBytes is below this
}

// addFollower records the n bytes of a follower in a group commit. The next leader is delayed for
// them.
func (s *stallTracker) addFollower(n int) {
	if s.followerBytes == 0 {
		s.followersAt = time.Now()
	}
	s.followerBytes += float64(n)
	s.owedBytes += float64(n)
}

// recheckFraction is the fraction of a memtable that may be written between checks of the backlog,
// as long as the last check found no rate limit.
const recheckFraction = 1.0 / 256

const (
	// Delays accumulate until they reach minWriteDelay or a quarter of MaxStall, and then one write
	// waits for all of them. Each wait also blocks the queued writes, so frequent short waits would
	// raise the latency of many more writes.
	minWriteDelay = 16 * time.Millisecond
	// recheckInterval is the time after which a delayed write re-evaluates the allowed rate.
	recheckInterval = 2 * time.Millisecond
)

// makeRoom applies backpressure to c and then rotates the memtable if c's batch does not fit. The
// caller must hold queue.stageMu.
func (s *stallTracker) makeRoom(c *commit) error {
	db := s.db
	db.walSpace.measureExcess()
	if err := s.delayWrite(int64(len(c.rep)), &c.waitStart); err != nil {
		return err
	}
	if db.budget.fits(db.mem, int64(len(c.rep))) {
		return nil
	}
	if err := db.rotate(); err != nil {
		return fmt.Errorf("start a new WAL segment: %w", err)
	}
	return nil
}

// fits reports whether n more bytes fit in m and its WAL segment. An empty memtable accepts a batch
// of any size.
func (b *memoryBudget) fits(m *memtableGroup, n int64) bool {
	return (m.Bytes()+n <= b.memtable && m.walExcess.Load() < maxWALExcess) || m.Empty()
}

// delayWrite blocks until the allowed write rate permits n more bytes and there is a memtable with
// room for them, or one can be created. It returns ErrStalled once Options.MaxStall has passed
// since *since. If *since is zero, delayWrite sets it when it first waits. The caller must hold
// queue.stageMu.
func (s *stallTracker) delayWrite(n int64, since *time.Time) (err error) {
	db := s.db
	s.owedBytes += float64(n)
	if s.owedBytes < s.uncheckedBytes && db.budget.fits(db.mem, n) {
		s.followerBytes = 0
		return db.writable()
	}
	s.uncheckedBytes = 0
	deferrable := min(minWriteDelay, db.opts.MaxStall/4)
	waiting, tolerated := false, deferrable
	defer func() {
		if waiting {
			s.end()
		}
		if err != nil {
			s.owedBytes = max(0, s.owedBytes-float64(n)) // the write failed, so it owes nothing
		} else {
			s.followerBytes = 0
		}
	}()
	for {
		if err := db.writable(); err != nil {
			return err
		}
		if err := db.flushIfPoolFull(); err != nil {
			return fmt.Errorf("start a new WAL segment: %w", err)
		}
		limit, cause, err := s.allowedRate(n)
		if err != nil {
			return err
		}
		if limit > 0 && !math.IsInf(limit, 1) {
			// Earlier leaders deferred a short delay. A lower rate must not make it long.
			followers := max(0, s.followerBytes-limit*time.Since(s.followersAt).Seconds())
			s.owedBytes = min(s.owedBytes, float64(n)+followers+limit*deferrable.Seconds())
		}
		wait, ok := s.delay(limit, tolerated)
		if ok {
			if math.IsInf(limit, 1) {
				s.uncheckedBytes = recheckFraction * float64(db.budget.memtable)
			}
			return nil
		}
		now := time.Now()
		if !waiting {
			waiting, tolerated = true, pacing.TimerGranularity
			s.begin(cause)
		}
		if since.IsZero() {
			*since = now
		}
		if waited := now.Sub(*since); waited >= db.opts.MaxStall {
			return stalledError(waited, cause, limit)
		}
		db.scheduler.Sleep(wait)
		s.owedBytes = max(0, s.owedBytes-limit*time.Since(now).Seconds())
	}
}

// delay returns ok if the owed bytes require no delay at limit bytes per second. Otherwise it
// returns how long to sleep before checking again. Delays below tolerated are deferred.
func (s *stallTracker) delay(limit float64, tolerated time.Duration) (wait time.Duration, ok bool) {
	if math.IsInf(limit, 1) {
		s.owedBytes = 0
		return 0, true
	}
	if limit == 0 {
		return recheckInterval, false
	}
	owed := s.owedBytes / limit
	return time.Duration(min(owed, recheckInterval.Seconds()) * float64(time.Second)), owed < tolerated.Seconds()
}

// writable returns an error if the database is closed, a callback has panicked, or the WAL has
// failed.
func (db *DB) writable() error {
	if db.closed.Load() {
		return ErrClosed
	}
	return cmp.Or(db.panicked.err(), db.walErrors.cause())
}

// allowedRate returns the allowed write rate in bytes per second and the cause of the limit. The
// rate is 0 if n more bytes do not fit in the memtable and the immutable memtables are at their
// limit. It is also 0 while writes must wait for a flush because the memory pool is full. If a
// backlog is at its limit and background work is failing, allowedRate returns that error.
func (s *stallTracker) allowedRate(n int64) (limit float64, cause string, err error) {
	db := s.db
	groups := db.loadMemtableGroups()
	if groups == nil {
		return 0, "", ErrClosed
	}
	db.reserveMemtables(groups)
	p := s.writeController(groups)
	if db.disk.CompactionBlocked.Load() { // the backlog would stall the deletes that free space
		p.DebtBacklog = 0
		if work := db.scheduler.State(); work.Compacting == 0 || work.CompactErr != nil {
			p.RunBacklog = 0
		}
	}
	limit, cause = p.Rate()
	immutable := groups[1:]
	atLimit := len(immutable) >= db.budget.maxImmutable || immutable.walExcess() >= stopWALExcess
	if (atLimit && !db.budget.fits(groups[0], n)) || (len(immutable) > 0 && db.pool.Exceeds(memory.StopThreshold)) {
		limit, cause = 0, pacing.StallMemtables
	}
	if limit == 0 || p.RunBacklog == 1 {
		err = db.scheduler.State().Err()
	}
	return limit, cause, err
}

// writeController measures the backlog of flushes and compactions. The column family with the
// largest backlog counts.
func (s *stallTracker) writeController(groups memtableGroups) pacing.WriteController {
	db := s.db
	size := float64(db.budget.memtable)
	held := size*float64(len(groups)-1) + float64(groups[0].Bytes())
	p, flushProgress := db.throughput.Measure(held, size*float64(1+db.budget.maxImmutable))
	for _, f := range db.families.all() {
		if rs := f.readState.Load(); rs != nil { // backlog reads no file, so it needs no reference
			runs, debt := rs.backlog(flushProgress)
			p.RunBacklog, p.DebtBacklog = max(p.RunBacklog, runs), max(p.DebtBacklog, debt)
		}
	}
	return p
}

func (c Compaction) runLimits() pacing.RunLimits {
	if c == Leveled {
		return pacing.RunLimits{Slow: 12, Stop: 36}
	}
	return pacing.RunLimits{Slow: 12, Stop: 16, AllLevels: true}
}

// backlog returns pacing.WriteController.RunBacklog and DebtBacklog for one column family.
func (rs *readState) backlog(flushProgress float64) (runs, debt float64) {
	db, policy := rs.family.db, rs.family.settings.compaction
	if d := db.damage.set(); len(d.Tables(rs.version)) > 0 {
		// Count only the L0 tables above the damage, because compactions cannot reduce the rest.
		limits := Leveled.runLimits()
		return pacing.Fraction(float64(len(d.NewestL0(rs.version)))+flushProgress, float64(limits.Slow), float64(limits.Stop)), 0
	}
	runs = policy.runLimits().Backlog(rs.version, flushProgress)
	if policy != Leveled {
		debt = rs.space()
	} else if runs == 0 { // otherwise L0 alone sets the rate, so skip computing the debt
		flush := float64(db.budget.flushBytes())
		debt = pacing.Fraction(float64(rs.debt()), pacing.DebtSlow*flush, pacing.DebtStop*flush)
	}
	return runs, debt
}

// stalledError returns the ErrStalled for a write that has timed out.
func stalledError(waited time.Duration, cause string, limit float64) error {
	return errorf(ErrStalled, "stalled: waited %s for background work (cause: %s, allowed rate: %d bytes/s) and wrote nothing; %s, or raise Options.MaxStall",
		waited.Round(time.Millisecond), cause, int64(limit), stallAdvice(cause))
}

func (s *stallTracker) begin(cause string) {
	s.mu.Lock()
	s.cause, s.since = cause, time.Now()
	s.mu.Unlock()
	notify(s.db, s.db.opts.Events.Stalled, StallInfo{Reason: cause})
}

func (s *stallTracker) end() {
	s.mu.Lock()
	cause, d := s.cause, time.Since(s.since)
	s.cause = ""
	s.count++
	s.total += d
	if d > s.longest {
		s.longest, s.longestCause = d, cause
	}
	if s.byCause == nil {
		s.byCause = map[string]time.Duration{}
	}
	s.byCause[cause] += d
	s.mu.Unlock()
	notify(s.db, s.db.opts.Events.Stalled, StallInfo{Reason: cause, Ended: true, Waited: d})
}

// metrics returns the stalls so far, including waits for the WAL. The advice addresses the cause
// with the most total time.
func (s *stallTracker) metrics(log walState) StallMetrics {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := StallMetrics{Count: s.count + log.stalls, Total: s.total + log.stallTime, Longest: s.longest, LongestCause: s.longestCause,
		CurrentCause: s.cause, ByCause: map[string]time.Duration{}}
	if log.longestStall > s.longest {
		m.Longest, m.LongestCause = log.longestStall, stallWAL
	}
	maps.Copy(m.ByCause, s.byCause)
	if log.stalls > 0 {
		m.ByCause[stallWAL] = log.stallTime
	}
	worst := ""
	for cause, d := range m.ByCause {
		if worst == "" || d > m.ByCause[worst] {
			worst = cause
		}
	}
	m.Advice = stallAdvice(worst)
	return m
}

// stallAdvice returns advice for an operator on the given cause of stalls.
func stallAdvice(cause string) string {
	switch cause {
	case stallWAL:
		return "the disk cannot keep up with the WAL: use a faster disk or write more slowly"
	case pacing.StallMemtables:
		return "flushes cannot keep up with writes: use a faster disk or raise MemoryBudget to allow more memtables"
	case pacing.StallL0, pacing.StallDebt:
		return "compactions cannot keep up with writes: raise CompactionThreads, use a faster disk or cheaper Compression, or write more slowly"
	case stallIngest:
		return "ingested tables overlap recent writes, which forces a flush: ingest into key ranges that are not being written"
	}
	return ""
}
