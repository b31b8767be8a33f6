package quorum

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
)

// replyKind is what became of a request to a node.
type replyKind uint8

const (
	replyOK              replyKind = iota
	replyRefused                   // nothing happened there
	replyLost                      // no answer: it may have happened, or may still
	replyTooManySiblings           // nothing happened there, and must not elsewhere: the key has too many siblings
	replyLinearizable              // nothing happened there: the key is linearizable
)

// writeRequest is a request to be made now, to a node that keeps what it stores for another where For is not 0. Try names it
// where its answer is told.
type writeRequest struct {
	attempt int
	target
	kind    requestKind
	retried bool // as in distrib.PutRequest, of a First
}

// writeState decides whom a write goes to, and when it has ended. First one node stores it and gives it its dot;
// then all others merge that. Who does not do it, or is slow, is replaced by the next fallback, unless the write is
// strict; where none is left, a node that has stored the write keeps it for the owner, so that he gets it when he is
// back. While the owners change, it goes to both ends of the key and is good when enough of each have it: an owner that
// is in both counts at both. A slow node's answer still counts. Where it is that of a first one, the write has two dots: all nodes are given
// the one that stands. Where one says that the key is linearizable before any has stored the write, its register is to carry it out.
//
// It is a value that steps from event to event: no clock, no goroutine, no I/O.
type writeState struct {
	quorumTracker
	hasDot bool // some node has stored it
	// unknownDot is that a node was asked to store it first and its answer is lost: it may hold the write under a dot of
	// its own, of which no other node hears.
	unknownDot bool
	// retried is that it was or may have been tried at more than one node, in this operation or before: it may have two
	// dots, and all that is stored of it says so.
	retried         bool
	tooManySiblings bool // the key has too many siblings
	linearizable    bool // the key's register is to carry it out
	diverged        bool // a node holds another dot of it than the others, and could not be told
}

// newWriteState is a write to the owners of a key that is good when need of them, or of others in their place, have
// stored it. retried: it may have been tried before.
func newWriteState(k candidates, need jointCount, retried bool) writeState {
	return writeState{quorumTracker: newQuorumTracker(k, need), retried: retried}
}

// start returns the first request.
func (w *writeState) start() []writeRequest { return w.sendFirst() }

// handleReply takes what became of a request, and returns what is to be sent now.
func (w *writeState) handleReply(i int, a replyKind) []writeRequest {
	t := &w.attempts[i]
	before := t.state
	if !before.open() {
		return nil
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
	case t.kind == kindFirst:
		t.lost = a == replyLost
		w.unknownDot = w.unknownDot || t.lost
		w.tooManySiblings = w.tooManySiblings || a == replyTooManySiblings && !w.hasDot
		w.linearizable = w.linearizable || a == replyLinearizable && !w.hasDot
	}
	if before != attemptWaiting {
		return nil
	}
	return w.replace(*t)
}

// handleUnsynced takes that a node has stored the write first and given it its dot, though it may forget that in a crash yet:
// the others get it meanwhile. Its answer is still to come, and means what that of the others does.
func (w *writeState) handleUnsynced(i int) []writeRequest {
	t := &w.attempts[i]
	t.kind, t.syncing = kindMerge, true
	return w.handleDotAssigned()
}

// handleSlow takes that a request has not been answered for some time: another node is asked as well.
func (w *writeState) handleSlow(i int) []writeRequest {
	if w.attempts[i].state != attemptWaiting {
		return nil
	}
	w.attempts[i].state = attemptSlow
	return w.replace(w.attempts[i])
}

// handleTimeout takes that the answer to a request is not to be waited for any more.
func (w *writeState) handleTimeout(i int) []writeRequest {
	sends := w.handleSlow(i)
	if t := &w.attempts[i]; t.state.open() {
		t.state = attemptTimedOut
	}
	return sends
}

// nodesToProbe is that of the seats. Where the key has too many siblings it is not for want of nodes.
func (w *writeState) nodesToProbe(o coordinator.Outcome) (nodes []uint64) {
	if w.tooManySiblings && !w.hasDot {
		return nil
	}
	return w.quorumTracker.nodesToProbe(o)
}

// handleProbe takes whether a node answered that is thought to be down.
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

// reconcile takes that a node has stored the write first, and another had done so before or may. The dot of one of them
// stands, and that it was retried is to be known: own says that the node must learn it, others that all others must.
func (w *writeState) reconcile(i int, own, others bool) (sends []writeRequest) {
	for j := range w.attempts {
		t := w.attempts[j]
		if t.kind == kindReconcile || t.state == attemptFailed || j == i && !own || j != i && !others {
			continue
		}
		sends = append(sends, w.send(t.slot, t.target, kindReconcile))
	}
	return sends
}

// handleDotAssigned takes that a node has stored the write. Now it has a dot. Who may have given it another one hears of that at once, by a Mend: until then
// he may show his to readers, and what they write would remember the operation as one that was not retried.
func (w *writeState) handleDotAssigned() []writeRequest {
	switch {
	case w.hasDot:
		return nil
	case w.linearizable: // the register knows it by its operation, or hears of it as of a stray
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

// replicate sends the write to all seats that do not have it, once one has.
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

// replace asks another node in the place of one that did not do what it was asked.
func (w *writeState) replace(t attempt) []writeRequest {
	switch {
	case !t.kind.countsTowardQuorum():
		return nil
	case !w.hasDot:
		return w.sendFirst()
	case w.state(t.slot) == slotVacant:
		return w.sendToFallback(t.slot)
	}
	return nil
}

// sendFirst asks the next node to store the write first: an owner as long as there is one that was not asked,
// then who stands in for one. Where too few are left it asks nobody: a copy would only make the outcome unknown.
func (w *writeState) sendFirst() []writeRequest {
	if w.tooManySiblings || w.linearizable || !w.quorumPossible() {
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

// sendToFallback asks the next fallback to fill a seat, or else a node that has stored the write to keep it for the owner.
func (w *writeState) sendToFallback(slot int) []writeRequest {
	if at, ok := w.nextFallback(slot); ok {
		return []writeRequest{w.send(slot, at, kindMerge)}
	}
	i := slices.IndexFunc(w.attempts, func(t attempt) bool {
		return t.kind.countsTowardQuorum() && (t.state == attemptSucceeded || t.syncing && t.state.open())
	})
	if i < 0 || slices.ContainsFunc(w.attempts, func(t attempt) bool { return t.slot == slot && t.kind == kindHint }) {
		return nil
	}
	return []writeRequest{w.send(slot, target{Node: w.attempts[i].target.Node, FallbackFor: w.owners[slot].Node}, kindHint)}
}

// outcome is what is known now. Requests may still be on their way. Of a write that is linear the register says it.
func (w *writeState) outcome() coordinator.Outcome {
	switch {
	case w.linearizable:
		return coordinator.Pending
	case w.count(slotFilled).reaches(w.need):
		return coordinator.OK
	case w.quorumPossible() && w.awaitingReply(), w.pendingProbes > 0:
		return coordinator.Pending
	}
	return w.failureOutcome()
}

// failureOutcome is the outcome of a write that is not OK.
func (w *writeState) failureOutcome() coordinator.Outcome {
	if w.hasDot || w.mayHaveUnknownDot() && !mutants.Enabled(mutants.FailAmbiguousPut) {
		return coordinator.Unknown
	}
	return coordinator.Failed
}

// mayHaveUnknownDot reports whether a node may hold the write under a dot that is not known.
func (w *writeState) mayHaveUnknownDot() bool {
	return w.unknownDot || slices.ContainsFunc(w.attempts, func(t attempt) bool { return t.kind == kindFirst && t.state.open() })
}

// fullyReplicated reports whether every owner has it or gets it, under one dot, and nobody else does, or certainly nobody.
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
