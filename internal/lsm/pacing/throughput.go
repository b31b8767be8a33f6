package pacing

import (
	"math"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/compaction"
)

// ewmaRate is an exponentially weighted moving average of a throughput in bytes per second. Only
// the time during which a task is active counts. The estimate decays while active tasks report no
// progress.
type ewmaRate struct {
	window     float64   // time constant, in seconds of active time
	bytes      float64   // weighted sum of bytes
	seconds    float64   // weighted sum of active time; at most window
	active     int       // number of active tasks
	lastUpdate time.Time // time counted so far while active; in the future during a pause
}

// newEWMARate returns an average that starts at guess, weighted like half a second of work.
func newEWMARate(guess float64, window time.Duration) ewmaRate {
	return ewmaRate{window: window.Seconds(), bytes: guess / 2, seconds: 0.5}
}

func (s *ewmaRate) begin(now time.Time) {
	if s.active == 0 {
		s.lastUpdate = now
	}
	s.active++
}

// add records n bytes, spread evenly over the time since the last update. It must be called between
// begin and end.
func (s *ewmaRate) add(n float64, now time.Time) {
	took := s.sinceUpdate(now)
	keep := math.Exp(-took / s.window)
	weight := s.window * (1 - keep)
	if took > 0 {
		n *= weight / took
	}
	s.bytes, s.seconds = s.bytes*keep+n, s.seconds*keep+weight
	if now.After(s.lastUpdate) {
		s.lastUpdate = now
	}
}

func (s *ewmaRate) end(now time.Time) {
	s.add(0, now)
	s.active--
}

// sinceUpdate returns the seconds since an active task last reported progress, or 0 if no task is
// active.
func (s *ewmaRate) sinceUpdate(now time.Time) float64 {
	if s.active == 0 {
		return 0
	}
	return max(0, now.Sub(s.lastUpdate).Seconds())
}

// rate returns the estimate in bytes per second. It is at least 1.
func (s *ewmaRate) rate(now time.Time) float64 {
	seen := *s
	if s.active > 0 {
		seen.add(0, now)
	}
	return max(1, seen.bytes/seen.seconds)
}

// The initial estimates in bytes per second, and the averaging windows.
const (
	initialFlushRate, flushRateWindow = 128 << 20, 2 * time.Second
	InitialDrainRate, drainRateWindow = 64 << 20, 10 * time.Second
)

// Throughput estimates the speed of flushes and compactions. Both are measured in memtable bytes,
// so that they are comparable with the rate of incoming writes.
type Throughput struct {
	mu       sync.Mutex // guards the fields below
	flush    ewmaRate
	drain    ewmaRate // bytes moved out of L0, over the time that any compaction is running
	flushing *Task    // the running flush, or nil

	flushedIn, flushedOut float64 // total memtable bytes flushed, and table bytes produced
}

// Task tracks the progress of one flush or compaction.
type Task struct {
	owner         *Throughput
	rate          *ewmaRate
	bytes         float64
	entries, read uint64 // input entries in total, and read so far
	pausedUntil   time.Time
}

// NewThroughput returns the initial estimates.
func NewThroughput() *Throughput {
	p := &Throughput{flush: newEWMARate(initialFlushRate, flushRateWindow)}
	p.AssumeDrainRate(InitialDrainRate)
	return p
}

// AssumeDrainRate restarts the estimate for compactions at rate bytes per second. None may be
// running.
func (p *Throughput) AssumeDrainRate(rate float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.drain = newEWMARate(rate, drainRateWindow)
}

// DrainRate returns the bytes per second that compactions move out of L0.
func (p *Throughput) DrainRate() float64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.drain.rate(time.Now())
}

// BeginFlush starts a task for the flush of memtables with the given size and number of entries.
func (p *Throughput) BeginFlush(bytes int64, entries uint64) *Task {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.flushing = p.begin(&p.flush, float64(max(1, bytes)), entries)
	return p.flushing
}

// BeginCompaction starts a task for plan. Only the bytes that plan moves out of L0 or merges
// within it count, converted to memtable bytes.
func (p *Throughput) BeginCompaction(plan *compaction.Plan) *Task {
	var l0 float64
	var entries uint64
	for _, in := range plan.Inputs {
		for _, t := range in.Tables {
			entries += t.Stats.Entries
			if in.Level == 0 && (plan.Output > 0 || len(in.Tables) > 1) {
				l0 += float64(t.Size)
			}
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.flushedOut > 0 {
		l0 *= p.flushedIn / p.flushedOut
	}
	return p.begin(&p.drain, l0, entries)
}

func (p *Throughput) begin(s *ewmaRate, bytes float64, entries uint64) *Task {
	s.begin(time.Now())
	return &Task{owner: p, rate: s, bytes: bytes, entries: max(1, entries)}
}

// Advance records that t has read the given number of additional entries.
func (p *Throughput) Advance(t *Task, entries uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t.advance(entries)
}

func (t *Task) advance(entries uint64) {
	entries = min(entries, t.entries-t.read)
	t.read += entries
	t.rate.add(t.bytes*float64(entries)/float64(t.entries), time.Now())
}

// excludePause records that t is about to pause for d, so that the pause does not lower the
// estimate. The overlapping pauses of subcompactions count once.
func (p *Throughput) excludePause(t *Task, d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	end := time.Now().Add(d)
	d = min(d, end.Sub(t.pausedUntil))
	if d <= 0 {
		return
	}
	t.pausedUntil = end
	s := t.rate
	s.lastUpdate = s.lastUpdate.Add(d / time.Duration(max(1, s.active)))
}

// remaining returns the bytes that t has not read yet.
func (t *Task) remaining() float64 { return t.bytes * float64(t.entries-t.read) / float64(t.entries) }

// End records that t has finished. For a flush, tableBytes is the size of its output.
func (p *Throughput) End(t *Task, tableBytes int64, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		t.advance(t.entries)
	}
	t.rate.end(time.Now())
	if t == p.flushing {
		p.flushing = nil
		if err == nil {
			p.flushedIn, p.flushedOut = p.flushedIn+t.bytes, p.flushedOut+float64(tableBytes)
		}
	}
}

// Measure returns a controller that lacks only the backlogs of the tree, and the completed fraction
// of the L0 table that is being flushed. The memtables take held bytes of at most all.
func (p *Throughput) Measure(held, all float64) (c WriteController, flushProgress float64) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if t := p.flushing; t != nil {
		left := t.remaining()
		flushProgress = 1 - left/t.bytes
		c.MemtableBacklog = (held - t.bytes + left) / all
		c.MemtableFree = max(0, all-held)
		c.FlushRemaining = max(1, left)
		c.SinceProgress = p.flush.sinceUpdate(now)
		c.FlushRate = p.flush.rate(now)
	}
	c.DrainRate = p.drain.rate(now)
	return c, flushProgress
}
