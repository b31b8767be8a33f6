package quorum

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// readRequest is a read that readState wants sent. attempt identifies it when the reply is handled.
// If digest is set, it asks only for the dots of the replica's versions.
type readRequest struct {
	attempt int
	target
	digest bool
}

// readState decides which replicas a get asks, and when the get is complete. It asks one replica
// for the record and the others for digests, and fetches more records only if the digests differ. A
// slow replica is raced against its replacement. See the overview in get.go.
//
// Like writeState, it uses no clock, goroutine or I/O.
type readState struct {
	quorumTracker
	record       core.Record       // the merge of all records received
	contents     []replicaContents // indexed by attempt
	complete     bool
	hasRegister  bool // a replica reported that the key has a register
	fromRegister bool // record includes the result of a register operation

	// The state of the steps in unlearned.go. They are skipped unless acceptors is set.
	acceptors    core.AcceptorQuery
	latest       latestAccepted
	register     registerStep
	registerBusy bool // the operation of that step has been started
}

// registerStep is the register operation that a get needs after its replicas have replied.
type registerStep uint8

const (
	registerNone registerStep = iota
	registerGet
	registerBarrier
)

// replicaContents is the data that one attempt has returned.
type replicaContents struct {
	full   bool         // the record was requested, not only the digest
	dots   []vclock.Dot // set once the replica has replied
	status core.AcceptorStatus
}

// newReadState returns the state of a get that needs replies from need owners or fallbacks.
func newReadState(k candidates, need int) readState {
	return readState{quorumTracker: newQuorumTracker(k, jointCount{need})}
}

// start returns the first requests, one for each reply required.
func (r *readState) start() []readRequest { return r.fillQuorum() }

// handleReply handles the reply to attempt i, which is nil if the attempt failed. It returns the
// requests to send next.
func (r *readState) handleReply(i int, reply *core.ReadReply) []readRequest {
	t, h := &r.attempts[i], &r.contents[i]
	if !t.state.open() || r.complete {
		return nil
	}
	if reply == nil || !informative(t.target, reply) {
		t.state, h.full = attemptFailed, false
		return r.next()
	}
	t.state, h.dots, h.status = attemptSucceeded, reply.Dots, reply.Acceptor
	r.hasRegister = r.hasRegister || reply.HasRegister
	if h.full {
		h.dots = vclock.Dots(reply.Record)
		r.record = vclock.Merge(r.record, reply.Record)
	}
	return r.next()
}

// informative reports whether a reply counts toward the quorum. An empty reply from a fallback does
// not. A fallback holds only hints, so it cannot know that a key does not exist.
func informative(at target, reply *core.ReadReply) bool {
	return at.FallbackFor == 0 || mutants.Enabled(mutants.CountEmptyFallback) || len(reply.Dots) > 0 || len(reply.Record) > 0
}

// handleSlow marks attempt i as slow, and returns a request to another node if one is available.
func (r *readState) handleSlow(i int) []readRequest {
	if r.attempts[i].state != attemptWaiting || r.complete {
		return nil
	}
	r.attempts[i].state = attemptSlow
	return r.next()
}

// handleProbe handles the result of probing an owner that is marked down.
func (r *readState) handleProbe(node uint64, up bool) []readRequest {
	r.quorumTracker.handleProbe(node, up)
	if !up || r.complete {
		return nil
	}
	return r.next()
}

// next returns the requests that are needed to reach a quorum, or then to fetch all its versions.
// If there are none, the read is complete.
func (r *readState) next() []readRequest {
	if !r.count(slotFilled).reaches(r.need) {
		return r.fillQuorum()
	}
	requests := r.fetchDivergent()
	r.complete = len(requests) == 0
	if r.complete && r.hasRegister && r.needsRegister() {
		r.register = registerGet
	}
	return requests
}

// needsRegister reports whether the replies may lack a write that the register has acknowledged.
func (r *readState) needsRegister() bool {
	owners := 0
	for i, t := range r.attempts {
		if t.state == attemptSucceeded && t.target.FallbackFor == 0 {
			r.latest.add(&r.contents[i].status)
			owners++
		}
	}
	// A read that has counted a fallback promises nothing. It stays available without a majority.
	return r.latest.missingFrom(r.record) && (owners >= r.need[0] || owners > len(r.owners)/2)
}

// nextRegisterStep returns the register operation to start now, if any.
func (r *readState) nextRegisterStep() registerStep {
	if r.registerBusy || r.register == registerNone {
		return registerNone
	}
	r.registerBusy = true
	return r.register
}

// handleRegister handles the decided record that a register operation has returned.
func (r *readState) handleRegister(decided core.Record) {
	r.record, r.registerBusy, r.fromRegister = vclock.Merge(r.record, decided), false, true
	if r.register == registerGet && r.latest.missingFrom(r.record) {
		r.register = registerBarrier
	} else {
		r.register = registerNone
	}
}

// fillQuorum returns enough new requests for the filled and pending slots to form a quorum, unless
// a quorum is impossible. It asks for a full record only if no other live attempt does.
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
		requests = append(requests, readRequest{r.addAttempt(slot, at, kindQuorum), at, !full})
	}
	return requests
}

// nextTarget returns the next owner that has not been asked. If too many owners are down or have
// failed to leave a quorum, it returns a fallback for one of them. An owner that is only slow is
// never replaced by a fallback, because the read could then miss an acknowledged write.
func (r *readState) nextTarget() (slot int, at target, ok bool) {
	for slot := range r.owners {
		if r.state(slot) == slotUnasked {
			return slot, r.ownerTarget(slot), true
		}
	}
	alive, vacant := 0, -1
	for slot := range r.owners {
		if slices.ContainsFunc(r.attempts, func(t attempt) bool { return t.target == r.ownerTarget(slot) && t.state != attemptFailed }) {
			alive++
		} else if vacant < 0 && r.state(slot) == slotVacant {
			vacant = slot
		}
	}
	if alive >= r.need[0] || vacant < 0 {
		return 0, target{}, false
	}
	at, ok = r.nextFallback(vacant)
	return vacant, at, ok
}

// fetchDivergent requests the record of each replica whose digest has a version that r.record
// neither contains nor supersedes.
func (r *readState) fetchDivergent() (requests []readRequest) {
	same := true // the common case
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

// sameDots reports whether r consists of exactly the versions in dots.
func sameDots(dots []vclock.Dot, r core.Record) bool {
	return slices.EqualFunc(dots, r, func(d vclock.Dot, s distrib.Sibling) bool { return d == s.Dot })
}

// outcome returns OK once a quorum has replied and all its versions have been fetched, and Failed
// once that is impossible. A read changes nothing, so it is never Unknown.
func (r *readState) outcome() coordinator.Outcome {
	switch {
	case r.register != registerNone:
		return coordinator.Pending
	case r.complete:
		return coordinator.OK
	case r.quorumPossible() && r.awaitingReply(), r.pendingProbes > 0:
		return coordinator.Pending
	}
	return coordinator.Failed
}

// stale returns the replicas that replied with something other than the merged record, and so need
// read repair.
func (r *readState) stale() (list []Ack) {
	for i, t := range r.attempts {
		if t.state == attemptSucceeded && !sameDots(r.contents[i].dots, r.record) {
			list = append(list, t.target)
		}
	}
	return list
}

// unasked returns the owners that have not replied, if the read has used the register.
func (r *readState) unasked() (list []Ack) {
	if !r.fromRegister {
		return nil
	}
	for slot := range r.owners {
		owner := r.ownerTarget(slot)
		if !slices.ContainsFunc(r.attempts, func(t attempt) bool { return t.target == owner && t.state == attemptSucceeded }) {
			list = append(list, owner)
		}
	}
	return list
}
