package quorum

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// readRequest is a read request to be made now: for the record, or for its dots alone. Try is as in Send.
type readRequest struct {
	attempt int
	target
	digest bool
}

// readState decides whom a read asks, and when it has ended: one node for the record and others for what versions
// they hold; where these differ, those that hold something else for their records too. Who is slow is waited for no
// longer than another that is asked in its place.
//
// Like write it is a value that steps from event to event.
type readState struct {
	quorumTracker
	record       core.Record       // of all records that came
	contents     []replicaContents // of each try
	complete     bool
	linearizable bool // a node has said that the key's register holds it
}

// replicaContents is what is known of what a node holds.
type replicaContents struct {
	full   bool         // the record was asked for, or came, and not the dots alone
	dots   []vclock.Dot // once it has answered
	record core.Record  // if it came
}

// newReadState is a read of which need of a key's owners, or of others in their place, must answer.
func newReadState(k candidates, need int) readState {
	return readState{quorumTracker: newQuorumTracker(k, jointCount{need})}
}

// start returns the first requests: as many as must answer.
func (r *readState) start() []readRequest { return r.fillQuorum() }

// handleReply takes what a node said, nil for nothing, and returns what is to be asked now.
func (r *readState) handleReply(i int, reply *core.ReadReply) []readRequest {
	t, h := &r.attempts[i], &r.contents[i]
	if !t.state.open() || r.complete {
		return nil
	}
	if reply == nil || !informative(t.target, reply) {
		t.state, h.full = attemptFailed, false
		return r.next()
	}
	t.state, h.dots = attemptSucceeded, reply.Dots
	r.linearizable = r.linearizable || reply.Linearizable
	if h.full {
		h.dots, h.record = vclock.Dots(reply.Record), reply.Record
		r.record = r.merged()
	}
	return r.next()
}

// merged is what comes of all records that came: at once, so that each node that gets it holds that afterwards.
func (r *readState) merged() core.Record {
	records := make([]core.Record, 0, 8)
	for i := range r.contents {
		records = append(records, r.contents[i].record)
	}
	return vclock.Merge(records...)
}

// informative reports whether an answer is one. Who stands in for an owner and keeps nothing of a key knows nothing of it: that it is
// not found must not rest on him.
func informative(at target, reply *core.ReadReply) bool {
	return at.FallbackFor == 0 || mutants.Enabled(mutants.CountEmptyFallback) || len(reply.Dots) > 0 || len(reply.Record) > 0
}

// handleSlow takes that a request has not been answered for some time: another node is asked as well.
func (r *readState) handleSlow(i int) []readRequest {
	if r.attempts[i].state != attemptWaiting || r.complete {
		return nil
	}
	r.attempts[i].state = attemptSlow
	return r.next()
}

// handleProbe takes whether a node answered that is thought to be down.
func (r *readState) handleProbe(node uint64, up bool) []readRequest {
	if r.quorumTracker.handleProbe(node, up); !up || r.complete {
		return nil
	}
	return r.next()
}

// next asks more nodes until enough have answered and all that these hold is there.
func (r *readState) next() []readRequest {
	if !r.count(slotFilled).reaches(r.need) {
		return r.fillQuorum()
	}
	requests := r.fetchDivergent()
	r.complete = len(requests) == 0
	return requests
}

// fillQuorum asks more nodes until as many as must answer have answered or may soon, unless too few are left. The record
// is asked of one.
func (r *readState) fillQuorum() (requests []readRequest) {
	if !r.quorumPossible() {
		return nil
	}
	if r.contents == nil {
		r.contents = make([]replicaContents, 0, r.need[0]+1)
	}
	for r.count(slotPending)[0]+r.count(slotFilled)[0] < r.need[0] {
		full := true
		for i, t := range r.attempts {
			full = full && !(r.contents[i].full && (t.state == attemptWaiting || t.state == attemptSucceeded))
		}
		slot, at, ok := r.nextTarget()
		if !ok {
			return requests
		}
		r.contents = append(r.contents, replicaContents{full: full})
		requests = append(requests, readRequest{r.addAttempt(slot, at, kindMerge), at, !full})
	}
	return requests
}

// nextTarget is whom to ask next: an owner, or who stands in for one.
func (r *readState) nextTarget() (slot int, at target, ok bool) {
	for slot := range r.owners {
		if r.state(slot) == slotUnasked {
			return slot, r.ownerTarget(slot), true
		}
	}
	for slot := range r.owners {
		if r.state(slot) == slotVacant {
			at, ok = r.nextFallback(slot)
			return slot, at, ok
		}
	}
	return 0, target{}, false
}

// fetchDivergent asks those for their records who hold a version that is not among those that came, unless it was
// overwritten by one of these.
func (r *readState) fetchDivergent() (requests []readRequest) {
	same := true // as mostly
	for i, t := range r.attempts {
		same = same && (t.state != attemptSucceeded || sameDots(r.contents[i].dots, r.record))
	}
	if same || mutants.Enabled(mutants.IgnoreDigestMismatch) {
		return nil
	}
	for i := range r.attempts {
		t, h := &r.attempts[i], &r.contents[i]
		if t.state != attemptSucceeded || h.full || !slices.ContainsFunc(h.dots, func(d vclock.Dot) bool { return !vclock.Covers(r.record, d) }) {
			continue
		}
		t.state, h.full = attemptWaiting, true
		requests = append(requests, readRequest{i, t.target, false})
	}
	return requests
}

// sameDots reports whether dots are those of a record.
func sameDots(dots []vclock.Dot, r core.Record) bool {
	return slices.EqualFunc(dots, r, func(d vclock.Dot, s distrib.Sibling) bool { return d == s.Dot })
}

// outcome is OK once enough have answered and all that they hold is there; Failed where that cannot be any
// more. A read changes nothing, so it is never Unknown.
func (r *readState) outcome() coordinator.Outcome {
	switch {
	case r.complete:
		return coordinator.OK
	case r.quorumPossible() && r.awaitingReply(), r.pendingProbes > 0:
		return coordinator.Pending
	}
	return coordinator.Failed
}

// stale are the nodes that answered and do not hold all of the record: what they must get is the record.
func (r *readState) stale() (list []Ack) {
	for i, t := range r.attempts {
		if t.state == attemptSucceeded && !sameDots(r.contents[i].dots, r.record) {
			list = append(list, t.target)
		}
	}
	return list
}
