package quorum

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// quorumTracker tracks the progress of an operation toward its quorum. Each owner in the key's
// preference list has a slot. A successful reply from the owner, or from a fallback for that owner,
// fills the slot.
type quorumTracker struct {
	owners        []ring.Replica
	need          jointCount // the number of slots to fill
	reachable     int        // owners[reachable:] are marked down and are skipped
	revived       uint64     // bitmask of the skipped slots whose owners answered a probe
	probesStarted bool       // an operation probes at most once
	pendingProbes int        // probes without a result
	fallbacks     fallbackList
	attempts      []attempt
}

// Ack identifies a node that acknowledged a request. FallbackFor is the owner that the node
// substituted for, or 0 if the node is an owner itself.
type Ack struct{ Node, FallbackFor uint64 }

// target is the destination of a request. A target that replies successfully becomes an Ack.
type target = Ack

// attempt is one request to a node.
type attempt struct {
	slot   int
	target target
	kind   requestKind
	state  attemptState
}

// requestKind is the purpose of an attempt.
type requestKind uint8

const (
	kindQuorum requestKind = iota // fills its slot if it succeeds
	// kindHint asks a replica that has the write to store a hint for another owner too, because no
	// fallback is available. It fills no slot, since one failure would lose both copies.
	kindHint
)

type attemptState uint8

const (
	attemptWaiting  attemptState = iota // awaiting the reply
	attemptSlow                         // still awaited, but another node may have been asked too
	attemptTimedOut                     // no longer awaited, but a late reply still counts
	attemptSucceeded
	attemptFailed
)

func (s attemptState) open() bool { return s <= attemptTimedOut }

type slotState uint8

const (
	slotUnasked slotState = iota // the owner has not been asked yet
	slotPending                  // an attempt is in flight and not yet slow
	slotVacant                   // the owner is down, or all attempts have failed or are slow
	slotFilled
)

func newQuorumTracker(k candidates, need jointCount) (s quorumTracker) {
	s.owners, s.need, s.reachable, s.fallbacks = k.owners, need, k.reachable, k.fallbacks
	return s
}

// addAttempt records a new request and returns its index.
func (s *quorumTracker) addAttempt(slot int, at target, kind requestKind) (index int) {
	s.attempts = append(s.attempts, attempt{slot: slot, target: at, kind: kind, state: attemptWaiting})
	return len(s.attempts) - 1
}

// ownerTarget returns the target for the owner of slot.
func (s *quorumTracker) ownerTarget(slot int) target { return target{Node: s.owners[slot].Node} }

// nextFallback takes the next unused fallback and assigns it to slot.
func (s *quorumTracker) nextFallback(slot int) (at target, ok bool) {
	node, ok := s.fallbacks.take()
	return target{Node: node, FallbackFor: s.owners[slot].Node}, ok
}

// ownerIDs returns the node IDs of the owners.
func (s *quorumTracker) ownerIDs() (list []uint64) {
	for _, o := range s.owners {
		list = append(list, o.Node)
	}
	return list
}

// isDown reports whether the owner of slot is marked down and has not answered a probe.
func (s *quorumTracker) isDown(slot int) bool { return slot >= s.reachable && s.revived&(1<<slot) == 0 }

// downOwners returns the owners for which isDown is true.
func (s *quorumTracker) downOwners() (nodes []uint64) {
	for slot, o := range s.owners {
		if s.isDown(slot) {
			nodes = append(nodes, o.Node)
		}
	}
	return nodes
}

// nodesToProbe returns the owners to probe before the operation ends with outcome o. If o is Failed
// or Unknown, these are all owners that are marked down. It returns them only once.
func (s *quorumTracker) nodesToProbe(o coordinator.Outcome) (nodes []uint64) {
	if o == coordinator.Pending || o == coordinator.OK || s.probesStarted {
		return nil
	}
	s.probesStarted, nodes = true, s.downOwners()
	s.pendingProbes = len(nodes)
	return nodes
}

// handleProbe records the result of probing an owner.
func (s *quorumTracker) handleProbe(node uint64, up bool) {
	s.pendingProbes--
	slot := slices.IndexFunc(s.owners, func(o ring.Replica) bool { return o.Node == node })
	if up {
		s.revived |= 1 << slot
	}
}

// state returns the state of a slot.
func (s *quorumTracker) state(slot int) slotState {
	state := slotUnasked
	if s.isDown(slot) {
		state = slotVacant
	}
	for i := range s.attempts {
		switch t := &s.attempts[i]; {
		case t.slot != slot || t.kind != kindQuorum:
		case t.state == attemptSucceeded:
			return slotFilled
		case t.state == attemptWaiting:
			state = slotPending
		case state == slotUnasked && t.target.FallbackFor == 0: // an owner may answer a probe after its fallback has failed
			state = slotVacant
		}
	}
	return state
}

// count returns the number of slots in the given state.
func (s *quorumTracker) count(state slotState) (n jointCount) {
	for i, o := range s.owners {
		if s.state(i) == state {
			n.add(o.Configs)
		}
	}
	return n
}

// quorumPossible reports whether enough slots can still be filled in both configurations, given the
// remaining fallbacks.
func (s *quorumTracker) quorumPossible() bool {
	var have, empty jointCount
	both := 0 // empty slots that belong to both configurations
	for i, o := range s.owners {
		if s.state(i) != slotVacant || s.hasAttempt(i, attemptSlow) {
			have.add(o.Configs)
			continue
		}
		empty.add(o.Configs)
		if o.Configs == ring.BothConfigs {
			both++
		}
	}
	outgoing, incoming := have.shortfall(s.need)
	if outgoing == 0 && incoming == 0 {
		return true
	}
	// A fallback for an owner in both configurations counts in both.
	shared := min(both, max(outgoing, incoming))
	outgoing, incoming = max(0, outgoing-shared), max(0, incoming-shared)
	return outgoing <= empty[0]-both && incoming <= empty[1]-both && shared+outgoing+incoming <= len(s.fallbacks.remaining())
}

// hasAttempt reports whether an attempt to fill slot is in the given state.
func (s *quorumTracker) hasAttempt(slot int, state attemptState) bool {
	return slices.ContainsFunc(s.attempts, func(t attempt) bool { return t.slot == slot && t.state == state && t.kind == kindQuorum })
}

// awaitingOwners reports whether a quorum needs fallbacks now, but will not if the owners that have
// not timed out reply.
func (s *quorumTracker) awaitingOwners() bool {
	var acknowledged, possible jointCount
	for slot, o := range s.owners {
		succeeded, awaited := false, false
		for i := range s.attempts {
			if t := &s.attempts[i]; t.slot == slot && t.target.FallbackFor == 0 && t.kind == kindQuorum {
				succeeded, awaited = succeeded || t.state == attemptSucceeded, awaited || t.state <= attemptSlow
			}
		}
		if succeeded {
			acknowledged.add(o.Configs)
		}
		if succeeded || awaited {
			possible.add(o.Configs)
		}
	}
	return !acknowledged.reaches(s.need) && possible.reaches(s.need)
}

// awaitingReply reports whether an attempt that has not timed out could still fill an empty slot.
func (s *quorumTracker) awaitingReply() bool {
	for i := range s.attempts {
		if t := &s.attempts[i]; t.kind == kindQuorum && t.state <= attemptSlow && s.state(t.slot) != slotFilled {
			return true
		}
	}
	return false
}

// acks returns the nodes that count toward the quorum, at most one for each slot. It omits the
// fallbacks if the owners form a quorum without them, because a fallback voids the guarantee that
// quorums overlap.
func (s *quorumTracker) acks() []Ack {
	list := make([]Ack, 0, len(s.owners))
	var owners jointCount
	for slot, o := range s.owners {
		var ack Ack
		for i := range s.attempts {
			t := &s.attempts[i]
			if t.slot == slot && t.state == attemptSucceeded && t.kind == kindQuorum && (ack == Ack{} || t.target.FallbackFor == 0) {
				ack = t.target
			}
		}
		if ack == (Ack{}) {
			continue
		}
		list = append(list, ack)
		if ack.FallbackFor == 0 {
			owners.add(o.Configs)
		}
	}
	if owners.reaches(s.need) {
		return slices.DeleteFunc(list, func(a Ack) bool { return a.FallbackFor != 0 })
	}
	return list
}

// unanswered returns the replicas that were asked to fill a slot and have not replied.
func (s *quorumTracker) unanswered() (list []coordinator.ReplicaState) {
	for _, t := range s.attempts {
		if t.state.open() && t.kind == kindQuorum {
			list = append(list, coordinator.ReplicaState{Node: t.target.Node, FallbackFor: t.target.FallbackFor, State: coordinator.NoAnswer})
		}
	}
	return list
}
