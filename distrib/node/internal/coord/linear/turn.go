package linear

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

const (
	// firstTurn is how long the key is reserved for a client that has lost its first attempt. The
	// time quadruples with each further attempt, up to maxTurn.
	firstTurn = 20 * time.Millisecond
	maxTurn   = time.Second
	// maxRetryGap is how long a client that does not number its attempts may take to read the key
	// and to send its next attempt. Neither a turn nor a holdback waits longer for it.
	maxRetryGap = 100 * time.Millisecond
)

// turn reserves a key for the client that was last told that it had lost a compare-and-swap.
// Without the reservation, a faster client would win every race against it.
//
//  1. The proposer reports one failure per write, those with the highest Operation.Attempt first.
//     That opens the loser's turn.
//  2. During the turn, writes with a lower or equal attempt number are parked, and no further
//     failure is reported. The loser's next attempt has a higher number and passes.
//  3. The turn ends when that attempt is applied, and the parked writes are submitted.
//  4. If the loser does not return in time, the turn lapses, and no other turn opens until a write
//     is applied. Clients that give up therefore cost one turn per write, however many they are. A
//     loser that was merely slow fails again, is reported first, and gets a longer turn.
//
// Attempt numbers only order writes that have not been submitted yet, so they cannot affect safety.
// A client that does not number its attempts cannot be recognized when it returns. Its turn parks
// only numbered writes and transactions, and holdback protects it from its own kind.
type turn struct {
	until     time.Time // zero if no turn is open
	attempt   uint32    // the attempt that the holder has lost
	returned  bool      // a write has arrived that may be the holder's
	overtaken bool      // a write has been applied during the turn
	lapsed    bool      // a turn has lapsed since the last write
	parked    []*linearizableOp
}

// excludes reports whether a turn is open and the write o cannot be its holder's.
func (t *turn) excludes(o *linearizableOp) bool {
	if t.attempt == 0 {
		return !t.until.IsZero() && (o.op.Attempt > 0 || o.op.Txn != nil)
	}
	return o.op.Attempt <= t.attempt
}

// awaited reports whether the holder may still win, or is yet to return. No other failure should be
// reported meanwhile.
func (t *turn) awaited() bool { return !t.until.IsZero() && (!t.returned || !t.overtaken) }

// admit reports whether o may be submitted to the proposer now. Otherwise it parks o.
func (t *turn) admit(o *linearizableOp) bool {
	if t.until.IsZero() || (!o.isWrite() && o.op.Kind != register.Intend) {
		return true
	}
	if t.excludes(o) {
		t.parked = append(t.parked, o)
		return false
	}
	t.returned = true
	return true
}

// onLoss starts the turn of the client that has lost o, unless another client has a better claim.
// waited is how long o has taken.
func (t *turn) onLoss(now time.Time, o *linearizableOp, waited time.Duration) {
	attempt := o.op.Attempt
	// Only a write renews a turn. A client that polls for a value, such as the release of a lock,
	// could otherwise keep that write out forever.
	if t.lapsed || (!t.until.IsZero() && (attempt <= t.attempt || !t.overtaken)) || mutants.Enabled(mutants.SkipTurns) {
		return
	}
	// A client that does not number its attempts may have no intention to retry, so it gets only a
	// share of the time that it has waited.
	length := min(max(waited/4, firstTurn), maxRetryGap)
	if attempt > 0 {
		length = min(firstTurn<<(2*min(attempt-1, 10)), maxTurn)
	}
	t.until, t.attempt, t.returned, t.overtaken = now.Add(length), attempt, false, false
}

// onWin records that o has been applied. If that ends the turn, it returns the parked writes.
func (t *turn) onWin(o *linearizableOp) (unparked []*linearizableOp) {
	t.overtaken = true
	if t.excludes(o) { // it was submitted before the turn opened
		return nil
	}
	return t.end()
}

// end ends the turn and returns the parked writes.
func (t *turn) end() (unparked []*linearizableOp) {
	unparked = t.parked
	*t = turn{lapsed: !t.overtaken}
	return unparked
}

// won reports whether the operation has just written the key.
func (c *completion) won() bool {
	return (c.isWrite() || c.op.Kind == register.Resolve) && c.result.Outcome == register.OK && c.result.Verdict == register.Done
}

// lost reports whether the operation is a write that another one has defeated, and whose client may
// try again.
func (c *completion) lost() bool {
	v := c.result.Verdict
	return (v == register.Mismatch || v == register.Uncommitted) && c.op.ReadModifyWrite() && !c.canceled()
}
