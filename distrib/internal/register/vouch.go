package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
)

// PreemptCount is a count that an acceptor keeps for a proposer, in one run of its node: it goes up, at the latest, with the first promise to
// another that takes the place of one to the proposer, and when an eventual write comes to one of its registers.
//
// So who got a mark together with the promise for a register, and is told the same one later, knows that this promise still stands and that
// there is nothing new, for all its registers with one question. A read rests on that as it does on a question of its own: a later value
// needs the promises of a quorum, one of which would have raised the count of a node in each other quorum.
type PreemptCount struct {
	Incarnation uint64 // of the acceptor's node; 0: there is no mark
	Count       uint64
}

// PreemptCounters are what an acceptor counts for its Mark of each proposer's node.
type PreemptCounters struct {
	taken map[uint64]uint64
	all   uint64
}

// RecordPromise counts that next is promised where old was. It is to be called before anybody may hear of that.
func (m *PreemptCounters) RecordPromise(old, next Ballot) {
	if old.Zero() || old.Node == next.Node && old.Incarnation == next.Incarnation || mutants.Enabled(mutants.SkipPreemptCount) {
		return
	}
	if m.taken == nil {
		m.taken = map[uint64]uint64{}
	}
	m.taken[old.Node]++
}

// InvalidateAll counts what may concern any proposer: an eventual write of a key that is linearizable, a state that was copied or is gone.
func (m *PreemptCounters) InvalidateAll() { m.all++ }

// Count is the count for a node.
func (m *PreemptCounters) Count(node uint64) uint64 { return m.taken[node] + m.all }

// Confirmable reports whether the reply to q may have a mark: who asks has the promise, and there is nothing that the register does not have.
func (r *Reply) Confirmable(q *Request) bool {
	return r.OK && len(r.Data) == 0 && r.Promised.Node == q.Ballot.Node && r.Promised.Incarnation == q.Ballot.Incarnation
}

// note keeps the mark that came with an answer of a seat.
func (p *Proposer) note(seat int, m PreemptCount) {
	switch {
	case len(p.marks) == 0 && m == (PreemptCount{}):
		return
	case len(p.marks) == 0:
		p.marks = make([]PreemptCount, len(p.group.Replicas))
	case p.marks[seat] == m:
		return
	default:
		p.marks = slices.Clone(p.marks)
	}
	p.marks[seat] = m
}

// Idle reports whether nothing is under way that could change what the proposer knows.
func (p *Proposer) Idle() bool { return p.phase == idle && len(p.queue)+len(p.losers) == 0 }

// IdleState is what a proposer that rested knew of a register, for reads beside it: see Recall.
type IdleState struct {
	current bool
	epoch   uint64
	time    distrib.Timestamp // of what is promised
	marks   []nodeMark
	record  []byte // encoded
}

type nodeMark struct {
	node uint64
	PreemptCount
}

// UsableAt reports whether the last value is known, as long as nobody else has changed it: then those of nodes may vouch for it that have
// given marks, and owners as of epoch are asked.
func (k *IdleState) UsableAt(epoch uint64) bool { return k.current && k.epoch == epoch }

// HasPreemptCount reports whether a node can vouch for the register.
func (k *IdleState) HasPreemptCount(node uint64) bool { return k.mark(node) != PreemptCount{} }

// ConfirmReply is what counts of the answer to a Vouch. The zero one vouches for nothing.
type ConfirmReply struct {
	fence uint64
	mark  PreemptCount
}

// ConfirmReply is that of a reply; zero: it answers no Vouch, or refuses one.
func (r *Reply) ConfirmReply() ConfirmReply {
	if r.Kind != ConfirmRead || !r.OK {
		return ConfirmReply{}
	}
	return ConfirmReply{r.Fence, r.PreemptCount}
}

// ConfirmedBy reports whether a node vouches for the register with its answer to a Vouch.
func (k *IdleState) ConfirmedBy(node uint64, p ConfirmReply) bool {
	return p.fence <= k.epoch && p.mark != PreemptCount{} && p.mark == k.mark(node)
}

// mark is the last one of a node; zero: there is none.
func (k *IdleState) mark(node uint64) PreemptCount {
	for _, m := range k.marks {
		if m.node == node {
			return m.PreemptCount
		}
	}
	return PreemptCount{}
}

// Read answers a Get that came when this was known, and for which a quorum has vouched since. Where ok is false something has expired
// at now, which is to be decided: the Get is to be submitted.
func (k *IdleState) Read(now distrib.Timestamp) (r Result, ok bool) {
	record, err := core.DecodeRecord(k.record)
	_, changed := expire(Value{Record: record}, max(k.time, now))
	return Result{Outcome: OK, Verdict: Done, Record: record}, err == nil && !changed
}
