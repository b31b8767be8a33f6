package linear

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// commitDelay is the longest delay before the owners are told of a decision. During it, the
// decision may be piggybacked on the key's next request or batched with those of other keys.
// Until then a read at ONE may be stale, and a quorum read has to ask the register.
const commitDelay = 20 * time.Millisecond

// scheduleCommit adds kp to the next batch of commits.
func (c *Coordinator) scheduleCommit(kp *keyProposer) {
	s := &c.proposers
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pendingCommits = append(s.pendingCommits, kp)
	switch {
	case len(s.pendingCommits) > 1:
	case s.timer == nil:
		s.timer = c.Clock.AfterFunc(commitDelay, c.flushCommits)
	default:
		s.timer.Reset(commitDelay)
	}
}

// flushCommits sends all scheduled commits, batched by node. It runs commitDelay after the first
// one was scheduled.
func (c *Coordinator) flushCommits() {
	s := &c.proposers
	s.mu.Lock()
	due := s.pendingCommits
	s.pendingCommits = nil
	s.mu.Unlock()
	c.Work.Add(1) // the proposers stop counting as work in addCommits
	defer c.Work.Done()
	list := commitBatch{byNode: map[uint64][]register.Decision{}, keys: len(due)}
	for _, kp := range due {
		kp.addCommits(&list)
	}
	for _, node := range list.nodes {
		for all := list.byNode[node]; len(all) > 0; {
			n, bytes := 0, 0
			for n < min(len(all), register.MaxDecisions) && bytes < commitBatchBytes {
				bytes += coordinator.ValueBytes(all[n].Value.Record)
				n++
			}
			c.sendCommits(node, all[:n])
			all = all[n:]
		}
	}
}

// commitBatchBytes is the approximate limit on the values in one commit request. A larger request
// would be split by the transport, and would delay other writes on the receiver.
const commitBatchBytes = 32 << 10

// commitBatch collects the decisions to send to each node.
type commitBatch struct {
	nodes  []uint64 // the keys of byNode in insertion order, for determinism
	byNode map[uint64][]register.Decision
	keys   int // the number of keys in the batch, for preallocation
}

// addCommits adds the key's unannounced decision, if there is one, for each of its owners. It
// includes the value for owners that were not sent the accept. During a round it does so for all,
// because the round may have replaced the value that they accepted.
func (kp *keyProposer) addCommits(list *commitBatch) {
	var w actions
	kp.mu.Lock()
	kp.commitScheduled = false
	if d := kp.decided; !d.Zero() {
		kp.decided = register.Ballot{}
		for i, s := range kp.group.Replicas {
			if list.byNode[s.Node] == nil {
				list.nodes = append(list.nodes, s.Node)
				// In a large cluster, each node owns only a fraction of the keys.
				list.byNode[s.Node] = make([]register.Decision, 0, list.keys*len(kp.group.Replicas)/max(len(kp.group.Replicas), len(list.nodes)))
			}
			decision := register.Decision{Key: kp.key, Ballot: d}
			if a := kp.skippedAccept; a != nil && a.Ballot == d && (kp.skipped&(1<<i) != 0 || !kp.p.Empty()) {
				decision.Value = a.Value
			}
			list.byNode[s.Node] = append(list.byNode[s.Node], decision)
		}
		kp.skipped, kp.skippedAccept = 0, nil
	}
	kp.unlockAndRun(&w)
}

// sendCommits sends decisions to a node. It marks a key dirty if the node may lack the decided
// value or the request fails.
func (c *Coordinator) sendCommits(node uint64, list []register.Decision) {
	c.Work.Add(1)
	began := c.Clock.Now()
	decisions := register.AppendDecisions(nil, list)
	c.opts.Registers.StartLearn(began.Add(c.ReplicaTimeout), node, decisions, func(body []byte, err error) {
		defer c.Work.Done()
		c.observeRegisterReply(node, began, err)
		var lagging []int
		if err == nil {
			lagging, err = register.DecodeLagging(body, len(list))
		}
		for _, i := range lagging {
			c.MarkDirtyAsync(list[i].Key)
		}
		if err != nil {
			for _, d := range list {
				c.MarkDirtyAsync(d.Key)
			}
		}
	})
}
