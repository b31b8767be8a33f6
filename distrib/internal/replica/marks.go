package replica

import (
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// marks are those of a replica. The lock of a key is held while something of it is counted, and while a mark is read that is told of it.
type marks struct {
	mu     sync.Mutex // guards counts
	counts register.PreemptCounters
}

func (m *marks) promise(old, next register.Ballot) {
	if old != next {
		m.mu.Lock()
		m.counts.RecordPromise(old, next)
		m.mu.Unlock()
	}
}

func (m *marks) change() {
	m.mu.Lock()
	m.counts.InvalidateAll()
	m.mu.Unlock()
}

// markOf is the mark of a proposer's node.
func (r *Replica) markOf(node uint64) register.PreemptCount {
	r.marks.mu.Lock()
	defer r.marks.mu.Unlock()
	return register.PreemptCount{Incarnation: r.opts.ActorEpochs.run, Count: r.marks.counts.Count(node)}
}

// marked is the reply to a request, with a mark if it has earned one. linearizable: eventual writes of the key go to the register.
func (r *Replica) marked(q *register.Request, reply register.Reply, linearizable bool) register.Reply {
	if linearizable && reply.Confirmable(q) {
		reply.PreemptCount = r.markOf(q.Ballot.Node)
	}
	return reply
}

// vouch answers a register.Vouch.
func (r *Replica) vouch(fence uint64, q *register.Request) register.Reply {
	return register.Reply{Kind: q.Kind, Ballot: q.Ballot, OK: true, Fence: fence, PreemptCount: r.markOf(q.Ballot.Node)}
}
