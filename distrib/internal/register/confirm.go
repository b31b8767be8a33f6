package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// PreemptCount is a counter that an acceptor keeps for each proposer node, over all keys, during
// one incarnation. The acceptor increments it no later than when it replaces a promise to that
// proposer with a promise to another. It also increments it when an eventual write reaches a
// linearizable key.
//
// Suppose that a proposer receives a count together with the promise for a register, and later
// receives the same count. It then knows that the promise still stands and that the acceptor has
// nothing new. One request establishes this for all of the proposer's registers. That is as safe
// for a read as a Query: a later value needs the promises of a quorum, and that quorum intersects
// the one that confirms the read.
type PreemptCount struct {
	Incarnation uint64 // of the acceptor's node; 0 means that there is no count
	Count       uint64
}

// PreemptCounters holds an acceptor's preemption counts for all proposer nodes. The zero value is
// ready to use. It is not safe for concurrent use.
type PreemptCounters struct {
	byNode map[uint64]uint64
	all    uint64
}

// RecordPromise records that a promise of next replaces a promise of old. It must be called before
// any proposer can learn of the new promise.
func (m *PreemptCounters) RecordPromise(old, next Ballot) {
	if old.Zero() || (old.Node == next.Node && old.Incarnation == next.Incarnation) || mutants.Enabled(mutants.SkipPreemptCount) {
		return
	}
	if m.byNode == nil {
		m.byNode = map[uint64]uint64{}
	}
	m.byNode[old.Node]++
}

// InvalidateAll increments the count of every proposer. Call it for an eventual write to a
// linearizable key, and when a register is copied or deleted.
func (m *PreemptCounters) InvalidateAll() { m.all++ }

// Count returns the count for a proposer node.
func (m *PreemptCounters) Count(node uint64) uint64 { return m.byNode[node] + m.all }

// Confirmable reports whether r, the reply to q, may carry a PreemptCount. That requires that the
// requester holds the promise and that the replica has no unmerged writes.
func (r *Reply) Confirmable(q *Request) bool {
	return r.OK && len(r.Data) == 0 && r.Promised.Node == q.Ballot.Node && r.Promised.Incarnation == q.Ballot.Incarnation
}

// recordPreemptCount stores the count from the reply of the replica at the given index.
func (p *Proposer) recordPreemptCount(index int, m PreemptCount) {
	switch {
	case len(p.preemptCounts) == 0 && m == (PreemptCount{}):
		return
	case len(p.preemptCounts) == 0:
		p.preemptCounts = make([]PreemptCount, len(p.group.Replicas))
	case p.preemptCounts[index] == m:
		return
	default:
		p.preemptCounts = slices.Clone(p.preemptCounts)
	}
	p.preemptCounts[index] = m
}

// Idle reports whether the proposer has no round in progress and no queued or failed operations
// that could change its cached state.
func (p *Proposer) Idle() bool { return p.phase == idle && len(p.queue)+len(p.failed) == 0 }

// IdleState is a snapshot of an idle proposer's cached state. It serves reads without involving the
// proposer. See PeekIdleState.
type IdleState struct {
	usable  bool
	epoch   uint64
	counts  []nodeCount
	record  []byte // encoded
	version uint64
}

type nodeCount struct {
	node uint64
	PreemptCount
}

// UsableAt reports whether the snapshot belongs to the given epoch and holds the latest value,
// provided that no other proposer has written since. If so, the owners that returned a PreemptCount
// can confirm a read of it.
func (k *IdleState) UsableAt(epoch uint64) bool { return k.usable && k.epoch == epoch }

// HasPreemptCount reports whether the snapshot has a count from node. Only such nodes can confirm a
// read.
func (k *IdleState) HasPreemptCount(node uint64) bool { return k.countOf(node) != PreemptCount{} }

// ConfirmReply is the relevant part of the reply to a ConfirmRead. The zero value confirms nothing.
type ConfirmReply struct {
	fence uint64
	count PreemptCount
}

// ConfirmReply extracts the ConfirmReply from r. It returns the zero value unless r is a successful
// reply to a ConfirmRead.
func (r *Reply) ConfirmReply() ConfirmReply {
	if r.Kind != ConfirmRead || !r.OK {
		return ConfirmReply{}
	}
	return ConfirmReply{r.Fence, r.PreemptCount}
}

// ConfirmedBy reports whether node's reply to a ConfirmRead confirms the snapshot.
func (k *IdleState) ConfirmedBy(node uint64, p ConfirmReply) bool {
	return p.fence <= k.epoch && p.count != PreemptCount{} && p.count == k.countOf(node)
}

// countOf returns the last count received from node, or zero if there is none.
func (k *IdleState) countOf(node uint64) PreemptCount {
	for _, m := range k.counts {
		if m.node == node {
			return m.PreemptCount
		}
	}
	return PreemptCount{}
}

// Read answers a Get from the snapshot. The snapshot must have been current when the Get arrived,
// and a quorum must have confirmed it since. If ok is false, the caller must submit the Get to the
// proposer, normally because a version has expired and the expiry has to be decided. now is
// the Get's Earliest.
func (k *IdleState) Read(now int64) (r Result, ok bool) {
	record, err := core.DecodeRecord(k.record)
	changed := (&Value{Record: record}).expire(now, 0)
	return Result{Outcome: OK, Verdict: Done, Record: record, Version: k.version}, err == nil && !changed
}
