package quorum

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// quorumTracker are the places in the preference list of a key, one for each owner, and whom was asked to fill them: the owner
// first, then others in his place. It is what a write and a read have in common.
type quorumTracker struct {
	owners        []ring.Replica
	need          jointCount // how many seats must be filled
	reachable     int        // owners from here on are thought to be down: they are not asked
	revived       uint64     // a bit for each seat of those that have answered a probe: they are up
	probesStarted bool       // whether they are down was asked
	pendingProbes int        // probes without an answer
	fallbacks     fallbackList
	attempts      []attempt
}

// Ack is a node that did what it was asked, for itself or, where For is not 0, in the place of another.
type Ack struct{ Node, FallbackFor uint64 }

// target is the destination of a request. A target that replies successfully becomes an Ack.
type target = Ack

// attempt is a node that was asked.
type attempt struct {
	slot   int
	target target
	kind   requestKind
	state  attemptState
	// syncing is that it has stored a write first, and is asked no more than the others: to make that durable.
	syncing bool
	// lost is that it was to store the write first, and its answer is lost.
	lost bool
}

// requestKind is what a node is asked to do.
type requestKind uint8

// The kinds.
const (
	kindMerge requestKind = iota // store what another node has stored first; of a read: say what it holds
	kindFirst                    // store the write first, and give it its dot
	// kindHint asks a node that has stored the write to keep it for another as well, since nobody stands in. It does
	// not count: it would be lost with the copy beside it.
	kindHint
	// kindReconcile gives a node what another has stored of the same write under another dot, so that they agree.
	kindReconcile
)

// countsTowardQuorum reports whether who does it fills the seat.
func (k requestKind) countsTowardQuorum() bool { return k <= kindFirst }

type attemptState uint8

const (
	attemptWaiting  attemptState = iota // its answer is waited for
	attemptSlow                         // another may have been asked in its place; its answer is waited for still
	attemptTimedOut                     // nobody waits for its answer, which counts if it comes
	attemptSucceeded
	attemptFailed
)

func (s attemptState) open() bool { return s <= attemptTimedOut }

type slotState uint8

const (
	slotUnasked slotState = iota // its owner was not asked yet
	slotPending                  // an answer is waited for
	slotVacant                   // who was asked did not do it, or not yet
	slotFilled
)

func newQuorumTracker(k candidates, need jointCount) (s quorumTracker) {
	s.owners, s.need, s.reachable, s.fallbacks = k.owners, need, k.reachable, k.fallbacks
	return s
}

// addAttempt notes that a node is asked.
func (s *quorumTracker) addAttempt(slot int, at target, kind requestKind) (index int) {
	s.attempts = append(s.attempts, attempt{slot: slot, target: at, kind: kind, state: attemptWaiting})
	return len(s.attempts) - 1
}

// ownerTarget is the place of a seat's owner.
func (s *quorumTracker) ownerTarget(slot int) target { return target{Node: s.owners[slot].Node} }

// nextFallback takes a node that may stand in for the owner of a seat.
func (s *quorumTracker) nextFallback(slot int) (at target, ok bool) {
	node, ok := s.fallbacks.take()
	return target{Node: node, FallbackFor: s.owners[slot].Node}, ok
}

// ownerIDs are the owners.
func (s *quorumTracker) ownerIDs() (list []uint64) {
	for _, o := range s.owners {
		list = append(list, o.Node)
	}
	return list
}

// isDown reports whether the owner of a seat is thought to be down.
func (s *quorumTracker) isDown(slot int) bool { return slot >= s.reachable && s.revived&(1<<slot) == 0 }

// downOwners are the owners that are thought to be down.
func (s *quorumTracker) downOwners() (nodes []uint64) {
	for slot, o := range s.owners {
		if s.isDown(slot) {
			nodes = append(nodes, o.Node)
		}
	}
	return nodes
}

// nodesToProbe returns the nodes that are to be probed, since the operation, which has ended so, would need them: all that are
// thought to be down, once.
func (s *quorumTracker) nodesToProbe(o coordinator.Outcome) (nodes []uint64) {
	if o == coordinator.Pending || o == coordinator.OK || s.probesStarted {
		return nil
	}
	s.probesStarted, nodes = true, s.downOwners()
	s.pendingProbes = len(nodes)
	return nodes
}

// handleProbe takes what came of the probe of a node.
func (s *quorumTracker) handleProbe(node uint64, up bool) (slot int) {
	s.pendingProbes--
	slot = slices.IndexFunc(s.owners, func(o ring.Replica) bool { return o.Node == node })
	if up {
		s.revived |= 1 << slot
	}
	return slot
}

// state is that of a seat.
func (s *quorumTracker) state(slot int) slotState {
	state := slotUnasked
	if s.isDown(slot) {
		state = slotVacant
	}
	for i := range s.attempts {
		switch t := &s.attempts[i]; {
		case t.slot != slot || !t.kind.countsTowardQuorum():
		case t.state == attemptSucceeded:
			return slotFilled
		case t.state == attemptWaiting:
			state = slotPending
		case state == slotUnasked:
			state = slotVacant
		}
	}
	return state
}

// count is how many seats are in a state.
func (s *quorumTracker) count(state slotState) (n jointCount) {
	for i, o := range s.owners {
		if s.state(i) == state {
			n.add(o.Configs)
		}
	}
	return n
}

// quorumPossible reports whether enough seats of each end may come to be filled.
func (s *quorumTracker) quorumPossible() bool {
	var have, empty jointCount
	both := 0 // of the empty seats those of both ends
	for i, o := range s.owners {
		if s.state(i) != slotVacant || s.hasAttempt(i, attemptSlow) {
			have.add(o.Configs)
			continue
		}
		if empty.add(o.Configs); o.Configs == ring.BothConfigs {
			both++
		}
	}
	outgoing, incoming := have.shortfall(s.need)
	if outgoing == 0 && incoming == 0 {
		return true
	}
	// One who stands in for an owner of both ends counts at both.
	shared := min(both, max(outgoing, incoming))
	outgoing, incoming = max(0, outgoing-shared), max(0, incoming-shared)
	return outgoing <= empty[0]-both && incoming <= empty[1]-both && shared+outgoing+incoming <= len(s.fallbacks.remaining())
}

// hasAttempt reports whether a node that was asked to fill a seat is in a state.
func (s *quorumTracker) hasAttempt(slot int, state attemptState) bool {
	return slices.ContainsFunc(s.attempts, func(t attempt) bool { return t.slot == slot && t.state == state && t.kind.countsTowardQuorum() })
}

// awaitingReply reports whether an answer is waited for that could fill a seat.
func (s *quorumTracker) awaitingReply() bool {
	for i := range s.attempts {
		if t := &s.attempts[i]; t.kind.countsTowardQuorum() && t.state <= attemptSlow && s.state(t.slot) != slotFilled {
			return true
		}
	}
	return false
}

// acks are those that fill a seat.
func (s *quorumTracker) acks() []Ack {
	list := make([]Ack, 0, len(s.owners))
	for slot := range s.owners {
		i := slices.IndexFunc(s.attempts, func(t attempt) bool {
			return t.slot == slot && t.state == attemptSucceeded && t.kind.countsTowardQuorum()
		})
		if i >= 0 {
			list = append(list, s.attempts[i].target)
		}
	}
	return list
}

// unanswered are the nodes that were asked and have not answered yet.
func (s *quorumTracker) unanswered() (list []coordinator.ReplicaState) {
	for _, t := range s.attempts {
		if t.state.open() && t.kind.countsTowardQuorum() {
			list = append(list, coordinator.ReplicaState{Node: t.target.Node, FallbackFor: t.target.FallbackFor, State: coordinator.NoAnswer})
		}
	}
	return list
}
