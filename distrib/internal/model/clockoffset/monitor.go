package clockoffset

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

const (
	// DefaultMaxOffset is the default for Options.MaxOffset.
	DefaultMaxOffset = 500 * time.Millisecond
	// PollInterval is how often the owner of a Monitor must call Poll.
	PollInterval = 250 * time.Millisecond
	// ProbeTimeout is the timeout that Options.Send should use.
	ProbeTimeout = 2 * time.Second

	// maxPeers is the size of the sample of peers.
	maxPeers = 6
	// probeInterval is the time between probes while the clocks agree. Otherwise every Poll probes.
	probeInterval = time.Second
	// minProbeInterval limits the probes that Answer triggers.
	minProbeInterval = 10 * time.Millisecond
	// A verdict is reused for verdictTTL, unless the wall clock jumps by more than jumpTolerance.
	verdictTTL, jumpTolerance = 100 * time.Millisecond, time.Millisecond
)

var (
	// ErrSkewed means that most of the sampled peers disagree with the node's clock.
	ErrSkewed = errors.New("this node's clock is wrong")
	// ErrUnchecked means that the node has no recent measurement of its clock.
	ErrUnchecked = errors.New("this node has not been able to compare its clock with another node's; use another node, or retry when one is reachable")
)

// Reply is a node's answer to a probe.
type Reply = core.ClockReply

// Options configures a Monitor. The zero value describes a node without peers.
type Options struct {
	// Read returns the wall clock, and the monotonic clock as the time since any fixed moment. The
	// default reads the system's clocks.
	Read func() (wall time.Time, monotonic time.Duration)
	// MaxOffset is the largest tolerated offset. The default is DefaultMaxOffset.
	MaxOffset time.Duration
	// Peers returns the other members of the cluster, in the order in which to prefer them for the
	// sample. It is optional.
	Peers func() []uint64
	// Send obtains the result of Answer from a peer. It must not block, and must call done exactly
	// once. It is required if Peers is set.
	Send   func(node uint64, done func(Reply, error))
	Logger *slog.Logger // optional
}

// Reading is the cluster's time. Both bounds are normally the node's own wall clock.
type Reading struct {
	// Earliest is the time by which to judge whether a value has expired.
	Earliest time.Time
	// Latest is the time at which a TTL starts.
	Latest time.Time
	// Checked means that the node has no peers, or has compared its clock with a peer's within the
	// last minute. An unchecked reading is good only for operations that involve no other node.
	Checked bool
}

// Monitor tracks the offsets between a node's clock and those of its peers.
type Monitor struct {
	opts   Options
	cached atomic.Pointer[decision] // nil after a change of the fields below

	mu        sync.Mutex // guards the fields below
	estimator estimator
	pollAt    time.Duration // when Poll last started a round of probes
	answerAt  time.Duration // when Answer did
	idleUntil time.Duration // until then, a completed round explains the absence of samples
	logged    string        // the message of the last log line
}

// decision is a verdict together with the reading of the clocks to which it applies.
type decision struct {
	verdict
	own    origin
	at     time.Duration
	err    error    // the error of Now
	skewed []uint64 // the peers that are skewed
}

// New returns a monitor that has not measured anything yet.
func New(opts Options) *Monitor {
	if opts.Read == nil {
		start := time.Now()
		opts.Read = func() (time.Time, time.Duration) {
			now := time.Now()
			return now, now.Sub(start)
		}
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	opts.MaxOffset = cmp.Or(opts.MaxOffset, DefaultMaxOffset)
	_, now := opts.Read()
	return &Monitor{
		opts: opts, estimator: estimator{maxOffset: opts.MaxOffset, alone: opts.Peers == nil, checkedUntil: now},
		pollAt: now - probeInterval, answerAt: now - probeInterval, idleUntil: now, logged: logAgrees,
	}
}

// Trusting returns a monitor without peers that takes the time from wall.
func Trusting(wall func() time.Time) *Monitor {
	return New(Options{Read: func() (time.Time, time.Duration) {
		now := wall()
		return now, time.Duration(now.UnixNano())
	}})
}

// Now returns the cluster's time. After an error the node must not coordinate requests. The error
// matches ErrSkewed if the node is skewed. It is ErrUnchecked after a start or a long pause, until
// a peer has answered or a round of probes has failed.
func (m *Monitor) Now() (Reading, error) {
	d, wall := m.decide()
	return d.reading(wall), d.err
}

// Checked is like Now, but returns ErrUnchecked instead of a reading that is not Checked.
func (m *Monitor) Checked() (Reading, error) {
	r, err := m.Now()
	if err == nil && !r.Checked {
		err = ErrUnchecked
	}
	return r, err
}

// Measured is like Now, but returns ErrUnchecked if the node has peers and is isolated from them.
func (m *Monitor) Measured() (Reading, error) {
	r, err := m.Checked()
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil && !m.estimator.alone && len(m.estimator.samples) == 0 {
		err = ErrUnchecked
	}
	return r, err
}

// MeasuredByMajority is like Measured, but also returns ErrUnchecked unless the node reaches a
// majority. A few nodes that are cut off together may share a wrong clock.
func (m *Monitor) MeasuredByMajority() (Reading, error) {
	r, err := m.Measured()
	if err == nil && !m.ReachesMajority(math.MaxInt64) {
		err = ErrUnchecked
	}
	return r, err
}

// ReachesMajority reports whether the node and the peers that answer are a majority of the members,
// or of a full sample. A peer counts for maxAge after the probe that it has answered.
func (m *Monitor) ReachesMajority(maxAge time.Duration) bool {
	if m.opts.Peers == nil {
		return true
	}
	clocks, reached := 1+min(len(m.opts.Peers()), maxPeers), 1
	_, _, now := m.read()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.estimator.samples {
		if now-s.sent <= maxAge {
			reached++
		}
	}
	return reached > clocks/2
}

// Wall returns the best available estimate of the time, even if the node is skewed. It is the
// physical part of the node's hybrid logical clock.
func (m *Monitor) Wall() time.Time {
	d, wall := m.decide()
	return d.reading(wall).Earliest
}

// Skewed reports whether a sampled peer has recently said that it is skewed.
func (m *Monitor) Skewed(node uint64) bool {
	d, _ := m.decide()
	return slices.Contains(d.skewed, node)
}

func (d *decision) reading(wall time.Time) Reading {
	return Reading{Earliest: wall.Add(d.earliest - d.own), Latest: wall.Add(d.latest - d.own), Checked: d.checked}
}

// read reads the local clocks.
func (m *Monitor) read() (wall time.Time, own origin, now time.Duration) {
	wall, now = m.opts.Read()
	return wall, origin(wall.UnixNano()) - now, now
}

// decide reads the wall clock and returns it with the decision that applies to it.
func (m *Monitor) decide() (*decision, time.Time) {
	wall, own, now := m.read()
	if d := m.cached.Load(); d != nil && (now-d.at).Abs() < verdictTTL && (own-d.own).Abs() < jumpTolerance {
		return d, wall
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	wall, own, now = m.read() // a pause between the two clock reads looks like a jump
	d := &decision{verdict: m.estimator.judge(own, now), own: own, at: now}
	switch {
	case mutants.Enabled(mutants.TrustOwnClock):
		d.earliest, d.latest, d.checked = own, own, true
	case d.verdict.skewed():
		d.err = fmt.Errorf("%w: it is %s %d of %d sampled nodes, and max-clock-offset is %v; use another node, and check time synchronization on this one",
			ErrSkewed, describe(own-(d.median.low/2+d.median.high/2)), d.disagree, d.peers, m.opts.MaxOffset)
	case !d.checked && now >= m.idleUntil:
		d.err = ErrUnchecked
	}
	for _, s := range m.estimator.samples {
		if s.skewed {
			d.skewed = append(d.skewed, s.node)
		}
	}
	m.cached.Store(d)
	return d, wall
}

func describe(offset time.Duration) string {
	if offset = offset.Round(time.Millisecond); offset < 0 {
		return (-offset).String() + " behind"
	}
	return offset.String() + " ahead of"
}

// Poll probes the peers if that is due, and logs changes of the clock's state.
func (m *Monitor) Poll() {
	d, _ := m.decide()
	m.log(d)
	interval := probeInterval
	if d.peers == 0 || d.disagree > 0 {
		interval = PollInterval
	}
	if m.due(&m.pollAt, interval-PollInterval/2) {
		m.Probe(func() {})
	}
}

// due reports whether interval has passed since the time in last, and if so updates last.
func (m *Monitor) due(last *time.Duration, interval time.Duration) bool {
	_, _, now := m.read()
	m.mu.Lock()
	defer m.mu.Unlock()
	if now-*last < interval {
		return false
	}
	*last = now
	return true
}

// Answer returns the reply to a peer's probe.
func (m *Monitor) Answer() Reply {
	d, wall := m.decide()
	if d.peers == 0 && m.due(&m.answerAt, minProbeInterval) { // the isolation may be over
		m.Probe(func() {})
	}
	r := Reply{Wall: wall.UnixNano(), Skewed: d.verdict.skewed()}
	m.mu.Lock()
	defer m.mu.Unlock()
	if t := m.estimator.remembered; t != nil {
		r.Earliest, r.Latest = r.Wall+int64(t.low-d.own), r.Wall+int64(t.high-d.own)
	}
	return r
}

// Probe starts a round of probes, and calls done when all of them have ended. done must not block
// or call the monitor.
func (m *Monitor) Probe(done func()) {
	var peers []uint64
	if m.opts.Peers != nil {
		peers = m.opts.Peers()
		peers = peers[:min(len(peers), maxPeers)]
	}
	_, _, sent := m.read()
	m.mu.Lock()
	m.estimator.setAlone(len(peers) == 0, sent)
	m.cached.Store(nil)
	m.mu.Unlock()
	pending := len(peers) // guarded by m.mu
	if pending == 0 {
		done()
	}
	for _, node := range peers {
		m.opts.Send(node, func(r Reply, err error) {
			_, own, now := m.read()
			m.mu.Lock()
			defer m.mu.Unlock()
			m.cached.Store(nil)
			if err == nil {
				m.estimator.add(newSample(node, r, sent, now), own, now)
			}
			pending--
			if pending == 0 {
				m.idleUntil = max(m.idleUntil, sent+sampleTTL)
				done()
			}
		})
	}
}
