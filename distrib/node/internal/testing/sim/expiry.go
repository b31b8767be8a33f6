package sim

import (
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// This file compares the nodes' times and the expiry of values with the good clocks. It decides
// whether a node could measure its offset from the true offsets and from the probes that the
// network delivered, and not from anything that the node reports about itself.

const (
	maxOffset = clockoffset.DefaultMaxOffset
	// resolution is the unit of expiry times.
	resolution = time.Millisecond
	// The documented periods for which the answer to a probe, and a measurement, remain valid.
	answerTTL, measurementTTL = 5 * time.Second, time.Minute
)

// span is a range of offsets from virtual time.
type span struct{ low, high time.Duration }

func (s span) width() time.Duration { return s.high - s.low }

// probe is a clock probe whose answer was delivered.
type probe struct {
	peer      uint64
	sent      time.Duration
	clock     span  // the peer's offset, widened by the delays of the request and the answer
	agreement *span // the peer's valid measurement, if any, widened likewise
}

// clockEvidence holds everything that a process could know about the clocks.
type clockEvidence struct {
	probes     []probe // the latest one for each peer
	slowest    time.Duration
	agreement  span          // the latest measurement
	validUntil time.Duration // of that measurement
}

func (n *node) offset(at time.Duration) time.Duration { return n.clock(at) - at }

// goodRange returns the range of the offsets that the good clocks have had so far. Drift is linear,
// so it suffices to call it before and after each step of a clock.
func (w *world) goodRange() span {
	for _, n := range w.nodes {
		if n == w.wrongNode {
			continue
		}
		o := n.offset(w.now)
		if w.goodOffsets == nil {
			w.goodOffsets = &span{o, o}
		}
		*w.goodOffsets = span{min(w.goodOffsets.low, o), max(w.goodOffsets.high, o)}
	}
	return *w.goodOffsets
}

// setClockOffset steps the clock of n.
func (n *node) setClockOffset(offset time.Duration) {
	n.w.checkTime(n.process)
	n.w.goodRange()
	n.clockOffset = offset
	n.w.goodRange()
}

// answerProbe returns the facts of a probe that was sent at the given time and that p answers now.
// The spans do not yet include the delay of the answer.
func (p *process) answerProbe(sent time.Duration) probe {
	now := p.w.now
	a := probe{peer: p.n.id, sent: sent, clock: span{p.n.offset(now), p.n.offset(now) + now - sent}}
	if e := &p.evidence; now < e.validUntil {
		a.agreement = &span{e.agreement.low, e.agreement.high + now - sent}
	}
	return a
}

// recordProbe records that p has received the answer to a probe.
func (p *process) recordProbe(a probe) {
	e, now := &p.evidence, p.w.now
	back := now - a.sent - a.clock.width()
	a.clock.low -= back
	if a.agreement != nil {
		a.agreement.low -= back
	}
	e.slowest = max(e.slowest, now-a.sent)
	switch i := slices.IndexFunc(e.probes, func(old probe) bool { return old.peer == a.peer }); {
	case i < 0:
		e.probes = append(e.probes, a)
	case a.sent < e.probes[i].sent:
		return
	default:
		e.probes[i] = a
	}
	if s, ok := findAgreement(p.knownClocks()); ok {
		e.agreement, e.validUntil = s, now+measurementTTL
	}
}

// knownClocks returns the clock of p, followed by those of the peers that have answered recently.
func (p *process) knownClocks() []span {
	own := p.n.offset(p.w.now)
	clocks := []span{{own, own}}
	for _, a := range p.evidence.probes {
		if p.w.now-a.sent <= answerTTL {
			clocks = append(clocks, a.clock)
		}
	}
	return clocks
}

// findAgreement returns the narrowest span that contains a majority of at least two clocks. ok is
// false if that is wider than maxOffset.
func findAgreement(clocks []span) (best span, ok bool) {
	for _, first := range clocks {
		for _, last := range clocks {
			s, inside := span{first.low, last.high}, 0
			for _, c := range clocks {
				if s.low <= c.low && c.high <= s.high {
					inside++
				}
			}
			if inside >= 2 && 2*inside > len(clocks) && s.width() <= maxOffset && (!ok || s.width() < best.width()) {
				best, ok = s, true
			}
		}
	}
	return best, ok
}

// canMeasure reports whether p can measure its offset. That is so if a majority of the clocks that
// it knew agreed within the last minute. If only one peer has ever answered, that peer's own
// measurement counts as a third clock.
func (p *process) canMeasure() bool {
	e := &p.evidence
	if p.w.now < e.validUntil {
		return true
	}
	clocks := p.knownClocks()
	if len(e.probes) != 1 || len(clocks) != 2 || e.probes[0].agreement == nil {
		return false
	}
	_, ok := findAgreement(append(clocks, *e.probes[0].agreement))
	return ok
}

// checkTime checks that the time by which p starts TTLs and judges expiry is within half of
// maxOffset of the good clocks. If p cannot measure its offset, it may err towards a later expiry.
// If no peer answers it either, it may err in both directions. p may be nil.
func (w *world) checkTime(p *process) {
	if p == nil || w.clocks == arbitraryClocks || w.large != nil {
		return
	}
	now, err := p.Time.Now()
	if err != nil {
		return
	}
	good := w.goodRange()
	earliest, latest := now.Earliest.Sub(p.monotonic()), now.Latest.Sub(p.monotonic())
	early, late := max(earliest-good.high, good.low-latest), max(good.low-earliest, latest-good.high)
	if max(early, late) > 0 && p.evidence.slowest+good.width() > maxOffset/2 {
		w.slowProbes = true
	}
	switch limit := maxOffset/2 + resolution; {
	case max(early, late) <= limit:
	case !p.canMeasure() && len(p.knownClocks()) == 1:
		p.n.isolatedAt = w.now
	case !p.canMeasure() && early <= limit:
		p.n.inDoubtAt = w.now
	case !w.wrongTimeReported:
		w.wrongTimeReported = true
		w.history.violation(w, "%s could measure its clock, but uses offsets from %v to %v where the good clocks have %v to %v",
			p.n.name(), earliest, latest, good.low, good.high)
	}
}

// noteClock is called when p begins or ends an attempt of x. It marks x if a node that takes part
// has meanwhile used a wrong time because it could not measure its offset. age is the
// age that the response states.
func (w *world) noteClock(x *operation, p *process, age int64) {
	if _, err := p.Time.Now(); errors.Is(err, clockoffset.ErrSkewed) {
		w.stats.Skewed++
	}
	since := max(time.Duration(x.Call-age), 1)
	for _, n := range w.nodes {
		if n == p.n || w.modes[x.Key] != eventual { // any node may propose a linearizable operation
			w.checkTime(n.process)
			x.TiedClocks = x.TiedClocks || n.inDoubtAt >= since
		}
	}
	// An operation above ONE hears from a peer, so its coordinator is not isolated.
	x.WrongClock = x.WrongClock || (p.n.isolatedAt >= since && x.Eventual && x.level.Consistency == api.Consistency_ONE)
}

// setClockBounds sets the limits of expiry for a whole history. Without a wrong clock, the nodes
// must follow the good clocks exactly, unless a slow probe has made one of them doubt its clock.
func (w *world) setClockBounds(h *check.History) {
	switch {
	case w.clocks == arbitraryClocks:
		return
	case w.clocks == goodClocks && !w.slowProbes:
		h.ClockError = int64(resolution)
	default:
		h.ClockError = int64(maxOffset)
	}
	h.GoodSkew = int64(w.goodRange().width() + resolution)
}

// addExpiry records in the step of x when its value expires by the good clocks, and counts x if it
// is an exception.
func (x *operation) addExpiry(w *world) {
	if x.WrongClock || x.TiedClocks {
		w.stats.Unmeasured++
	}
	good, ttl := w.goodRange(), time.Duration(x.TTL)
	switch {
	case ttl == 0 || len(x.executedAt) == 0:
	case x.expiresMillis != 0:
		at := time.UnixMilli(x.expiresMillis).Sub(startTime)
		x.ExpiresFrom, x.ExpiresBy = int64(at-good.high), int64(at-good.low)
	default:
		skew := good.width() + resolution
		x.ExpiresFrom, x.ExpiresBy = int64(slices.Min(x.executedAt)+ttl-skew), int64(slices.Max(x.executedAt)+ttl+skew)
	}
}
