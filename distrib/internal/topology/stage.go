package topology

import (
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// stages in their order.
var stages = []core.Stage{core.StageWriteBoth, core.StageStream, core.StageVerify, core.StageSwitch, core.StageCleanUp}

// works reports whether nodes have to do something in a stage, and not only to have it.
func works(s core.Stage) bool {
	return s == core.StageStream || s == core.StageVerify || s == core.StageCleanUp
}

// nodeReport is how far a node is.
type nodeReport struct {
	Epoch       uint64 // of its topology
	OldestEpoch uint64 // epoch of the views under which something goes on there
	// What follows is of its part in a stage of a change.
	Change              string
	Stage               core.Stage
	Done                bool
	Ranges, TotalRanges int   // that are done, of how many
	Keys                int   // that came to it
	Bytes               int64 // of these
	// Problem is why the part does not go on, or why there is no report.
	Problem string
}

// blocker is what a change waits for.
type blocker struct {
	Node   string
	Reason string
}

// String is both.
func (w blocker) String() string { return w.Node + ": " + w.Reason }

// stepChange returns the topology of the next stage of the change of t, or, where next is nil, what it waits for. reports are
// by node.
func stepChange(t *core.Topology, reports map[uint64]nodeReport) (next *core.Topology, waiting []blocker) {
	for _, m := range participants(t) {
		r, ok := reports[m.ID]
		if !ok {
			r.Problem = "has not answered yet"
		}
		if what := lacks(t.Change, r); what != "" {
			waiting = append(waiting, blocker{m.Name, what})
		}
	}
	if len(waiting) > 0 {
		return nil, waiting
	}
	return advance(t), nil
}

// lacks is what a node has still to do in the stage of c; empty: nothing.
func lacks(c *core.Change, r nodeReport) string {
	trouble := func(what string) string {
		if r.Problem != "" {
			return what + ": " + r.Problem
		}
		return what
	}
	switch {
	case r.Epoch == 0:
		return r.Problem
	case r.Epoch < c.StageEpoch:
		return trouble(fmt.Sprintf("has epoch %d, the stage began with %d", r.Epoch, c.StageEpoch))
	case r.OldestEpoch < c.StageEpoch:
		return fmt.Sprintf("operations of epoch %d go on, the stage began with %d", r.OldestEpoch, c.StageEpoch)
	case !works(c.Stage):
		return ""
	case r.Change != c.ID || r.Stage != c.Stage:
		return trouble("has not begun")
	case !r.Done && r.TotalRanges == 0:
		return trouble(string(c.Stage) + " goes on")
	case !r.Done:
		return trouble(fmt.Sprintf("%d of %d ranges", r.Ranges, r.TotalRanges))
	}
	return ""
}

// advance is t with the next stage of its change, or behind the last one.
func advance(t *core.Topology) *core.Topology {
	next, change := *t, *t.Change
	next.Epoch++
	next.Fence = change.StageEpoch
	i := slices.Index(stages, change.Stage)
	if i+1 < len(stages) {
		change.Stage, change.StageEpoch = stages[i+1], next.Epoch
		next.Change = &change
		return &next
	}
	next.Change, next.Members, next.Joining = nil, nil, nil
	all := everybody(t) // addresses may have changed since the plan
	for _, m := range change.Next {
		if i := slices.IndexFunc(all, func(o core.Member) bool { return o.ID == m.ID }); i >= 0 {
			m.Addr, m.HTTP, m.Incarnation = all[i].Addr, all[i].HTTP, all[i].Incarnation
		}
		next.Members = append(next.Members, m)
	}
	for _, m := range t.Joining {
		if !in(change.Next, m.ID) && !slices.Contains(change.Dead, m.ID) {
			next.Joining = append(next.Joining, m)
		}
	}
	return &next
}

// Abort returns t without its change: all is as before it, and nodes that were to join wait again. Once reads ask the
// new owners there is no way back.
func Abort(t *core.Topology, id string) (*core.Topology, error) {
	c := t.Change
	switch {
	case c == nil:
		return nil, fmt.Errorf("abort: no change of owners is under way in epoch %d", t.Epoch)
	case c.ID != id:
		return nil, fmt.Errorf("abort %s: the change under way is %s", id, c.ID)
	case slices.Index(stages, c.Stage) > slices.Index(stages, core.StageVerify):
		return nil, fmt.Errorf("abort %s: it is in stage %s, and reads ask the new owners already: let it end, and plan the way back", id, c.Stage)
	}
	next := *t
	next.Epoch++
	next.Change = nil
	return &next, nil
}

// takenOver is t with another owner of its change.
func takenOver(t *core.Topology, owner uint64) *core.Topology {
	next, change := *t, *t.Change
	next.Epoch++
	change.Driver = owner
	next.Change = &change
	return &next
}
