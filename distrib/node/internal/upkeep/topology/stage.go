package topology

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// stages lists the stages of a topology change in order.
var stages = []core.Stage{core.StageWriteBoth, core.StageStream, core.StageVerify, core.StageSwitch, core.StageCleanUp}

// hasTask reports whether nodes have work to do in the current stage of c, beyond adopting its
// topology.
func hasTask(c *core.Change) bool {
	return c.Stage == core.StageStream || c.Stage == core.StageVerify || (c.Stage == core.StageCleanUp && c.Fenced)
}

// nodeReport is a node's progress, as reported to the driver.
type nodeReport struct {
	Epoch      uint64 // epoch of the node's current topology
	OldestSent uint64 // see viewSet.oldestSent
	// The next fields describe the node's stage task.
	Change              string
	Stage               core.Stage
	Done                bool
	Ranges, TotalRanges int   // finished and total incoming ranges
	Keys                int   // keys received, or dead records and registers found when reaping
	Bytes               int64 // size of the received keys and their values
	// When reaping, DeadTime and DeadVersion are the fields of replica.Dead.
	DeadTime    distrib.Timestamp
	DeadVersion uint64
	Missed      []uint64 // see reapProgress.missed
	// Problem describes why the task is blocked, or why the node could not be queried.
	Problem string
	// Skippable means that the node is down or stuck, so the driver waits for it only if it must.
	Skippable bool
}

// blocker is a node that keeps a stage from finishing, and the reason.
type blocker struct {
	Node   string
	Reason string
}

// String returns "node: reason".
func (w blocker) String() string { return w.Node + ": " + w.Reason }

// stepChange returns the topology for the next stage of the change in t. If some participants are
// not ready, it returns a nil topology and those participants. The reports are keyed by node ID.
func stepChange(t *core.Topology, roles *roles, reports map[uint64]nodeReport) (next *core.Topology, waiting []blocker) {
	for _, m := range participants(t) {
		r := reports[m.ID]
		if reason := blockingReason(t.Change, r); reason != "" && (!r.Skippable || roles.required(t.Change, m.ID)) {
			waiting = append(waiting, blocker{m.Name, reason})
		}
	}
	if len(waiting) > 0 {
		return nil, waiting
	}
	if next = advance(t); next.Change == nil {
		// Reaping no longer waits for these nodes in the ranges that they have handed off.
		recordHandOffs(next, core.HandOff{Stage: t.Change.StageEpoch, End: next.Epoch}, roles.displaced)
	}
	return next, nil
}

// recordHandOffs sets the LastHandOff of the selected nodes in t, which must not be published yet.
// It forgets the entries of removed nodes, and those that a MinStoreEpoch has made redundant.
func recordHandOffs(t *core.Topology, h core.HandOff, selected map[uint64]bool) {
	all := map[uint64]core.HandOff{}
	for _, m := range allNodes(t) {
		if selected[m.ID] {
			all[m.ID] = h
		} else if earlier := t.Reaping.HandOffs[m.ID]; earlier.End > t.Reaping.MinStoreEpochs[m.ID] {
			all[m.ID] = earlier
		}
	}
	t.Reaping.HandOffs = all
}

// withProblem appends the problem of r, if any, to a description of its state.
func (r nodeReport) withProblem(state string) string {
	if r.Problem != "" {
		return state + ": " + r.Problem
	}
	return state
}

// adoptionProblem returns why the node that sent r may still execute operations from before the
// current stage of c, or "".
func adoptionProblem(c *core.Change, r nodeReport) string {
	switch {
	case r.Epoch == 0:
		return cmp.Or(r.Problem, "has not reported its progress yet")
	case r.Epoch < c.StageEpoch:
		return r.withProblem(fmt.Sprintf("still at epoch %d, but the stage began in epoch %d", r.Epoch, c.StageEpoch))
	case r.OldestSent < c.StageEpoch:
		return fmt.Sprintf("operations from epoch %d are still running, but the stage began in epoch %d", r.OldestSent, c.StageEpoch)
	}
	return ""
}

// blockingReason returns why the node that sent r has not finished the current stage of c, or "" if
// it has.
func blockingReason(c *core.Change, r nodeReport) string {
	switch problem := adoptionProblem(c, r); {
	case problem != "" || !hasTask(c):
		return problem
	case r.Change != c.ID || r.Stage != c.Stage:
		return r.withProblem("has not started the stage")
	case !r.Done && r.TotalRanges == 0:
		return r.withProblem(string(c.Stage) + " in progress")
	case !r.Done:
		return r.withProblem(fmt.Sprintf("%d of %d ranges done", r.Ranges, r.TotalRanges))
	}
	return ""
}

// advance returns a copy of t with the change in its next stage, or in the fenced part of its
// current one. After the last stage, it returns the result of complete.
func advance(t *core.Topology) *core.Topology {
	next, change := *t, *t.Change
	next.Epoch++
	next.Fence, next.Change, change.StageEpoch = change.StageEpoch, &change, next.Epoch
	switch {
	case readsSwitched(&change) && !change.Fenced:
		change.Fenced = true
	case change.Stage == core.StageCleanUp:
		return complete(t)
	default:
		change.Stage, change.Fenced = stages[slices.Index(stages, change.Stage)+1], false
	}
	return &next
}

// complete returns the topology that follows the change in t. It has the new members and no change.
func complete(t *core.Topology) *core.Topology {
	next, change := *t, t.Change
	next.Epoch++
	next.Fence, next.Change, next.Members, next.Joining = change.StageEpoch, nil, nil, nil
	if len(change.Dead) > 0 {
		next.DeadRemovedEpoch = next.Epoch
	}
	next.Replicas = cmp.Or(change.Replicas, t.Replicas)
	if len(change.Next) < len(t.Members) {
		next.PeakMembers = max(t.PeakMembers, len(t.Members))
	}
	all := allNodes(t) // addresses may have changed since the plan was made
	for _, m := range change.Next {
		if i := slices.IndexFunc(all, func(o core.Member) bool { return o.ID == m.ID }); i >= 0 {
			m.Addr, m.HTTP, m.Incarnation = all[i].Addr, all[i].HTTP, all[i].Incarnation
		}
		next.Members = append(next.Members, m)
	}
	for _, m := range t.Joining {
		if !hasMember(change.Next, m.ID) && !slices.Contains(change.Dead, m.ID) {
			next.Joining = append(next.Joining, m)
		}
	}
	return &next
}

// readsSwitched reports whether reads go to the new owners in the current stage of c.
func readsSwitched(c *core.Change) bool {
	return c.Stage == core.StageSwitch || c.Stage == core.StageCleanUp
}

// CommittedMembers returns the members after the change of t and the dead nodes that it removes, if
// the change can no longer be aborted. Otherwise it returns the current members.
func CommittedMembers(t *core.Topology) (members []core.Member, dead []uint64) {
	if c := t.Change; c != nil && (c.Forced || readsSwitched(c)) {
		return c.Next, c.Dead
	}
	return t.Members, nil
}

// Abort returns a copy of t without the change that has the given ID. The old members stay, and
// nodes that were joining go back to waiting. Abort fails from the switch stage on, because reads
// already go to the new owners.
func Abort(t *core.Topology, id string) (*core.Topology, error) {
	c := t.Change
	switch {
	case c == nil:
		return nil, fmt.Errorf("abort: no topology change is in progress at epoch %d", t.Epoch)
	case c.ID != id:
		return nil, fmt.Errorf("abort %s: the change in progress is %s", id, c.ID)
	case c.Forced:
		return nil, fmt.Errorf("abort %s: a forced recovery cannot be undone; if another node is lost, run kvctl cluster recover again", id)
	case readsSwitched(c):
		return nil, fmt.Errorf(
			"abort %s: too late, the change is in stage %s and reads already go to the new owners; let it finish, then plan the reverse change", id, c.Stage)
	}
	next := *t
	next.Epoch++
	next.Change, next.Joining = nil, slices.Clone(t.Joining)
	for i, m := range next.Joining { // the nodes must not start the change again
		next.Joining[i].AutoJoin = m.AutoJoin && !hasMember(c.Next, m.ID)
	}
	p, err := new(Placements).get(t)
	if err != nil {
		return nil, err
	}
	for _, m := range ring.Moves(p.old.Ring, p.next.Ring) {
		next.Reaping.Unswept = union(next.Reaping.Unswept, m.Gain)
	}
	return &next, nil
}

// withDriver returns a copy of t in which another node drives the change.
func withDriver(t *core.Topology, driver uint64) *core.Topology {
	next, change := *t, *t.Change
	next.Epoch++
	change.Driver = driver
	next.Change = &change
	return &next
}
