package recovery

import (
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Overview of dropped tails
//
// A store cannot tell a write that a power failure has torn from damage to its last fsync, and
// drops both. The node may then have forgotten acknowledged writes, promises and accepted values.
// The store recognizes a write that a kill has interrupted, and does not report it.
//
//  1. The store durably notes the tail before it drops it; see TailReporter.
//  2. The starting node calls MarkDroppedTail, and only then clears the store's note.
//  3. The node rebuilds as if it had lost its store, but keeps its data. It neither votes nor
//     counts for reads until it has merged its records and registers with the other owners.
//
// Meanwhile the node reports its Holding as Unverified. Unverified owners may rebuild from each
// other, because a power failure can tear the last write of every node. A write is lost only if its
// copy was damaged on all the nodes that had it. Even then no fencing version is issued twice; see
// topology.SkipVersions.
//
// Some entries, such as the incarnation and the fence, must survive a dropped tail, so the node
// writes them with core.SyncTwice. Without them, it would mistake its store for an old copy, or
// report a loss from which it has already recovered.

// TailReporter is implemented by a store that can lose its last synced writes in a crash.
type TailReporter interface {
	// HasDroppedTail reports whether the store may have dropped synced writes since the last call
	// of ClearDroppedTail. The result survives crashes.
	HasDroppedTail() (bool, error)
	ClearDroppedTail() error
}

var droppedTailKey = metaKey("dropped-tail")

// MarkDroppedTail durably records that the replica in s needs a rebuild from all other owners.
func MarkDroppedTail(s core.Store) error {
	stored, err := Inspect(s)
	if err != nil || stored.Identity == nil { // Decide treats such a store as empty
		return err
	}
	ops := []core.Op{setOp(droppedTailKey, []byte{1}), setOp(rebuildKey, RebuildFromAll.bytes()), setOp(rejoinEpochKey, epochBytes(lostEpoch))}
	if stored.Holding() == Complete { // any earlier loss is over
		ops = append(ops, setOp(lossKey, nil))
	}
	if err := s.Apply(ops, core.SyncNow); err != nil {
		return fmt.Errorf("record the dropped tail of the WAL in the store: %w", err)
	}
	return nil
}
