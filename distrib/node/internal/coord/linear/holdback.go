package linear

import (
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

const (
	// holdbackAfter is how long unnumbered compare-and-swaps must contend before a holdback starts.
	holdbackAfter = time.Second
	// maxHoldback limits a holdback, and so the time for which a result is held back. It is well
	// within register.HistoryWindow, so that a retry finds the write if this node fails meanwhile.
	maxHoldback = 2 * time.Second
	// minBacklog is the number of waiting operations at which a node that has taken over a key
	// starts its first holdback at once. The clients have already waited at the previous proposer.
	minBacklog = 16
)

// holdback prevents starvation among clients that loop over get and compare-and-swap without
// numbering their attempts (Operation.Attempt). The node cannot tell a loser's retry from the next
// write of the previous winner. It can, however, keep a winner from starting its next write:
//
//  1. If such clients have lost about as often as they have won for holdbackAfter, the key is
//     saturated, and a holdback starts.
//  2. During the holdback, their successful writes are decided as usual, but the results are held
//     back. Each client therefore wins at most once, and the slowest one ends up alone.
//  3. The holdback ends, and the results are returned, once the key has been quiet for
//     maxRetryGap.
//
// Delaying a result cannot affect safety. The price is one pause per holdbackAfter on a saturated
// key.
type holdback struct {
	began        time.Time    // of the current observation period or holdback
	wins, losses int          // since began
	repeated     bool         // the observation period follows a holdback
	lastWin      time.Time    // of any write
	until        time.Time    // the end of the contention or holdback; zero if there is neither
	held         []completion // not empty during a holdback
}

// unnumbered reports whether o is a compare-and-swap without an attempt number.
func (o *linearizableOp) unnumbered() bool { return o.op.Attempt == 0 && o.op.ReadModifyWrite() }

// observeLoss records that an unnumbered compare-and-swap has failed.
func (h *holdback) observeLoss(now time.Time) {
	if h.until.IsZero() {
		h.began = now
	}
	h.losses++
	if len(h.held) == 0 || h.changing(now) {
		h.extend(now)
	}
}

// changing reports whether the key has been written recently. A client that keeps failing although
// the key does not change is not starved by the winners, and must not prolong a holdback.
func (h *holdback) changing(now time.Time) bool { return now.Sub(h.lastWin) < 2*maxRetryGap }

// hold records that a write has succeeded, and reports whether its result is held back. inherited
// means that this node has taken the key over and has minBacklog operations waiting.
func (h *holdback) hold(now time.Time, c completion, inherited bool) bool {
	h.lastWin = now
	if !c.unnumbered() || c.canceled() || mutants.Enabled(mutants.SkipHoldback) {
		return false
	}
	h.wins++
	if len(h.held) == 0 {
		if now.Sub(h.began) < holdbackAfter && (!inherited || h.repeated) {
			return false
		}
		saturated := 4*h.losses >= 3*h.wins
		h.began, h.wins, h.losses = now, 0, 0
		if !saturated {
			return false
		}
	}
	h.held = append(h.held, c)
	h.extend(now)
	return true
}

// extend postpones the end of the contention or holdback.
func (h *holdback) extend(now time.Time) {
	h.until = now.Add(maxRetryGap)
	if len(h.held) > 0 {
		h.until = earliest(h.until, h.began.Add(maxHoldback))
	}
}

// onTimer is called at h.until. It ends the contention or holdback and returns the results that
// were held back, unless an unnumbered write is still making its way through the proposer.
func (h *holdback) onTimer(now time.Time, submitted map[distrib.OpID]*linearizableOp) (held []completion) {
	for _, o := range submitted {
		if o.unnumbered() && h.changing(now) {
			h.extend(now)
			if h.until.After(now) {
				return nil
			}
		}
	}
	held = h.held
	*h = holdback{repeated: len(held) > 0}
	return held
}
