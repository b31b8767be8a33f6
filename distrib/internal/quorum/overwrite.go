package quorum

import (
	"cmp"
	"errors"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// Overview of overwrites and retries
//
// Two kinds of put depend on the key's current versions, and have a phase before the first write.
// An overwrite, a put without a context, must replace every acknowledged version. A retry must not
// be applied if an earlier attempt was. Both consult W owners, which intersect every write quorum
// of more than N-W owners.
//
// In general the coordinator reads those owners:
//
//  1. If their records know the operation, it replicates the version that shows this.
//  2. If they may have forgotten the operation, the outcome is Unknown and nothing is written.
//  3. Otherwise it continues as an ordinary put. An overwrite uses the context of the read.
//
// An overwrite with N=3 and W=2 on one of the key's owners usually saves that round trip:
//
//	coordinator = owner A        owner B       owner C
//	     | reserve a dot            |             |    the version covers A's record
//	     |--- offer --------------->|             |
//	     |--- offer ----------------------------->|
//	     |<-- accepted -------------|             |    the version covers B's record too
//	     | store                    |             |
//	  result to the caller
//
// An offer is a merge that a replica rejects if the version does not cover its record. The first
// acceptance proves that the version covers two owners, and ordinary replication takes over. If no
// replica accepts, the coordinator reads as above, and writes a version that covers the offered
// one.
//
// Invariants:
//
//   - No replica stores an overwrite before its past covers W owners, and a past never changes.
//     Two overwrites therefore cannot erase each other.
//   - If an attempt consults a majority, its past has no version that was written after a majority
//     acknowledged another attempt. A delayed attempt therefore replaces no newer data.
//   - An attempt can miss another one that fewer owners acknowledged. No attempt therefore replaces
//     a version that evidently began later (core.BeganLater). Its outcome is Unknown instead.
//   - If fewer than W owners answer the read, the put does not count the silent ones. It then
//     succeeds only with a fallback, which its result names.

// canOffer reports whether an overwrite can begin with offers instead of a read.
func (c *Coordinator) canOffer(nodes *candidates, need jointCount) bool {
	first := nodes.owners[0]
	ownersChange := slices.ContainsFunc(nodes.owners, func(o ring.Replica) bool { return o.Configs != first.Configs })
	return c.opts.Reserve != nil && first.Node == c.Self && need[0] == 2 && len(nodes.owners) <= 3 && nodes.reachable >= 2 && !ownersChange
}

// reserve executes a kindReserve request.
func (p *putOp) reserve(s writeRequest, w payload, inline bool) {
	version, release, err := p.c.opts.Reserve(p.putRequest(s, w))
	if err != nil {
		p.handleReply(s, nil, err, inline)
		return
	}
	p.mu.Lock()
	p.releaseDot, p.reservedDot = release, version.Dot
	p.mu.Unlock()
	p.handleReply(s, &core.PutReply{Sibling: version, Siblings: 1}, nil, inline)
}

// readPurpose is the reason why a put reads its key.
type readPurpose uint8

const (
	readContext readPurpose = iota // collects the versions that an overwrite replaces
	// readHistory confirms that no other attempt was acknowledged during a readContext. Otherwise
	// the owner that answered last may have returned a version that is newer than that attempt.
	readHistory
	readValues // is like readContext, but also fetches the values, in case one must be replicated
)

// startRead reads the key from W owners, or from all that are not silent if those are fewer. The
// caller must have counted the read in p.pending, and must not hold p.mu. See advance for inline.
func (p *putOp) startRead(purpose readPurpose, inline bool) {
	w, n := p.readQuorum()
	if p.readAll && len(p.silent) == 0 {
		w = n
	}
	nodes := p.c.readCandidates(p.view, ring.TokenOf(p.key), true).without(p.silent)
	g := p.c.newGet(p.ctx, p.key, nodes, min(w, len(nodes.owners)))
	g.allowIncomplete = w == n // an owner that is being rebuilt lacks only versions that the others have
	g.state.omitValues = purpose != readValues
	g.notify = func() { p.handleRead(purpose, g) }
	if inline {
		g.start()
	} else {
		p.c.Go(g.start)
	}
}

// handleRead continues a put once its read g has been decided.
func (p *putOp) handleRead(purpose readPurpose, g *getOp) {
	now := p.c.Clock.Now()
	p.mu.Lock()
	if p.decided || p.state.phase != phaseRead { // the caller has given up, or an offer was accepted
		p.pending--
		p.advance(now, nil, false)
		return
	}
	sends, next, again := p.useRead(purpose, g)
	if !again {
		p.pending--
	}
	p.advance(now, sends, false)
	if again {
		p.startRead(next, false)
	}
}

// useRead returns the requests that follow from the read g. If again is set, the put needs another
// read for the purpose next. The caller must hold p.mu.
func (p *putOp) useRead(purpose readPurpose, g *getOp) (sends []writeRequest, next readPurpose, again bool) {
	before := len(p.silent)
	if g.outcome != coordinator.OK {
		if (p.opts.Overwrite || p.opts.Retried) && !p.readAll && before == 0 && !g.allowIncomplete && refusedByLiveOwners(g) {
			p.readAll = true
			return nil, purpose, true
		}
		p.noteSilentOwners(g)
		if lost := len(p.silent) - before; lost > 0 && lost < len(g.state.owners) {
			return nil, purpose, true
		}
	}
	record := g.state.record
	state := p.findOp(record)
	needsPast := state == vclock.OpNew && p.opts.Overwrite && purpose != readHistory
	switch {
	case g.state.linearizable: // the register has its own history
		if needsPast {
			p.past = p.pastOfOverwrite(g) // its majority may lack an unmerged write that W owners show
		}
		p.endRead(g, p.opts.Overwrite)
		p.state.linearizable = true
		return nil, 0, false
	case state == vclock.OpForgotten, needsPast && p.wouldReplaceLater(g):
		p.state.endRead(nil)
		p.state.historyExpired = true
		return nil, 0, false
	case state == vclock.OpApplied && purpose != readValues:
		return nil, readValues, true
	case needsPast:
		p.past = p.pastOfOverwrite(g)
		if p.readMajority(g) && len(g.result.Stale) > 0 {
			return nil, readHistory, true
		}
	}
	p.endRead(g, p.opts.Overwrite || (p.opts.Retried && state == vclock.OpNew))
	if state == vclock.OpApplied {
		p.setRecord(record, len(vclock.Visible(record)))
		return p.state.handleDotAssigned(), 0, false
	}
	p.record, p.historyChecked = nil, !p.opts.Retried
	return p.state.sendFirst(), 0, false
}

// endRead ends the read phase after the read g. If the put depends on that read and has read fewer
// than W owners, the others do not count toward its quorum, even if the key's register orders it.
func (p *putOp) endRead(g *getOp, dependsOnRead bool) {
	if !dependsOnRead || !p.readTooFew(g) {
		p.state.endRead(nil)
		return
	}
	for _, o := range g.state.owners {
		if !slices.Contains(g.result.Acks, Ack{Node: o.Node}) {
			p.silent = append(p.silent, o.Node)
		}
	}
	p.state.endRead(p.silent)
	p.partialPast = p.opts.Overwrite && !p.readMajority(g)
}

// refusedByLiveOwners reports whether the read g failed although all owners seem to be up, as they
// are while they rebuild after a power failure. They then still answer a read of all owners.
func refusedByLiveOwners(g *getOp) bool {
	return len(g.state.downOwners()) == 0 && !slices.ContainsFunc(g.replicas, func(r coordinator.ReplicaState) bool {
		lost := r.State == coordinator.NoAnswer && g.failedOn(r.Node)
		return lost || errors.Is(r.Err, core.ErrUnreachable) || errors.Is(r.Err, core.ErrOverloaded)
	})
}

// failedOn reports whether the decided read g gave up on node, and did not just end before its
// reply.
func (g *getOp) failedOn(node uint64) bool {
	return slices.ContainsFunc(g.state.attempts, func(t attempt) bool {
		return t.target.Node == node && (t.state == attemptFailed || t.state == attemptTimedOut)
	})
}

// readTooFew reports whether fewer than W owners have answered the read g.
func (p *putOp) readTooFew(g *getOp) bool {
	w, _ := p.readQuorum()
	return len(g.result.Acks) < w
}

// readMajority reports whether a majority of the owners has answered the read g.
func (p *putOp) readMajority(g *getOp) bool {
	_, n := p.readQuorum()
	return len(g.result.Acks) > n/2
}

// readQuorum returns W and N for the owners that serve reads.
func (p *putOp) readQuorum() (w, n int) {
	n = len(p.view.ReadRing().Replicas(ring.TokenOf(p.key)))
	w, _ = quorumSize(min(p.opts.W, n), n, "W") // newPut has validated W
	if mutants.Enabled(mutants.OverwriteOneReplica) {
		w = 1
	}
	return w, n
}

// findOp reports whether the record that the put has read shows that it was applied.
func (p *putOp) findOp(record core.Record) vclock.OpState {
	if len(p.record) > 0 && vclock.Covers(record, p.record[0].Dot) { // the offered version
		return vclock.OpApplied
	}
	_, state := core.FindAttempt(record, p.opts.Op, p.opts.Since, p.value.Time, p.opts.Retried)
	if state == vclock.OpNew && mayBeReaped(p.view.Floor(), &p.opts, p.value.Time) {
		return vclock.OpForgotten
	}
	if state == vclock.OpApplied && p.opts.Overwrite && core.HasConcurrent(record, p.opts.Op) {
		return vclock.OpForgotten
	}
	return state
}

// mayBeReaped reports whether another attempt of a write may have been applied and then reaped,
// together with the key's history. at is the time at which this attempt arrived. A first attempt
// ignores a floor that is later than that, because one of the two clocks is wrong.
func mayBeReaped(floor ring.Floor, o *WriteOptions, at distrib.Timestamp) bool {
	if floor.Time == 0 || o.Since > floor.Time || mutants.Enabled(mutants.IgnoreWatermarks) {
		return false
	}
	return o.Retried || (o.Since != 0 && floor.Time < at)
}

// sparesLater reports whether an overwrite with the read g keeps all later versions as siblings. It
// does if its result will name a fallback, and it has not heard from a majority.
func (p *putOp) sparesLater(g *getOp) bool { return p.readTooFew(g) && !p.readMajority(g) }

// wouldReplaceLater reports whether the read g of an overwrite has found a version that began
// later and that the overwrite would replace.
func (p *putOp) wouldReplaceLater(g *getOp) bool {
	since := cmp.Or(p.opts.Since, p.value.Time)
	arrived := cmp.Or(distrib.Timestamp(p.opts.Now)*core.Millisecond, p.value.Time)
	now := arrived + distrib.Timestamp(p.c.Clock.Now().Sub(p.opts.arrived).Milliseconds())*core.Millisecond
	return !p.sparesLater(g) && slices.ContainsFunc(g.state.record, func(v distrib.Sibling) bool { return core.BeganLater(&v, since, now) })
}

// pastOfOverwrite returns the versions that an overwrite replaces, given its read g.
func (p *putOp) pastOfOverwrite(g *getOp) vclock.CausalContext {
	if p.sparesLater(g) {
		since := uint64(cmp.Or(p.opts.Since, p.value.Time))
		return vclock.Extend(p.opts.Context, g.state.record, func(v *distrib.Sibling) bool { return v.Since <= since })
	}
	offered := slices.Clone(p.record)
	for i := range offered {
		offered[i].Op = distrib.OpID{} // a version must not remember its own operation
	}
	return vclock.ContextWith(p.opts.Context, vclock.Merge(g.state.record, offered))
}

// noteSilentOwners adds to p.silent the owners that made the read g fail, and records their states
// for the put's error.
func (p *putOp) noteSilentOwners(g *getOp) {
	p.silent = append(p.silent, g.state.downOwners()...)
	for _, r := range g.replicas {
		if g.failedOn(r.Node) {
			p.silent, p.replicas = append(p.silent, r.Node), noteState(p.replicas, r)
		}
	}
}
