package recovery

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDecide(t *testing.T) {
	mine := &Identity{"c", 2, "n2"}
	identity := func(w Identity) *Identity { return &w }
	for _, c := range []struct {
		name  string
		found StoredState
		known ClusterInfo
		want  Decision
		err   string
	}{
		{name: "the first node of a cluster", known: ClusterInfo{ID: 2}},
		{name: "a node that joins", known: ClusterInfo{ID: 2, HasPeers: true}, want: Decision{Rebuild: RebuildFromAll, Dirty: true}},
		{name: "its directory was wiped", known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}, want: Decision{Rebuild: RebuildFromAll, Dirty: true}},
		{name: "it was closed and comes back", found: StoredState{Identity: mine, Incarnation: 7, CleanShutdown: true}, known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}},
		{name: "its last run is known of nowhere", found: StoredState{Identity: mine, Incarnation: 7, CleanShutdown: true}, known: ClusterInfo{ID: 2, Incarnation: 6, HasPeers: true}},
		{name: "its directory is an old copy", found: StoredState{Identity: mine, Incarnation: 6, CleanShutdown: true}, known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}, want: Decision{MoveAside: true, Rebuild: RebuildFromAll, Dirty: true}},
		{name: "it is a copy of this run, from before records were reaped", found: StoredState{Identity: mine, Incarnation: 7, Epoch: 8}, known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true, ReapFloor: 9}, want: Decision{MoveAside: true, Rebuild: RebuildFromAll, Dirty: true}},
		{name: "it took part in reaping", found: StoredState{Identity: mine, Incarnation: 7, Epoch: 9, CleanShutdown: true}, known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true, ReapFloor: 9}},
		{name: "it crashed", found: StoredState{Identity: mine, Incarnation: 7}, known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}, want: Decision{Rebuild: RebuildFromLive, Dirty: true}},
		{name: "it crashed, and syncs each write", found: StoredState{Identity: mine, Incarnation: 7, SyncedWrites: true}, known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}, want: Decision{Dirty: true}},
		{name: "it crashed, and is alone", found: StoredState{Identity: mine, Incarnation: 7}, known: ClusterInfo{ID: 2, Incarnation: 7}},
		{name: "it crashed while it was refilled", found: StoredState{Identity: mine, Incarnation: 7, SyncedWrites: true, Rebuild: RebuildFromAll}, known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}, want: Decision{Rebuild: RebuildFromAll, Dirty: true}},
		{name: "another cluster's", found: StoredState{Identity: identity(Identity{"d", 2, "n2"}), Incarnation: 1}, known: ClusterInfo{ID: 2}, err: "the store is of cluster d, this is c"},
		{name: "another node's", found: StoredState{Identity: identity(Identity{"c", 3, "n3"}), Incarnation: 1}, known: ClusterInfo{ID: 2}, err: "the store is node n3's, this is to be n2"},
		{name: "taken out", found: StoredState{Identity: mine, Incarnation: 1}, err: "node n2 was taken out of cluster c"},
		{name: "its name was given away", found: StoredState{Identity: mine, Incarnation: 1}, known: ClusterInfo{ID: 9}, err: "another node has taken that name"},
		{name: "damaged", found: StoredState{Incarnation: 3}, known: ClusterInfo{ID: 2}, err: "has been started 3 times but does not say whose it is"},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.known.ClusterID = "c"
			got, err := Decide(c.found, "n2", c.known)
			if c.err != "" {
				require.ErrorContains(t, err, c.err)
				return
			}
			require.NoError(t, err)
			require.Equal(t, c.want, got)
		})
	}
}
