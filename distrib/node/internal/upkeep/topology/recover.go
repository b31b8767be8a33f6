package topology

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// The lost nodes may have used epochs and node IDs that no survivor has seen. They may even go on
// using new ones, if they are only cut off and have a majority of the old etcd members. A forced
// recovery skips so many that its topology stays the newer one, wherever the two meet.
const (
	recoveryEpochs  = 1_000_000_000
	recoveryNodeIDs = 1000
)

// ForceRecovery returns the topology that continues t without the lost nodes, whatever data only
// they had. It raises the fencing versions of all keys, and ends any change in progress. If
// nodes are lost, the result has a forced change that removes them, driven by the given node.
//
// If a change in t is in the switch stage, every other node must have finished that stage.
func ForceRecovery(t *core.Topology, lost []uint64, driver uint64, now time.Time) (*core.Topology, error) {
	next := RaiseVersions(withoutChange(t), now, 0)
	next.Epoch = (t.Epoch/recoveryEpochs + 1) * recoveryEpochs
	next.NextID += recoveryNodeIDs
	if t.Change != nil {
		next.Reaping.Unswept = idsOf(allNodes(t))
	}
	staying := slices.DeleteFunc(slices.Clone(next.Members), func(m core.Member) bool { return slices.Contains(lost, m.ID) })
	switch {
	case len(staying) == 0:
		return nil, errors.New("no member would remain: restore a backup into a new cluster with kvctl backup restore")
	case !hasMember(staying, driver):
		return nil, fmt.Errorf("%s is joining or leaving: send the command to one of %s", nameOf(t, driver), joinNames(staying))
	case len(lost) == 0:
		return next, nil
	}
	next.Change = &core.Change{
		ID: fmt.Sprintf("%d-recover", next.Epoch), Driver: driver, Stage: stages[0], StageEpoch: next.Epoch,
		Next: staying, Dead: lost, Forced: true,
	}
	for _, id := range lost {
		next.Change.Descriptions = append(next.Change.Descriptions, "remove lost node "+nameOf(t, id))
	}
	return next, nil
}

// withoutChange returns a copy of t whose members are the owners that serve reads in t. The other
// nodes own nothing and wait in Joining, where they still hand off their hints and records.
func withoutChange(t *core.Topology) *core.Topology {
	c, next := t.Change, *t
	next.Change = nil
	if c == nil || !readsSwitched(c) {
		return &next
	}
	next = *complete(t)
	next.Fence = t.Fence
	if c.Stage == core.StageSwitch {
		next.Fence = c.StageEpoch
	}
	next.Joining = slices.DeleteFunc(allNodes(t), func(m core.Member) bool { return hasMember(c.Next, m.ID) })
	return &next
}

// Remaining returns the owners that no forced recovery in t is removing.
func Remaining(t *core.Topology, owners []uint64) []uint64 {
	c := t.Change
	if c == nil || !c.Forced {
		return owners
	}
	return slices.DeleteFunc(slices.Clone(owners), func(id uint64) bool { return slices.Contains(c.Dead, id) })
}

// IsExpelled reports whether the node with the given ID can never be part of the cluster again. It
// has been removed, or a forced recovery is removing it. The result is false if t is from before
// the node joined.
func IsExpelled(t *core.Topology, id uint64) bool {
	if c := t.Change; c != nil && c.Forced && slices.Contains(c.Dead, id) {
		return true
	}
	return id < t.NextID && !hasMember(t.Members, id) && !hasMember(t.Joining, id)
}
