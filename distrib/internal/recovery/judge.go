// Package recovery says how a node starts with the store that it finds: whether that is whose it should be, and holds what
// it held.
//
//	found, err := recovery.Look(store)
//	verdict, err := recovery.Judge(found, "n1", recovery.Known{Cluster: id, ID: 1, Run: last, Others: true})
//	err = recovery.MarkBegun(store, recovery.Self{ClusterID: id, ID: 1, Name: "n1"}, verdict.Refill, sync)
//	births, err := replica.NextRun(store, last)
//
// The node asks others for its last run before, and tells them of the new one.
package recovery

import "fmt"

// Decision is how a node starts with the store that it found.
type Decision struct {
	// Aside: the store lacks what the node had stored, and is put aside.
	MoveAside bool
	Rebuild   Rebuild
	Dirty     bool // it may differ from the others
}

// Rebuild says that a node may lack what counted as stored: until it has compared all with others, its reads do not
// count.
type Rebuild string

// The refills.
const (
	RebuildNone Rebuild = ""
	// RefillUp: with those that are up, one at least for each range. The node crashed, and lost at most what was not synced yet.
	RebuildFromLive Rebuild = "up"
	// RefillAll: with all that hold the same ranges. The node has lost its data, or is new.
	RebuildFromAll Rebuild = "all"
)

// bytes is r as a store has it.
func (r Rebuild) bytes() []byte {
	if r == RebuildNone {
		return nil
	}
	return []byte(r)
}

// ClusterInfo is what a node that starts hears of itself.
type ClusterInfo struct {
	ClusterID       string
	ID, Incarnation uint64 // of the node of its name and of its last start; 0: there is none
	HasPeers        bool   // there are other members
	ReapFloor       uint64 // of topology.Floor
}

// IsStale reports whether a store is a copy from before the node's last start, or from before records were reaped.
func (f StoredState) IsStale(info ClusterInfo) bool {
	return f.Incarnation < info.Incarnation || 0 < f.Epoch && f.Epoch < info.ReapFloor
}

// Decide says how a node of a name starts, from what its store says and what others know.
func Decide(stored StoredState, name string, info ClusterInfo) (Decision, error) {
	empty := Decision{}
	if info.HasPeers {
		empty = Decision{Rebuild: RebuildFromAll, Dirty: true}
	}
	switch id := stored.Identity; {
	case id == nil && stored.Incarnation > 0:
		return Decision{}, fmt.Errorf("the store has been started %d times but does not say whose it is: it is damaged; put it aside, and the node is refilled from the others", stored.Incarnation)
	case id == nil:
		return empty, nil // new, or it comes back without its data
	case id.ClusterID != info.ClusterID:
		return Decision{}, fmt.Errorf("the store is of cluster %s, this is %s: a node moves to another cluster with an empty directory", id.ClusterID, info.ClusterID)
	case id.Name != name:
		return Decision{}, fmt.Errorf("the store is node %s's, this is to be %s: start it as %s, or with an empty directory", id.Name, name, id.Name)
	case info.ID == 0:
		return Decision{}, fmt.Errorf("node %s was taken out of cluster %s: to come back it needs an empty directory", name, info.ClusterID)
	case id.ID != info.ID:
		return Decision{}, fmt.Errorf("the store is of node number %d, the cluster knows %s as %d: another node has taken that name", id.ID, name, info.ID)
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
