package linear

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// extension prolongs the grace period of an intent, as step 7 in waiting.go describes. The proposer
// asks the intent's coordinator at the start of each interval. It pushes the intent at the end of
// an interval in which the coordinator has not confirmed the attempt.
type extension struct {
	limit         time.Time // no interval starts after this time
	until         time.Time // the end of the current interval, or zero
	isUnconfirmed bool      // the coordinator has not confirmed the attempt in this interval
}

func (q *waiting) hasOnlyYoungerTransactions() bool {
	return !slices.ContainsFunc(q.ops, func(c completion) bool { return c.priority() <= q.intent.Priority })
}

// extend starts another interval if it may, and reports whether it has.
func (kp *keyProposer) extend(w *actions, now time.Time) bool {
	q := &kp.waiting
	if q.extension.isUnconfirmed || !now.Before(q.extension.limit) || !q.hasOnlyYoungerTransactions() {
		return false
	}
	q.extension.until = now.Add(kp.c.ReplicaTimeout / 4)
	q.extension.isUnconfirmed = true
	q.inFlight++
	w.confirm = q.intent
	return true
}

// AskCoordinator asks the coordinator of an intent which attempt it is running in the intent's
// slot. It calls done once, possibly before it returns. running is zero unless the coordinator
// names an attempt. answered is false after ReplicaTimeout, or at once for an unresponsive node.
func (c *Coordinator) AskCoordinator(intent *register.Intent, done func(running distrib.OpID, answered bool)) {
	if c.isUnresponsive(intent.Coordinator) {
		done(distrib.OpID{}, false)
		return
	}
	c.ping(intent.Coordinator) // lets later calls return at once if the node is silent
	request := register.AppendRequest(nil, &register.Request{Kind: register.Ping, Attempt: intent.Attempt})
	c.Work.Add(1)
	c.opts.Registers.StartStep(c.Clock.Now().Add(c.ReplicaTimeout), intent.Coordinator, nil, request, func(reply []byte, err error) {
		defer c.Work.Done()
		var running distrib.OpID
		copy(running[:], reply)
		done(running, err == nil)
	})
}

func (kp *keyProposer) onConfirmation(intent *register.Intent, isRunning bool) {
	kp.mu.Lock()
	q := &kp.waiting
	q.inFlight--
	switch {
	case q.intent == nil || q.intent.Attempt != intent.Attempt:
	case isRunning:
		q.extension.isUnconfirmed = false
	default:
		q.extension = extension{}
	}
	kp.unlockAndRun(&actions{})
}
