// Package recovery decides how a node starts with the store that it finds on disk. It checks that
// the store belongs to this node and cluster, and whether it may be missing acknowledged writes.
//
//	stored, err := recovery.Inspect(store)
//	info := recovery.ClusterInfo{ClusterID: id, ID: 1, Incarnation: last, HasPeers: true}
//	decision, err := recovery.Decide(stored, "n1", info)
//	identity := recovery.Identity{ClusterID: id, ID: 1, Name: "n1"}
//	epochs, err := recovery.MarkStarted(store, identity, decision.Rebuild, sync, last)
//
// An incarnation numbers one start of a node. The caller asks other nodes for its last incarnation
// before Decide, and announces the new one afterwards. This is how a node detects that its
// directory was restored from an old copy.
//
// While the node runs, its ReplicaState records whether the replica is complete.
//
// Decide is a pure function, and Tracker is safe for concurrent use. The other functions do no
// locking of their own.
package recovery

import (
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Decision describes how a node must start.
type Decision struct {
	// MoveAside is set if the store is a stale copy. The node must rename it and start with an
	// empty store.
	MoveAside bool
	Rebuild   Rebuild
	Dirty     bool // the node must mark all its ranges for repair
	// Lost is set if the node's earlier incarnations had a store that it no longer has. The node
	// must call MarkLoss.
	Lost bool
}

// Rebuild indicates whether a node may be missing acknowledged writes, and which replicas it must
// recover them from. Until the rebuild completes, the node must not serve reads that count toward a
// quorum. The values are stored.
type Rebuild string

// The rebuild modes.
const (
	RebuildNone Rebuild = ""
	// RebuildFromLive repairs each range with the replicas that are up, and needs at least one of
	// them. It follows a crash, which loses at most the writes that were not yet fsynced.
	RebuildFromLive Rebuild = "up"
	// RebuildFromAll repairs each range with all of its replicas. It applies to a node that is new,
	// has lost its data or has dropped a tail.
	RebuildFromAll Rebuild = "all"
)

// bytes returns the stored form of r. RebuildNone is stored by deleting the key.
func (r Rebuild) bytes() []byte {
	if r == RebuildNone {
		return nil
	}
	return []byte(r)
}

// ClusterInfo is the cluster's record of a starting node.
type ClusterInfo struct {
	ClusterID       string
	ID, Incarnation uint64       // ID registered for the node's name, and its last incarnation; 0 if none
	HasPeers        bool         // the cluster has other nodes
	MinStoreEpoch   uint64       // see topology.MinStoreEpoch
	HandOff         core.HandOff // see topology.LastHandOff
}

// IsStale reports whether the store is a copy that predates the node's last start, a reaping of
// tombstones, or a hand-off of ranges.
func (f StoredState) IsStale(info ClusterInfo) bool {
	missedHandOff := f.Epoch < info.HandOff.End && f.HandOff < info.HandOff.Stage
	return f.Stale || f.Incarnation < info.Incarnation || (0 < f.Epoch && (f.Epoch < info.MinStoreEpoch || missedHandOff))
}

// Decide compares the stored state with the cluster's record of the named node. It returns an error
// if the node must not start with this store. The store must have no identity, or one of that name.
func Decide(stored StoredState, name string, info ClusterInfo) (Decision, error) {
	empty := Decision{}
	if lost := info.Incarnation > 0 || stored.Identity != nil; lost || info.HasPeers {
		empty = Decision{Rebuild: RebuildFromAll, Dirty: true, Lost: lost}
	}
	switch id := stored.Identity; {
	case id == nil && stored.Incarnation > 0:
		return Decision{}, fmt.Errorf("the store is corrupt: it is at incarnation %d but has no node identity; "+
			"move the data directory away, and the node will rebuild from the other replicas", stored.Incarnation)
	case id == nil:
		return empty, nil // a new node, or one that lost its data
	case id.ClusterID != info.ClusterID:
		return Decision{}, fmt.Errorf("the store belongs to cluster %s, not cluster %s: to move a node to another cluster, start it with an empty directory",
			id.ClusterID, info.ClusterID)
	case info.ID == 0:
		return Decision{}, fmt.Errorf("node %s was removed from cluster %s: to rejoin, start it with an empty directory", name, info.ClusterID)
	case id.ID != info.ID:
		return Decision{}, fmt.Errorf("the store belongs to an earlier node named %s: another node has taken that name; "+
			"to rejoin, use another name and an empty directory", name)
	case stored.IsStale(info):
		empty.MoveAside = true
		return empty, nil
	case stored.Rebuild != RebuildNone || stored.CleanShutdown || !info.HasPeers:
		return Decision{Rebuild: stored.Rebuild, Dirty: stored.Rebuild != RebuildNone}, nil
	case stored.SyncedWrites:
		return Decision{Dirty: true}, nil
	}
	return Decision{Rebuild: RebuildFromLive, Dirty: true}, nil
}
