package topology

import (
	"context"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// skipAfter is how long a driver waits for a node that is stuck but not known to be down, before it
// skips that node. Some stages cannot skip some nodes (see roles.required).
const skipAfter = time.Minute

// stagePoll is a driver's record of one stage. In a large cluster, the nodes are never all up at
// once, so the driver remembers which of them have finished. The zero value is ready to use.
type stagePoll struct {
	stageEpoch uint64 // the epoch in which the stage began
	epoch      uint64 // the epoch of the last poll
	finished   map[uint64]nodeReport
	stuckSince map[uint64]time.Time
	skippable  map[uint64]bool
}

// begin discards the parts of the record that do not apply to t.
func (s *stagePoll) begin(t *core.Topology) {
	c, stageEpoch := t.Change, t.Epoch
	if c != nil {
		stageEpoch = c.StageEpoch
	}
	switch {
	case s.stageEpoch != stageEpoch:
		*s = stagePoll{stageEpoch: stageEpoch, finished: map[uint64]nodeReport{}, stuckSince: map[uint64]time.Time{}, skippable: map[uint64]bool{}}
	case s.epoch != t.Epoch && !readsSwitched(c): // a new owner that has lost its store starts an epoch
		clear(s.finished)
	}
	s.epoch = t.Epoch
}

// nodeState is the driver's assessment of a report.
type nodeState uint8

const (
	nodeWorking nodeState = iota
	nodeStuck
	nodeFinished
)

// poll returns the reports of nodes for the current stage of t, keyed by node ID. It queries only
// the nodes that have not finished. A node's report is Skippable once the node has been down, or
// stuck for skipAfter.
func (m *Rebalancer) poll(ctx context.Context, s *stagePoll, t *core.Topology, nodes []core.Member,
	assess func(nodeReport) nodeState) map[uint64]nodeReport {
	s.begin(t)
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n core.Member) bool { _, ok := s.finished[n.ID]; return ok })
	reports := m.collectReports(ctx, t, nodes)
	now := m.opts.Scheduler.Now()
	for id, r := range reports {
		switch since, wasStuck := s.stuckSince[id]; assess(r) {
		case nodeFinished:
			s.finished[id] = r
		case nodeWorking:
			delete(s.stuckSince, id)
		case nodeStuck:
			if !wasStuck {
				s.stuckSince[id] = now
			}
			r.Skippable = r.Skippable || wasStuck && now.Sub(since) >= skipAfter
		}
		s.skippable[id] = s.skippable[id] || r.Skippable
		r.Skippable = s.skippable[id]
		reports[id] = r
	}
	for id, r := range s.finished {
		reports[id] = r
	}
	return reports
}
