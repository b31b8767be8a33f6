package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
)

// Mark is a count that an acceptor keeps for a proposer, in one run of its node: it goes up, at the latest, with the first promise to
// another that takes the place of one to the proposer, and when an eventual write comes to one of its registers.
//
// So who got a mark together with the promise for a register, and is told the same one later, knows that this promise still stands and that
// there is nothing new, for all its registers with one question. A read rests on that as it does on a question of its own: a later value
// needs the promises of a quorum, one of which would have raised the count of a node in each other quorum.
type Mark struct {
	Run   uint64 // of the acceptor's node; 0: there is no mark
	Count uint64
}

// Marks are what an acceptor counts for its Mark of each proposer's node.
type Marks struct {
	taken map[uint64]uint64
	all   uint64
}

// Promise counts that next is promised where old was. It is to be called before anybody may hear of that.
func (m *Marks) Promise(old, next Ballot) {
	if old.Zero() || old.Node == next.Node && old.Run == next.Run || mutants.On(mutants.TakeoversUncounted) {
		return
	}
	if m.taken == nil {
		m.taken = map[uint64]uint64{}
	}
	m.taken[old.Node]++
}

// Change counts what may concern any proposer: an eventual write of a key that is linearizable, a state that was copied or is gone.
func (m *Marks) Change() { m.all++ }

// Of is the count for a node.
func (m *Marks) Of(node uint64) uint64 { return m.taken[node] + m.all }

// Earns reports whether the reply to q may have a mark: who asks has the promise, and there is nothing that the register does not have.
func (r *Reply) Earns(q *Request) bool {
	return r.OK && len(r.Data) == 0 && r.Promised.Node == q.Ballot.Node && r.Promised.Run == q.Ballot.Run
}

// note keeps the mark that came with an answer of a seat.
func (p *Proposer) note(seat int, m Mark) {
	switch {
	case len(p.marks) == 0 && m == (Mark{}):
		return
	case len(p.marks) == 0:
		p.marks = make([]Mark, len(p.group.Seats))
	case p.marks[seat] == m:
		return
	default:
		p.marks = slices.Clone(p.marks)
	}
	p.marks[seat] = m
}

// Rests reports whether nothing is under way that could change what the proposer knows.
func (p *Proposer) Rests() bool { return p.phase == idle && len(p.queue)+len(p.losers) == 0 }

// Known is what a proposer that rested knew of a register, for reads beside it: see Recall.
type Known struct {
	current bool
	epoch   uint64
	time    distrib.Timestamp // of what is promised
	marks   []nodeMark
	record  []byte // encoded
}

type nodeMark struct {
	node uint64
	Mark
}

// Current reports whether the last value is known, as long as nobody else has changed it: then those of nodes may vouch for it that have
// given marks, and owners as of epoch are asked.
func (k *Known) Current(epoch uint64) bool { return k.current && k.epoch == epoch }

// Marked reports whether a node can vouch for the register.
func (k *Known) Marked(node uint64) bool { return k.mark(node) != Mark{} }

// Pledge is what counts of the answer to a Vouch. The zero one vouches for nothing.
type Pledge struct {
	fence uint64
	mark  Mark
}

// Pledge is that of a reply; zero: it answers no Vouch, or refuses one.
func (r *Reply) Pledge() Pledge {
	if r.Kind != Vouch || !r.OK {
		return Pledge{}
	}
	return Pledge{r.Fence, r.Mark}
}

// Vouches reports whether a node vouches for the register with its answer to a Vouch.
func (k *Known) Vouches(node uint64, p Pledge) bool {
	return p.fence <= k.epoch && p.mark != Mark{} && p.mark == k.mark(node)
}

// mark is the last one of a node; zero: there is none.
func (k *Known) mark(node uint64) Mark {
	for _, m := range k.marks {
		if m.node == node {
			return m.Mark
		}
	}
	return Mark{}
}

// Read answers a Get that came when this was known, and for which a quorum has vouched since. Where ok is false something has expired
// at now, which is to be decided: the Get is to be submitted. old is as of core.DecodeRecordOver.
func (k *Known) Read(now distrib.Timestamp, old core.Record) (r Result, ok bool) {
	record, err := core.DecodeRecordOver(old, k.record)
	_, changed := expire(Value{Record: record}, max(k.time, now))
	return Result{Outcome: OK, Verdict: Done, Record: record}, err == nil && !changed
}
