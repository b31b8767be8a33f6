package quorum

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// replyKind classifies the result of a write request.
type replyKind uint8

const (
	replyOK              replyKind = iota
	replyRefused                   // not stored
	replyLost                      // no reply: the write may have been stored, or may be later
	replyTooManySiblings           // not stored, and must not be stored elsewhere either
	replyLinearizable              // not stored, because the key is linearizable
	replyHistoryExpired            // not stored, because another attempt may have been applied
	replyConflict                  // an offer was not stored, because it does not cover the record
)

// writeRequest is a request that writeState wants sent. attempt identifies it when the reply is
// handled. If FallbackFor is not 0, the node stores the write as a hint for that owner.
type writeRequest struct {
	attempt int
	target
	kind    requestKind
	retried bool // core.PutRequest.Retried, for kindFirst
}

// writeState decides which nodes a put is sent to, and when its outcome is known. See the overview
// in put.go.
//
// It is a state machine without clock, goroutine or I/O. Each handler takes an event and returns
// the requests to send.
type writeState struct {
	quorumTracker
	phase  writePhase
	hasDot bool // a first write has succeeded, or an offer was accepted
	// reserved is set if a dot may have been reserved. Later overwrites then name the operation as
	// one that they replace, even if no replica stores it.
	reserved bool
	// unknownDot is set if a node may hold the write under a dot that the other replicas will not
	// be sent, for example because its reply to a first write was lost.
	unknownDot bool
	// retried is set if more than one node may have received a first write, in this attempt or an
	// earlier one. The write may then have two dots, so all its copies carry the retried flag.
	retried         bool
	tooManySiblings bool // a first write was rejected for that reason
	historyExpired  bool // likewise
	linearizable    bool // the put must be routed to the key's register
	diverged        bool // a kindReconcile request failed
	// unread lists the owners that do not count toward the quorum of an overwrite or a retry,
	// because it has not read their records.
	unread []uint64
}

// newWriteState returns the state of a put that succeeds when need slots are filled. retried
// reports whether an earlier attempt may have stored the write.
func newWriteState(k candidates, need jointCount, retried bool) writeState {
	return writeState{quorumTracker: newQuorumTracker(k, need), retried: retried}
}

// start returns the first request, if the put begins with one.
func (w *writeState) start() []writeRequest {
	if w.phase == phaseOffer {
		w.reserved = true
		return []writeRequest{w.send(0, w.ownerTarget(0), kindReserve)}
	}
	return w.sendFirst()
}

// handleReply handles the result of attempt i.
func (w *writeState) handleReply(i int, a replyKind) []writeRequest {
	t := &w.attempts[i]
	before := t.state
	if !before.open() {
		return nil
	}
	if t.kind == kindReserve || t.kind == kindOffer {
		return w.handleOfferReply(i, a)
	}
	if a == replyOK {
		t.state = attemptSucceeded
		if t.kind != kindFirst {
			return nil
		}
		return w.handleDotAssigned()
	}
	t.state = attemptFailed
	switch {
	case t.kind == kindReconcile:
		w.diverged = true
	case t.kind == kindMerge && a == replyLinearizable:
		w.linearizable, w.unknownDot = true, true // the register may assign another dot
		return nil
	case t.kind == kindFirst:
		t.lost = a == replyLost
		w.unknownDot = w.unknownDot || t.lost
		w.tooManySiblings = w.tooManySiblings || (a == replyTooManySiblings && !w.hasDot)
		w.linearizable = w.linearizable || (a == replyLinearizable && !w.hasDot)
		if a == replyHistoryExpired {
			w.historyExpired = true
			return w.withdraw(t)
		}
	}
	if before != attemptWaiting {
		return nil
	}
	return w.replace(*t)
}

// withdraw handles an attempt that its node has rejected although the node can store the write. The
// node gets the write as a merge instead, once it has a dot.
func (w *writeState) withdraw(t *attempt) []writeRequest {
	t.kind = kindWithdrawn
	if !w.hasDot || w.state(t.slot) == slotFilled {
		return nil
	}
	return []writeRequest{w.send(t.slot, t.target, kindMerge)}
}

// handleUnsynced handles a first write that has been assigned a dot but is not yet durable.
// Replication starts now. The attempt stays open, and its later reply is treated like the reply to
// a merge.
func (w *writeState) handleUnsynced(i int) []writeRequest {
	t := &w.attempts[i]
	t.kind, t.syncing = kindMerge, true
	return w.handleDotAssigned()
}

// handleSlow marks attempt i as slow, and asks another node too.
func (w *writeState) handleSlow(i int) []writeRequest {
	if w.attempts[i].state != attemptWaiting {
		return nil
	}
	w.attempts[i].state = attemptSlow
	return w.replace(w.attempts[i])
}

// handleTimeout stops waiting for attempt i.
func (w *writeState) handleTimeout(i int) []writeRequest {
	sends := w.handleSlow(i)
	if t := &w.attempts[i]; t.state.open() {
		t.state = attemptTimedOut
	}
	return sends
}

// nodesToProbe is quorumTracker.nodesToProbe, except that a put that was rejected because of the
// key's record probes no node. More nodes would not help it.
func (w *writeState) nodesToProbe(o coordinator.Outcome) (nodes []uint64) {
	if (w.tooManySiblings || w.historyExpired) && !w.hasDot {
		return nil
	}
	return w.quorumTracker.nodesToProbe(o)
}

// handleProbe handles the result of probing an owner that is marked down.
func (w *writeState) handleProbe(node uint64, up bool) []writeRequest {
	slot := w.quorumTracker.handleProbe(node, up)
	switch {
	case !up:
	case !w.hasDot && !w.awaitingReply():
		return w.sendFirst()
	case w.hasDot && w.state(slot) == slotUnasked:
		return []writeRequest{w.send(slot, w.ownerTarget(slot), kindMerge)}
	}
	return nil
}

// reconcile returns requests that send all known copies of the write, after attempt i has completed
// a first write. If own is set, the node of attempt i lacks one. If others is set, all other nodes
// that were sent the write do.
func (w *writeState) reconcile(i int, own, others bool) (sends []writeRequest) {
	for j := range w.attempts {
		t := w.attempts[j]
		if t.kind >= kindReconcile || t.state == attemptFailed || (j == i && !own) || (j != i && !others) {
			continue
		}
		sends = append(sends, w.send(t.slot, t.target, kindReconcile))
	}
	return sends
}

// handleDotAssigned starts replication once the write has a dot. It also sends the write to every
// node with an unanswered first write, so that the node recognizes that request as a duplicate.
func (w *writeState) handleDotAssigned() []writeRequest {
	switch {
	case w.hasDot:
		return nil
	// The register either recognizes this copy by its operation ID, or finds it as an unmerged
	// write.
	case w.linearizable:
		w.unknownDot = true
		return nil
	}
	w.hasDot, w.retried = true, w.retried || w.mayHaveUnknownDot()
	sends := w.replicate()
	for _, t := range w.attempts {
		if t.kind == kindFirst && (t.state.open() || t.lost) {
			sends = append(sends, w.send(t.slot, t.target, kindReconcile))
		}
	}
	return sends
}

// needsMoreThanMajority reports whether a decision of the key's register involves too few owners.
func (w *writeState) needsMoreThanMajority() bool {
	n := candidates{owners: w.owners}.ownerCount()
	return w.need[0] > n[0]/2+1 || w.need[1] > n[1]/2+1
}

// replicateDecided starts to replicate the record that the key's register has decided.
func (w *writeState) replicateDecided() []writeRequest {
	w.unknownDot = w.mayHaveUnknownDot()
	for i := range w.attempts {
		w.attempts[i].kind = kindWithdrawn
	}
	w.linearizable, w.hasDot = false, false
	w.excludeUnread()
	return w.handleDotAssigned()
}

// replicate sends the write to every slot that is neither filled nor pending.
func (w *writeState) replicate() []writeRequest {
	sends := make([]writeRequest, 0, len(w.owners))
	for slot := range w.owners {
		switch w.state(slot) {
		case slotUnasked:
			sends = append(sends, w.send(slot, w.ownerTarget(slot), kindMerge))
		case slotVacant:
			sends = append(sends, w.sendToFallback(slot)...)
		}
	}
	return sends
}

func (w *writeState) send(slot int, at target, kind requestKind) writeRequest {
	if kind == kindFirst {
		w.retried = w.retried || w.mayHaveUnknownDot()
	}
	return writeRequest{w.addAttempt(slot, at, kind), at, kind, kind == kindFirst && w.retried}
}

// replace asks another node instead of one that failed or is slow.
func (w *writeState) replace(t attempt) []writeRequest {
	switch {
	case w.phase != phaseStore:
		w.checkOffers()
	case !t.kind.countsTowardQuorum():
		return nil
	case !w.hasDot:
		return w.sendFirst()
	case w.state(t.slot) == slotVacant:
		return w.sendToFallback(t.slot)
	}
	return nil
}

// sendFirst sends a first write to the next owner that has not been asked, or otherwise to a
// fallback. It sends nothing if a quorum is impossible, because a stored copy would only turn the
// outcome from Failed into Unknown.
func (w *writeState) sendFirst() []writeRequest {
	if w.phase != phaseStore || w.tooManySiblings || w.historyExpired || w.linearizable || !w.quorumPossible() {
		return nil
	}
	for slot := range w.owners {
		if w.state(slot) == slotUnasked {
			return []writeRequest{w.send(slot, w.ownerTarget(slot), kindFirst)}
		}
	}
	for slot := range w.owners {
		if w.state(slot) == slotVacant {
			if at, ok := w.nextFallback(slot); ok {
				return []writeRequest{w.send(slot, at, kindFirst)}
			}
		}
	}
	return nil
}

// sendToFallback asks the next fallback to fill slot. If there is none, it asks a replica that has
// the write to store a hint for the slot's owner.
func (w *writeState) sendToFallback(slot int) []writeRequest {
	if at, ok := w.nextFallback(slot); ok {
		return []writeRequest{w.send(slot, at, kindMerge)}
	}
	i := slices.IndexFunc(w.attempts, func(t attempt) bool {
		return t.kind.countsTowardQuorum() && (t.state == attemptSucceeded || (t.syncing && t.state.open()))
	})
	if i < 0 || slices.ContainsFunc(w.attempts, func(t attempt) bool { return t.slot == slot && t.kind == kindHint }) {
		return nil
	}
	return []writeRequest{w.send(slot, target{Node: w.attempts[i].target.Node, FallbackFor: w.owners[slot].Node}, kindHint)}
}

// outcome returns the current outcome. Requests may still be in flight when it is final. For a
// linearizable key it stays Pending, because the register determines the outcome.
func (w *writeState) outcome() coordinator.Outcome {
	switch {
	case w.linearizable, w.phase != phaseStore:
		return coordinator.Pending
	case w.count(slotFilled).reaches(w.need):
		if w.awaitingOwners() { // a quorum read may miss a write that counts a fallback
			return coordinator.Pending
		}
		return coordinator.OK
	case w.quorumPossible() && w.awaitingReply(), w.pendingProbes > 0:
		return coordinator.Pending
	}
	return w.failureOutcome()
}

// failureOutcome returns the outcome of a put that does not reach its quorum.
func (w *writeState) failureOutcome() coordinator.Outcome {
	if w.hasDot || w.reserved || w.historyExpired || (w.mayHaveUnknownDot() && !mutants.Enabled(mutants.FailAmbiguousPut)) {
		return coordinator.Unknown
	}
	return coordinator.Failed
}

// failureCause returns the reason for outcome o that is not specific to one replica, or nil.
func (w *writeState) failureCause(o coordinator.Outcome) error {
	if o != coordinator.OK && w.historyExpired && !w.hasDot {
		return core.ErrHistoryExpired
	}
	return nil
}

// mayHaveUnknownDot reports whether a node may hold the write under a dot that the coordinator does
// not know.
func (w *writeState) mayHaveUnknownDot() bool {
	return w.unknownDot || slices.ContainsFunc(w.attempts, func(t attempt) bool {
		return (t.kind == kindFirst && t.state.open()) || (t.kind == kindOffer && !w.hasDot && (t.state.open() || t.lost))
	})
}

// fullyReplicated reports whether the put leaves nothing for anti-entropy to repair. That is the
// case if no node has stored the write, or if it has a single dot and every owner has either the
// write or a hint waiting for it.
func (w *writeState) fullyReplicated() bool {
	if w.mayHaveUnknownDot() || w.diverged {
		return false
	}
	for slot := range w.owners {
		kept := slices.ContainsFunc(w.attempts, func(t attempt) bool { return t.slot == slot && t.kind == kindHint && t.state == attemptSucceeded })
		if w.hasDot && w.state(slot) != slotFilled && !kept {
			return false
		}
	}
	return true
}
