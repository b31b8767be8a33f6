package linear

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// waiting holds the operations on a key that a transaction holds.
//
//  1. An operation with the verdict register.Held leaves the proposer and waits here.
//  2. When the holder's Resolve or Release arrives, the waiting operations join its round.
//     Those on this key alone go first, because they delay no other. The oldest Intend then takes
//     the key, and the others get the verdict Held again. The proposer gives the same precedence to
//     the operations that have no verdict yet.
//  3. If the intent's grace period ends first, this node pushes its attempt (Options.Push), which
//     sends that Resolve or Release. The operations keep their places meanwhile.
//  4. An older transaction does not wait for the grace period of a younger one. That prevents
//     deadlocks, as in wound-wait (Rosenkrantz et al., "System Level Concurrency Control for
//     Distributed Database Systems", 1978).
//  5. A transaction whose coordinator does not respond has no grace period, and goes last. The
//     intents that a dead node has queued would otherwise hold the key one after another.
//  6. A transaction that has kept the key precedes all others with its next attempt, which relies
//     on an unchanged key. That happens at most maxHandovers times in a row.
//  7. If only younger transactions wait, they extend the grace period while the coordinator
//     confirms that the attempt is running (extension.go). The intent then lasts up to twice
//     its TxnAge. A slow transaction and its own hedge would otherwise abort each other forever.
//
// An operation on one key thus waits for only one transaction, and every transaction eventually
// becomes the oldest. Times affect only progress, because it is always safe to push an attempt.
type waiting struct {
	ops       []completion
	intent    *register.Intent // as of the latest verdict; nil once it has been pushed
	pushAt    time.Time        // when to push intent; zero once that has begun
	extension extension        // postpones pushAt; see step 7
	inFlight  int              // the calls of Options.Push and of AskCoordinator in flight
	handovers int              // consecutive uses of step 6
}

const maxHandovers = 8

// wait makes an operation with the verdict Held wait. stamp is the hybrid logical clock's time.
func (kp *keyProposer) wait(stamp distrib.Timestamp, end completion) {
	q, intent, now := &kp.waiting, end.result.Intent, kp.c.Clock.Now()
	if q.intent == nil || intent.Attempt != q.intent.Attempt {
		heldFor := time.Duration(max(stamp.Millis()-intent.Time.Millis(), 0)) * time.Millisecond
		q.intent, q.pushAt = intent, now.Add(intent.Grace-heldFor)
		q.extension = extension{limit: now.Add(2*intent.TxnAge() - heldFor)}
	}
	isOlder := end.op.Kind == register.Intend && end.priority() <= intent.Priority && !end.isAbandoned()
	if !q.pushAt.IsZero() && (isOlder || kp.c.isUnresponsive(intent.Coordinator)) {
		q.pushAt, q.extension = now, extension{}
	}
	q.ops = append(q.ops, end)
}

// isAbandoned reports whether the operation is an Intend whose coordinator does not respond.
func (o *linearizableOp) isAbandoned() bool {
	return o.op.Kind == register.Intend && o.c.isUnresponsive(o.op.Txn.Intent.Coordinator)
}

func (c *Coordinator) isUnresponsive(node uint64) bool {
	return c.Liveness(node) == core.Down || (c.Peers.Get(node).Silent() && c.pingAndCheckSilent(node))
}

// priority returns register.Intent.Priority for an Intend, and otherwise 0.
func (o *linearizableOp) priority() uint64 {
	if o.op.Kind == register.Intend {
		return o.op.Txn.Intent.Priority
	}
	return 0
}

func (q *waiting) isActive() bool { return len(q.ops) > 0 || q.inFlight > 0 }

// due returns when pushIfDue has work to do, or zero.
func (q *waiting) due() time.Time {
	if len(q.ops) == 0 || q.pushAt.IsZero() {
		return time.Time{}
	}
	if !q.extension.until.IsZero() && q.hasOnlyYoungerTransactions() {
		return q.extension.until
	}
	return q.pushAt
}

// pushIfDue performs step 3 or step 7 once the grace period has ended.
func (kp *keyProposer) pushIfDue(w *actions, now time.Time) {
	q := &kp.waiting
	if due := q.due(); due.IsZero() || now.Before(due) {
		return
	}
	if kp.extend(w, now) {
		return
	}
	q.pushAt = time.Time{}
	q.inFlight++
	w.push = q.intent
}

// awaits reports whether o is the holder's Resolve or Release. The end of another attempt must not
// resume the operations. They could then be in a round when the holder ends, and a new Intend would
// overtake them.
func (q *waiting) awaits(o *linearizableOp) bool {
	return len(q.ops) > 0 && o.op.EndsIntent() && o.op.Txn.Intent.Attempt == q.intent.Attempt
}

// isEndingIntent reports whether the proposer has the operation that ends the wait.
func (kp *keyProposer) isEndingIntent() bool {
	for _, o := range kp.ops {
		if kp.waiting.awaits(o) {
			return true
		}
	}
	return false
}

var errAttemptEnded = errors.New("the attempt of the transaction has ended")

// cancelIntends keeps an attempt that has ended from taking the key later. Its coordinator cannot
// cancel an Intend that it has forwarded.
func (kp *keyProposer) cancelIntends(w *actions, attempt distrib.OpID) {
	cancel := func(o *linearizableOp) (canceled bool) {
		if o.op.Kind != register.Intend || o.op.Txn.Intent.Attempt != attempt {
			return false
		}
		o.mu.Lock()
		defer o.mu.Unlock()
		o.cancelCause = errAttemptEnded
		return true
	}
	for _, o := range kp.ops {
		cancel(o)
	}
	for _, o := range kp.turn.parked {
		cancel(o)
	}
	left := kp.waiting.ops[:0]
	for _, end := range kp.waiting.ops {
		if cancel(end.linearizableOp) {
			w.completions = append(w.completions, end)
		} else {
			left = append(left, end)
		}
	}
	kp.waiting.ops = left
}

// stopWaiting returns the waiting operations in the order in which the caller must enqueue them. It
// parks those that an open turn excludes.
func (kp *keyProposer) stopWaiting(w *actions) (list []*linearizableOp) {
	slices.SortStableFunc(kp.waiting.ops, func(a, b completion) int { return cmp.Compare(a.priority(), b.priority()) })
	kp.waiting.handOver()
	var abandoned []*linearizableOp
	for _, end := range kp.waiting.ops {
		switch {
		case end.op.Kind == register.Get && mutants.Enabled(mutants.GetTrustsVerdict):
			end.result.Verdict = register.Done
			w.completions = append(w.completions, end)
		case !kp.turn.admit(end.linearizableOp):
		case end.isAbandoned():
			abandoned = append(abandoned, end.linearizableOp)
		default:
			list = append(list, end.linearizableOp)
		}
	}
	kp.waiting.ops = nil
	return append(list, abandoned...)
}

// handOver performs step 6.
func (q *waiting) handOver() {
	i := slices.IndexFunc(q.ops, func(c completion) bool {
		return c.op.Kind == register.Intend && c.priority() == c.result.Intent.Priority
	})
	switch {
	case len(q.ops) == 0:
	case i < 0 || q.handovers == maxHandovers:
		q.handovers = 0
	default:
		q.handovers++
		next := q.ops[i]
		q.ops = slices.Insert(slices.Delete(q.ops, i, i+1), 0, next)
	}
}

// onPushed resumes or fails the operations that still wait for the intent. They exist after a
// success if another node has executed the Resolve or the Release.
func (kp *keyProposer) onPushed(intent *register.Intent, err error) {
	var w actions
	kp.mu.Lock()
	q := &kp.waiting
	q.inFlight--
	if q.intent != nil && q.intent.Attempt == intent.Attempt {
		q.intent = nil
		if err != nil {
			for _, end := range q.ops {
				end.pushErr = err
				w.completions = append(w.completions, end)
			}
			q.ops = nil
		}
		kp.enqueue(&w, kp.c.opts.HLC.Tick(), kp.stopWaiting(&w)...)
	}
	kp.unlockAndRun(&w)
}

// heldError returns the cause for an operation that has stopped waiting. It does not wrap why,
// which may describe an operation on the transaction's slot.
func heldError(why error) error {
	return fmt.Errorf("stopped waiting for a transaction that holds the key: %v", why) //nolint:errorlint // see above
}
