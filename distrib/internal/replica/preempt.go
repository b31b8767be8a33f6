package replica

import (
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// preemptCounters is a replica's register.PreemptCounters with a lock. The caller must also hold a
// key's stripe lock while it counts an event of that key, and while it reads the count for a reply
// about that key.
type preemptCounters struct {
	mu     sync.Mutex // guards counts
	counts register.PreemptCounters
}

func (m *preemptCounters) recordPromise(old, next register.Ballot) {
	if old != next {
		m.mu.Lock()
		m.counts.RecordPromise(old, next)
		m.mu.Unlock()
	}
}

func (m *preemptCounters) invalidateAll() {
	m.mu.Lock()
	m.counts.InvalidateAll()
	m.mu.Unlock()
}

// preemptCount returns the current count for a proposer node.
func (r *Replica) preemptCount(node uint64) register.PreemptCount {
	r.preempts.mu.Lock()
	defer r.preempts.mu.Unlock()
	return register.PreemptCount{Incarnation: r.opts.ActorEpochs.incarnation, Count: r.preempts.counts.Count(node)}
}

// withPreemptCount adds the requester's PreemptCount to reply if the reply qualifies. linearizable
// reports whether the record is marked so that eventual writes are redirected to the register.
func (r *Replica) withPreemptCount(q *register.Request, reply register.Reply, linearizable bool) register.Reply {
	if linearizable && reply.Confirmable(q) {
		reply.PreemptCount = r.preemptCount(q.Ballot.Node)
	}
	return reply
}

// confirmRead answers a register.ConfirmRead request.
func (r *Replica) confirmRead(fence uint64, q *register.Request) register.Reply {
	return register.Reply{Kind: q.Kind, Ballot: q.Ballot, OK: true, Fence: fence, PreemptCount: r.preemptCount(q.Ballot.Node)}
}
