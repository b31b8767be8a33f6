package sim

import (
	"math"
	"time"
)

// clockMode determines the clock faults of a scenario.
type clockMode uint8

const (
	goodClocks    clockMode = iota // all clocks are within maxGoodOffset, plus drift
	oneWrongClock                  // the same node's clock is wrong from time to time
	// arbitraryClocks means that several clocks are wrong at once, and that all of them jump
	// forward by minutes. Values with a TTL may then expire at any time.
	arbitraryClocks
)

const (
	maxGoodOffset = 30 * time.Millisecond
	maxDrift      = 100 // in parts per million
)

func (w *world) goodClockOffset() time.Duration { return w.between(-maxGoodOffset, maxGoodOffset) }

// wrongClockOffset returns an offset in either direction. Half of them are below ten seconds, and
// the others go up to a year.
func (w *world) wrongClockOffset() time.Duration {
	const least, year = 200 * time.Millisecond, 365 * 24 * time.Hour
	most := []time.Duration{10 * time.Second, year}[w.rng.IntN(2)]
	offset := least << w.rng.IntN(int(math.Log2(float64(most/least)))+1)
	return min(w.between(offset, 2*offset), most) * time.Duration(1-2*w.rng.IntN(2))
}

// disturbClocks starts the scenario's clock faults.
func (w *world) disturbClocks() {
	switch w.clocks {
	case oneWrongClock:
		w.wrongNode = w.nodes[w.rng.IntN(len(w.nodes))]
		w.disturbClock(w.wrongNode, w.chance(500))
	case arbitraryClocks:
		for _, n := range w.nodes {
			w.disturbClock(n, w.chance(200))
		}
		w.jumpClocks()
	}
}

// disturbClock makes a node's clock alternate between wrong and good until the load ends.
func (w *world) disturbClock(n *node, wrong bool) {
	n.setClockOffset(w.goodClockOffset())
	if w.loadStopped() {
		return
	}
	if wrong {
		n.setClockOffset(w.wrongClockOffset())
	}
	w.trace("clock offset", n.id, 0, n.clockOffset)
	longest := 6 * time.Second
	if !wrong && w.clocks == arbitraryClocks { // no node serves requests while most clocks are wrong
		longest *= 3
	}
	w.afterHold(w.between(100*time.Millisecond, longest), func() { w.disturbClock(n, !wrong || w.chance(300)) })
}

// jumpClocks repeatedly moves all clocks forward by more than a minute, until the load ends. That
// ages Paxos promises and expires register history. The nodes jump within a second of each other.
func (w *world) jumpClocks() {
	w.afterHold(w.between(time.Second, 8*time.Second), func() {
		if w.loadStopped() {
			return
		}
		by := w.between(time.Minute, 3*time.Minute)
		w.clockJumps += by
		w.trace("clock jump", 0, 0, by)
		for _, n := range w.nodes {
			w.after(w.between(0, time.Second), func() { n.clockJumps += by })
		}
		w.jumpClocks()
	})
}
