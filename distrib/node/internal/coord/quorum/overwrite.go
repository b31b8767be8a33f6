package quorum

import (
	"errors"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// overwriteRead finds the versions that an overwrite replaces. An overwrite is a write without a
// context. It reads W owners, which intersect every write quorum of more than N-W owners. The read
// is an ordinary get without values and without read repair, so it finds linearizable writes too.
//
// If the get fails, another one follows:
//
//  1. Owners that are being rebuilt refuse a read of W owners, but answer a read of all N.
//  2. Otherwise the next get leaves out the owners that did not answer. They become Ticket.Unread.
type overwriteRead struct {
	*write
	done     func(seen vclock.Clock, err error)
	canceler hotkey.Canceler

	// Only one get runs at a time, so these fields need no lock.
	readAll  bool
	unread   []uint64
	replicas []coordinator.ReplicaState // the failures of the unread owners
}

// start starts a get. See storeOp.advance for inline.
func (r *overwriteRead) start(inline bool) {
	w, n := r.readQuorum()
	if r.readAll && len(r.unread) == 0 {
		w = n
	}
	nodes := r.c.readCandidates(r.view, ring.TokenOf(r.key), true).without(r.unread)
	need := min(w, len(nodes.owners))
	g := r.c.newGet(r.ctx, r.key, nodes, need)
	g.allowIncomplete = w == n // an owner that is being rebuilt lacks only versions that the others have
	g.omitValues, g.state.acceptors = true, acceptorQuery(need, n)
	g.notify = func() { r.handleGet(g) }
	g.start(inline)
	r.canceler.Add(g.cancel)
}

// readQuorum returns W and N for the owners that serve reads.
func (r *overwriteRead) readQuorum() (w, n int) {
	n = len(r.view.ReadRing().Replicas(ring.TokenOf(r.key)))
	w, _ = quorumSize(min(r.opts.W, n), n, "W") // admitWrite has validated W
	if mutants.Enabled(mutants.OverwriteOneReplica) {
		w = 1
	}
	return w, n
}

// handleGet continues once the get g has been decided.
func (r *overwriteRead) handleGet(g *getOp) {
	w, n := r.readQuorum()
	switch {
	case g.outcome == coordinator.OK && len(g.result.Acks) >= w:
		r.unread = nil
		r.done(g.result.Context, nil)
	case g.outcome == coordinator.OK:
		r.finishWithUnread(g.result.Context)
	case g.err != nil: // the caller has given up, or the register has failed
		r.done(vclock.Clock{}, r.failure(coordinator.Failed, slices.Concat(r.replicas, g.replicas), g.state.downOwners(), g.err))
	case !r.readAll && len(r.unread) == 0 && !g.allowIncomplete && g.refusedByLiveOwners():
		r.readAll = true
		r.start(false)
	case r.addUnread(g) && len(r.unread) < n:
		r.start(false)
	default:
		r.unread = r.view.ReadRing().IDs(ring.TokenOf(r.key))
		r.finishWithUnread(vclock.Clock{})
	}
}

// finishWithUnread ends a read of fewer than W owners. It fails the write if too few fallbacks can
// replace the others, because another coordinator may be able to read them.
func (r *overwriteRead) finishWithUnread(seen vclock.Clock) {
	if s := newWriteState(r.candidates(), r.need, r.unread); !s.quorumPossible() {
		r.done(seen, r.failure(coordinator.Failed, r.replicas, nil, nil))
		return
	}
	r.done(seen, nil)
}

// addUnread adds the owners that made the get g fail to r.unread, and reports whether there were
// any.
func (r *overwriteRead) addUnread(g *getOp) bool {
	before := len(r.replicas)
	r.replicas = append(r.replicas, coordinator.DownReplicas(g.state.downOwners())...)
	for _, state := range g.replicas {
		if g.failedOn(state.Node) {
			r.replicas = append(r.replicas, state)
		}
	}
	for _, state := range r.replicas[before:] {
		r.unread = append(r.unread, state.Node)
	}
	return len(r.replicas) > before
}

// refusedByLiveOwners reports whether the get failed although all owners seem to be up, as they are
// while they rebuild after a power failure.
func (g *getOp) refusedByLiveOwners() bool {
	return len(g.state.downOwners()) == 0 && !slices.ContainsFunc(g.replicas, func(r coordinator.ReplicaState) bool {
		lost := r.State == coordinator.NoAnswer && g.failedOn(r.Node)
		return lost || errors.Is(r.Err, core.ErrUnreachable) || errors.Is(r.Err, core.ErrOverloaded)
	})
}

// failedOn reports whether the decided get gave up on node, and did not just end before its reply.
func (g *getOp) failedOn(node uint64) bool {
	return slices.ContainsFunc(g.state.attempts, func(t attempt) bool {
		return t.target.Node == node && (t.state == attemptFailed || t.state == attemptTimedOut)
	})
}
