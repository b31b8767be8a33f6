package linear

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// commitDelay is how long what was decided waits at most for a next request to tell the owners of it, or to be told together with that
// of other keys. Until then eventual reads may be stale.
const commitDelay = 20 * time.Millisecond

// scheduleCommit has the owners of a key told what was decided, unless they are told by then.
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

// flushCommits tells owners what was decided: the first of it has waited for long enough.
func (c *Coordinator) flushCommits() {
	s := &c.proposers
	s.mu.Lock()
	due := s.pendingCommits
	s.pendingCommits = nil
	s.mu.Unlock()
	c.Work.Add(1) // what is due is counted until it is in list
	defer c.Work.Done()
	list := commitBatch{byNode: map[uint64][]register.Decision{}, keys: len(due)}
	for _, kp := range due {
		kp.addCommits(&list)
	}
	for _, node := range list.nodes {
		for all := list.byNode[node]; len(all) > 0; {
			n, bytes := 0, 0
			for n < min(len(all), register.MaxDecisions) && bytes < commitBatchBytes {
				for i := range all[n].Record {
					bytes += len(all[n].Record[i].Value.Data)
				}
				n++
			}
			c.sendCommits(node, all[:n])
			all = all[n:]
		}
	}
}

// commitBatchBytes is about how many bytes of values are told at once. More would travel in pieces, and have other changes of the store wait.
const commitBatchBytes = 32 << 10

// commitBatch are what nodes are to be told.
type commitBatch struct {
	nodes  []uint64 // in the order in which they came
	byNode map[uint64][]register.Decision
	keys   int // of how many at most
}

// addCommits adds what the owners of the key were not told yet.
func (kp *keyProposer) addCommits(list *commitBatch) {
	var w actions
	kp.mu.Lock()
	kp.commitScheduled = false
	if d := kp.decided; !d.Zero() {
		kp.decided = register.Ballot{}
		for i, s := range kp.group.Replicas {
			if list.byNode[s.Node] == nil {
				list.nodes = append(list.nodes, s.Node)
				list.byNode[s.Node] = make([]register.Decision, 0, list.keys*len(kp.group.Replicas)/max(len(kp.group.Replicas), len(list.nodes))) // of many nodes each holds few
			}
			decision := register.Decision{Key: kp.key, Ballot: d}
			if kp.skipped&(1<<i) != 0 && kp.skippedAccept.Ballot == d {
				decision.Record = kp.skippedAccept.Value.Record
			}
			list.byNode[s.Node] = append(list.byNode[s.Node], decision)
		}
		kp.skipped, kp.skippedAccept = 0, nil
	}
	kp.unlockAndRun(&w)
}

// sendCommits tells a node what is decided. Keys of which it is behind are unfinished.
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
