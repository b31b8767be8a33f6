package quorum

import (
	"errors"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// writeRequest is a request that writeState wants sent. attempt identifies it when the reply is
// handled. If FallbackFor is not 0, the node stores the write as a hint for that owner.
type writeRequest struct {
	attempt int
	target
	kind requestKind
}

// writeState decides which nodes a store is sent to, and when its outcome is known. See the
// overview in store.go.
//
// It is a state machine without clock, goroutine or I/O. The caller reports each event, and then
// calls next.
type writeState struct {
	quorumTracker
	lost bool // a reply was lost, so its node may have stored the write
}

// newWriteState returns the state of a store that succeeds when need slots are filled. It leaves
// the slots of the unread owners to fallbacks.
func newWriteState(k candidates, need jointCount, unread []uint64) writeState {
	w := writeState{quorumTracker: newQuorumTracker(k, need)}
	for slot, o := range w.owners {
		if slices.Contains(unread, o.Node) {
			w.attempts[w.addAttempt(slot, w.ownerTarget(slot), kindQuorum)].state = attemptFailed
		}
	}
	return w
}

// next returns a request for every slot that is neither filled nor pending. It returns none if a
// quorum is impossible and no node can have the write, because a stored copy would only turn the
// outcome from Failed into Unknown.
func (w *writeState) next() (sends []writeRequest) {
	if !w.mayBeStored() && !w.quorumPossible() {
		return nil
	}
	for slot := range w.owners {
		switch w.state(slot) {
		case slotUnasked:
			sends = append(sends, w.send(slot, w.ownerTarget(slot), kindQuorum))
		case slotVacant:
			sends = append(sends, w.sendToFallback(slot)...)
		}
	}
	return sends
}

func (w *writeState) send(slot int, at target, kind requestKind) writeRequest {
	return writeRequest{w.addAttempt(slot, at, kind), at, kind}
}

// sendToFallback asks the next fallback to fill slot. If there is none, it asks a replica that has
// the write to store a hint for the slot's owner.
//
// A node that is only slow will probably store the write, and a hint adds load to a busy cluster.
// Such a node is therefore replaced only by a fallback that the quorum may need.
func (w *writeState) sendToFallback(slot int) []writeRequest {
	if w.hasAttempt(slot, attemptSlow) && (w.outcome() == coordinator.OK || len(w.fallbacks.remaining()) == 0) {
		return nil
	}
	if at, ok := w.nextFallback(slot); ok {
		return []writeRequest{w.send(slot, at, kindQuorum)}
	}
	i := slices.IndexFunc(w.attempts, func(t attempt) bool { return t.kind == kindQuorum && t.state == attemptSucceeded })
	if i < 0 || slices.ContainsFunc(w.attempts, func(t attempt) bool { return t.slot == slot && t.kind == kindHint }) {
		return nil
	}
	return []writeRequest{w.send(slot, target{Node: w.attempts[i].target.Node, FallbackFor: w.owners[slot].Node}, kindHint)}
}

// handleReply handles the result of attempt i.
func (w *writeState) handleReply(i int, err error) {
	w.attempts[i].state = attemptSucceeded
	if err != nil {
		w.attempts[i].state = attemptFailed
		w.lost = w.lost || !errors.Is(err, core.ErrRefused)
	}
}

// outcome returns the current outcome. Requests may still be in flight when it is final.
func (w *writeState) outcome() coordinator.Outcome {
	switch {
	case w.count(slotFilled).reaches(w.need):
		if w.awaitingOwners() { // a quorum read may miss a write that counts a fallback
			return coordinator.Pending
		}
		return coordinator.OK
	case w.pendingProbes > 0:
		return coordinator.Pending
	// Without a quorum, it is still worth learning whether all nodes refuse the write.
	case w.awaitingReply() && (w.quorumPossible() || (!w.lost && !w.acknowledged())):
		return coordinator.Pending
	}
	return w.failureOutcome()
}

// failureOutcome returns the outcome of a store that does not reach its quorum.
func (w *writeState) failureOutcome() coordinator.Outcome {
	if w.acknowledged() || (w.mayBeStored() && !mutants.Enabled(mutants.FailAmbiguousPut)) {
		return coordinator.Unknown
	}
	return coordinator.Failed
}

// acknowledged reports whether any node has acknowledged the write.
func (w *writeState) acknowledged() bool {
	return slices.ContainsFunc(w.attempts, func(t attempt) bool { return t.state == attemptSucceeded })
}

// mayBeStored reports whether a node may have the write, or may still get it.
func (w *writeState) mayBeStored() bool {
	return w.lost || slices.ContainsFunc(w.attempts, func(t attempt) bool { return t.state != attemptFailed })
}

// fullyReplicated reports whether the store leaves nothing for anti-entropy to repair. That is the
// case if no node can have the write, or if every owner has the write or a hint waiting for it.
func (w *writeState) fullyReplicated() bool {
	for slot := range w.owners {
		if !slices.ContainsFunc(w.attempts, func(t attempt) bool { return t.slot == slot && t.state == attemptSucceeded }) {
			return !w.mayBeStored()
		}
	}
	return true
}
