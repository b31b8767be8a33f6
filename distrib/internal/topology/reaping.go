package topology

import (
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
)

// The stages of a round of reaping. The package comment says what each is for.
const (
	reapMark    core.Stage = "mark"
	reapShare   core.Stage = "share"
	reapSettle  core.Stage = "settle"
	reapDrain   core.Stage = "drain"
	reapConfirm core.Stage = "confirm"
	reapFence   core.Stage = "fence"
	reapRemove  core.Stage = "remove"

	// reapVoid is what a node reports in place of a stage where it cannot answer for those before.
	reapVoid core.Stage = "void"
)

var reapStages = []core.Stage{reapMark, reapShare, reapSettle, reapDrain, reapConfirm, reapFence, reapRemove}

// IsReaping reports whether a round of reaping is under way. Any other new epoch ends it.
func IsReaping(t *core.Topology) bool {
	return t.Reaping.Stage != "" && t.Reaping.StageEpoch == t.Epoch
}

// ReapFloor is an epoch that a store must have had, or it may bring back what was deleted and is reaped. It is 0 where each key has one
// copy: that is better old than gone.
func ReapFloor(t *core.Topology) uint64 {
	if min(t.Replicas, len(t.Members)) < 2 {
		return 0
	}
	return t.Reaping.Floor
}

// reapPart names what nodes do for a round in an epoch.
func reapPart(epoch uint64) string { return fmt.Sprintf("reap %d", epoch) }

// beginReaping is t with a round that begins at now, in milliseconds since 1970.
func beginReaping(t *core.Topology, now int64) *core.Topology {
	next := *t
	next.Epoch++
	next.Reaping.StartMillis, next.Reaping.Stage, next.Reaping.StageEpoch = now, reapMark, next.Epoch
	return &next
}

// stepReaping returns the topology of the next stage of the round of t, or without the round; nil: it waits. why names the nodes for
// which it waits, or is given up.
func stepReaping(t *core.Topology, reports map[uint64]nodeReport) (next *core.Topology, why []blocker) {
	over := *t
	over.Epoch++
	over.Reaping.Stage = ""
	records := 0
	for _, m := range everybody(t) {
		r := reports[m.ID]
		switch current := r.Change == reapPart(t.Epoch); {
		case current && r.Stage == reapVoid:
			return &over, []blocker{{m.Name, r.Problem}}
		case !current || !r.Done:
			why = append(why, blocker{m.Name, r.Problem})
		}
		records += r.Keys
	}
	if len(why) > 0 {
		return nil, why
	}
	if next = &over; records == 0 || t.Reaping.Stage == reapRemove {
		return next, nil
	}
	r := &next.Reaping
	next.Fence, r.StageEpoch = t.Epoch, next.Epoch
	r.Stage = reapStages[slices.Index(reapStages, t.Reaping.Stage)+1]
	if mutants.Enabled(mutants.ReapTombstonesEarly) && r.Stage == reapSettle {
		r.Stage = reapRemove
	}
	if r.Stage == reapRemove {
		r.Floor = t.Epoch
	}
	return next, nil
}
