package clockoffset

import (
	"slices"
	"time"
)

const (
	// sampleTTL is how long a sample counts.
	sampleTTL = 5 * time.Second
	// memoryTTL is how long the remembered time counts as checked. Clocks that drift by 500 ppm,
	// which is the limit of NTP, differ by 30 ms after that.
	memoryTTL = time.Minute
	// driftDivisor bounds the drift between two clocks to one part in this many.
	driftDivisor = 1000
)

// origin identifies a wall clock by the time that it showed when the local monotonic clock was 0,
// as a duration since the Unix epoch. It is constant until the wall clock jumps or drifts.
type origin = time.Duration

// interval bounds an origin.
type interval struct{ low, high origin }

// distance returns the smallest possible difference between o and a point in i.
func (i interval) distance(o origin) time.Duration { return max(i.low-o, o-i.high, 0) }

func (i interval) width() time.Duration { return i.high - i.low }

// sample is the measurement of one peer's clock.
type sample struct {
	node       uint64
	sent       time.Duration // of the probe, on the monotonic clock
	clock      interval
	remembered *interval // the cluster's time as the peer remembers it, or nil
	skewed     bool
}

// newSample interprets the reply to a probe. sent and received are on the monotonic clock.
func newSample(node uint64, r Reply, sent, received time.Duration) sample {
	during := func(low, high int64) interval { return interval{origin(low) - received, origin(high) - sent} }
	s := sample{node: node, sent: sent, clock: during(r.Wall, r.Wall), skewed: r.Skewed}
	if r.Latest != 0 {
		s.remembered = new(during(r.Earliest, r.Latest))
	}
	return s
}

// estimator decides on the cluster's time. It is a pure state machine: own is the origin of the
// local wall clock, and now is the monotonic clock.
type estimator struct {
	maxOffset time.Duration
	alone     bool     // the cluster has no other member
	samples   []sample // at most one per peer

	remembered   *interval     // the latest narrow median, or nil
	checkedUntil time.Duration // until then, the node is checked even without samples
}

// verdict is the estimator's decision for one reading of the local clocks.
type verdict struct {
	earliest, latest origin
	median           interval
	peers            int  // the number of samples that count
	disagree         int  // the number of those that certainly differ by more than maxOffset
	checked          bool // see Reading.Checked
}

func (v *verdict) skewed() bool { return v.peers >= 2 && 2*v.disagree > v.peers }

// setAlone records whether the cluster has no other member. Otherwise the sample of a former peer
// counts until it expires, because it may be the node's only measurement.
func (e *estimator) setAlone(alone bool, now time.Duration) {
	e.alone = alone
	if alone { // the node's own clock is the cluster's time
		e.samples, e.remembered, e.checkedUntil = nil, nil, now+memoryTTL
	}
}

// add records a sample. If it is consistent with the peer's previous one, add keeps the
// intersection, so that one slow round trip does not cost precision.
func (e *estimator) add(s sample, own origin, now time.Duration) {
	switch i := slices.IndexFunc(e.samples, func(old sample) bool { return old.node == s.node }); {
	case i < 0:
		e.samples = append(e.samples, s)
	case s.sent < e.samples[i].sent:
		return
	default:
		old := e.samples[i]
		drift := (now - old.sent) / driftDivisor
		if both := (interval{max(s.clock.low, old.clock.low-drift), min(s.clock.high, old.clock.high+drift)}); both.low <= both.high {
			s.clock = both
		}
		e.samples[i] = s
	}
	if clocks := e.clocks(own, now); len(clocks) > 1 {
		if m := median(clocks); m.width() <= e.maxOffset {
			e.remembered, e.checkedUntil = &m, now+memoryTTL
		}
	}
}

// clocks discards old samples, and returns the local clock followed by the peers' clocks.
func (e *estimator) clocks(own origin, now time.Duration) []interval {
	e.samples = slices.DeleteFunc(e.samples, func(s sample) bool { return now-s.sent > sampleTTL })
	list := []interval{{own, own}}
	for _, s := range e.samples {
		list = append(list, s.clock)
	}
	return list
}

// judge applies the rules in the package comment.
func (e *estimator) judge(own origin, now time.Duration) verdict {
	votes := e.clocks(own, now)
	v := verdict{peers: len(e.samples), checked: e.alone || len(e.samples) > 0 || now < e.checkedUntil}
	for _, s := range e.samples {
		if s.clock.distance(own) > e.maxOffset {
			v.disagree++
		}
	}
	switch {
	case v.peers == 1:
		for _, r := range []*interval{e.remembered, e.samples[0].remembered} {
			if r != nil {
				votes = append(votes, *r)
			}
		}
	case v.peers == 0 && e.remembered != nil:
		votes[0] = *e.remembered
	}
	v.median = median(votes)
	// Slow round trips must not displace a recent precise measurement, unless they contradict it.
	if r := e.remembered; v.median.width() > e.maxOffset && r != nil && now < e.checkedUntil && v.median.distance(r.low) <= e.maxOffset {
		v.median = *r
	}
	// A TTL is started by one reading and judged by another, so each gets half of the tolerance.
	half := e.maxOffset / 2
	near := func(i interval) origin { return min(max(own, i.high-half), i.low+half) } // to all of i
	if m := v.median; m.width() <= e.maxOffset {
		v.earliest, v.latest = near(m), near(m)
	} else { // no time is certain to be close, so err towards a later expiry
		v.earliest, v.latest = near(interval{m.low, m.low}), near(interval{m.high, m.high})
	}
	return v
}

// median bounds the median of clocks. For an even number, it spans the two in the middle.
func median(clocks []interval) interval {
	var lows, highs []origin
	for _, c := range clocks {
		lows, highs = append(lows, c.low), append(highs, c.high)
	}
	slices.Sort(lows)
	slices.Sort(highs)
	return interval{lows[(len(clocks)-1)/2], highs[len(clocks)/2]}
}
