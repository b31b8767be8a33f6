package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// This file simulates an operator that follows the runbook after faults. Any command may be
// refused, but the cluster must become healthy once the faults have ended.

// remedies is the state of that operator.
type remedies struct {
	busy             bool    // a command is in progress
	forcing          bool    // a call of forceRecovery is in progress
	forcesNeedlessly bool    // the operator also forces recoveries that no node has asked for
	mustForce        bool    // a disaster or a refused plan calls for a forced recovery
	unreplaced       []*node // the lost nodes that have no successor yet
	// removesFirst means that a lost member is removed before its successor starts. Otherwise the
	// operator waits for a node that can replace it.
	removesFirst bool
	// approvedAt is harmsDone+1 as of the last removal of a dead node that a node approved with
	// answers from all its peers. It is 0 before the first such removal.
	approvedAt  int
	lastFailure error
}

// loseMachine stops a node for good.
func (w *world) loseMachine(n *node) {
	n.kill(n.store.Unsynced())
	w.giveUp(n)
	n.left = true
	n.suffer(lostNode)
	w.freeAddrs = append(w.freeAddrs, n.addr)
	if w.disaster != nil {
		w.remedies.mustForce = true
	} else {
		w.remedies.unreplaced = append(w.remedies.unreplaced, n)
		w.remedies.removesFirst = hasNode(w.meta.topology.Members, n) && w.chance(400)
	}
}

// lostMachine returns a node that is gone for good and is still in the topology, or nil.
func (w *world) lostMachine() *node {
	for _, n := range w.nodes {
		if n.harm()&lostNode != 0 {
			return n
		}
	}
	return nil
}

// followRunbook runs the operator's commands, one at a time, until the run ends.
func (w *world) followRunbook() {
	w.after(w.between(200*time.Millisecond, 2*time.Second), func() {
		w.startSuccessor()
		call := w.nextRemedy()
		if call == nil {
			w.followRunbook()
			return
		}
		w.remedies.busy = true
		nodes := w.presentNodes()
		w.callProcess(nodes[w.rng.IntN(len(nodes))], call, func(err error) {
			w.remedies.busy, w.remedies.forcing, w.remedies.lastFailure = false, false, err
			w.followRunbook()
		})
	})
}

// startSuccessor starts a new node for a lost one. It may take that node's address, and its name if
// the removal has finished.
func (w *world) startSuccessor() {
	r := &w.remedies
	if len(r.unreplaced) == 0 || int(w.meta.topology.NextID) != len(w.nodes)+1 || (r.removesFirst && w.lostMachine() != nil) || w.chance(700) {
		return
	}
	lost := r.unreplaced[0]
	r.unreplaced = r.unreplaced[1:]
	n := w.add()
	n.setAddr(w.takeAddr())
	if !w.isListed(lost) {
		w.count("operator", "a node takes a used name")
		n.label = lost.label
	}
	w.trace("successor", n.id, lost.id, n.label, n.addr)
	n.start()
}

// nextRemedy returns the operator's next command, or nil.
func (w *world) nextRemedy() command {
	r, t, lost := &w.remedies, w.meta.topology, w.lostMachine()
	var waiting []string
	for _, m := range t.Joining {
		if w.nodes[m.ID-1].healthy() {
			waiting = append(waiting, m.Name)
		}
	}
	switch c := t.Change; {
	case w.disaster != nil && slices.ContainsFunc(w.nodes, (*node).cannotHeal) && w.chance(500):
		return whenStarted(acceptCorruption)
	case r.mustForce, w.asksForRecovery(), r.forcesNeedlessly && !w.loadStopped() && w.chance(200):
		return w.forceRecovery
	case c != nil && lost != nil && !slices.Contains(c.Dead, lost.id):
		return whenStarted(w.abortChange)
	case c != nil:
	case lost != nil && !hasNode(t.Members, lost):
		if len(r.unreplaced) == 0 && w.allHealthy() { // no other work has to wait for this removal
			return w.changeMembers(&api.Change{Kind: string(topology.Leave), Node: lost.name()})
		}
	case lost != nil && len(waiting) > 0:
		return w.changeMembers(&api.Change{Kind: string(topology.Replace), Node: lost.name(), Replacement: waiting[0]})
	case lost != nil && (r.removesFirst || w.disaster != nil):
		return w.changeMembers(&api.Change{Kind: string(topology.Leave), Node: lost.name()})
	case len(t.Members) < numOwners && len(waiting) > 0 && !w.unobserved:
		return w.changeMembers(&api.Change{Kind: string(topology.Join), Node: waiting[0]})
	}
	return nil
}

// pendingRemedy returns the work that the operator has left, or "".
func (w *world) pendingRemedy() string {
	r := &w.remedies
	if r.busy || r.mustForce || len(r.unreplaced) > 0 || w.lostMachine() != nil || (len(w.meta.topology.Members) < numOwners && !w.unobserved) {
		return fmt.Sprintf("the operator has not finished: %v", r.lastFailure)
	}
	return ""
}

// mayNeedRecovery reports whether the faults justify a forced recovery: one node has lost its store
// or is gone, and the replica of another is incomplete. An approved removal must finish without a
// forced recovery, unless a further harm has followed it.
func (w *world) mayNeedRecovery() bool {
	if w.disaster != nil {
		return true
	}
	lost, harmed := 0, 0
	for _, n := range w.nodes {
		if n.harm()&(lostStore|lostNode) != 0 || (n.removedAt != 0 && w.isListed(n)) {
			lost++
		} else if n.harm() != 0 {
			harmed++
		}
	}
	return lost > 0 && lost+harmed > 1 && w.remedies.approvedAt != w.harmsDone+1
}

// asksForRecovery reports whether the health report of a node asks for a forced recovery. The
// operator ignores a request that the faults do not justify, so that the run fails.
func (w *world) asksForRecovery() bool {
	return w.mayNeedRecovery() && slices.ContainsFunc(w.presentNodes(), func(n *node) bool {
		if n.process == nil {
			return false
		}
		problem, _ := n.process.RebuildProblem()
		return problem.Kind == health.RangesLost
	})
}

// cannotHeal reports whether the node asks for kvctl repair --accept-loss.
func (n *node) cannotHeal() bool { return n.process != nil && n.process.Repairer.StorageHealth().Stuck }

// acceptCorruption simulates kvctl repair --accept-loss.
func acceptCorruption(ctx context.Context, p *process) error {
	if !p.n.cannotHeal() {
		return nil
	}
	p.w.count("operator", "a corrupt range is given up")
	return p.Repairer.Repair(ctx, &api.RepairRequest{AcceptLoss: true}, func(*api.RepairProgress) error { return nil })
}

// changeMembers simulates kvctl cluster plan and commit.
func (w *world) changeMembers(change *api.Change) command {
	return whenStarted(func(ctx context.Context, p *process) error {
		plan, err := p.Rebalancer.Plan(ctx, &api.PlanRequest{Changes: []*api.Change{change}})
		harmsDone, unanswered := w.harmsDone, p.unanswered
		if err == nil {
			_, err = p.Rebalancer.Commit(ctx, &api.CommitRequest{Id: plan.Id})
		}
		switch {
		case err == nil && change.Kind != string(topology.Join):
			w.count("operator", "a lost node is removed")
			if p.unanswered == unanswered {
				w.remedies.approvedAt = harmsDone + 1
			}
		case err != nil && strings.Contains(err.Error(), "kvctl cluster recover --lost") && w.mayNeedRecovery():
			w.count("operator", "a removal is refused")
			w.remedies.mustForce = true
		}
		return err
	})
}

// abortChange ends a change that may be waiting for a lost node.
func (w *world) abortChange(ctx context.Context, p *process) error {
	c := w.meta.topology.Change
	if c == nil {
		return nil
	}
	if _, err := topology.Abort(w.meta.topology, c.ID); err != nil {
		return w.forceRecovery(ctx, p)
	}
	_, err := p.Rebalancer.Abort(ctx, &api.AbortRequest{Id: c.ID})
	return err
}

// publishFromNode is like publish, for a topology that a node has written.
func (w *world) publishFromNode(t *core.Topology) {
	const recoveryEpochs = 1_000_000_000
	isForced := t.Epoch/recoveryEpochs > w.meta.topology.Epoch/recoveryEpochs
	if isForced { // the simulator cannot skip node IDs, because they index its nodes
		t.NextID = w.meta.topology.NextID
	}
	w.publish(t)
	if isForced {
		w.meta.recovered = w.meta.view.ReadRing()
	}
	for _, n := range w.nodes {
		n.lossAccepted = n.lossAccepted || isForced
		// If a removal ends early, a node that still runs is part of the cluster again.
		if n.removedAt != 0 && !n.left && w.isListed(n) && (t.Change == nil || !slices.Contains(t.Change.Dead, n.id)) {
			n.removedEpoch, n.removedAt = 0, 0
			w.history.onRemovalAborted(n)
		}
	}
}
