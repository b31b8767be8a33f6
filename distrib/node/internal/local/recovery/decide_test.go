package recovery

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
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
		{name: "first node of a cluster", known: ClusterInfo{ID: 2}},
		{name: "joining node", known: ClusterInfo{ID: 2, HasPeers: true}, want: Decision{Rebuild: RebuildFromAll, Dirty: true}},
		{name: "wiped directory", known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}, want: Decision{Rebuild: RebuildFromAll, Dirty: true, Lost: true}},
		{name: "wiped directory of the only node", known: ClusterInfo{ID: 2, Incarnation: 7}, want: Decision{Rebuild: RebuildFromAll, Dirty: true, Lost: true}},
		{name: "restart after a clean shutdown", found: StoredState{Identity: mine, Incarnation: 7, CleanShutdown: true},
			known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}},
		{name: "last incarnation was never announced", found: StoredState{Identity: mine, Incarnation: 7, CleanShutdown: true},
			known: ClusterInfo{ID: 2, Incarnation: 6, HasPeers: true}},
		{name: "copy from an earlier incarnation", found: StoredState{Identity: mine, Incarnation: 6, CleanShutdown: true},
			known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}, want: Decision{MoveAside: true, Rebuild: RebuildFromAll, Dirty: true, Lost: true}},
		{name: "copy from this incarnation that predates a reaping", found: StoredState{Identity: mine, Incarnation: 7, Epoch: 8},
			known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true, MinStoreEpoch: 9},
			want:  Decision{MoveAside: true, Rebuild: RebuildFromAll, Dirty: true, Lost: true}},
		{name: "store took part in the reaping", found: StoredState{Identity: mine, Incarnation: 7, Epoch: 9, CleanShutdown: true},
			known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true, MinStoreEpoch: 9}},
		{name: "crash", found: StoredState{Identity: mine, Incarnation: 7}, known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true},
			want: Decision{Rebuild: RebuildFromLive, Dirty: true}},
		{name: "crash with per-write sync", found: StoredState{Identity: mine, Incarnation: 7, SyncedWrites: true},
			known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}, want: Decision{Dirty: true}},
		{name: "crash of the only node", found: StoredState{Identity: mine, Incarnation: 7}, known: ClusterInfo{ID: 2, Incarnation: 7}},
		{name: "crash during a rebuild",
			found: StoredState{Identity: mine, Incarnation: 7, SyncedWrites: true, ReplicaState: ReplicaState{Rebuild: RebuildFromAll}},
			known: ClusterInfo{ID: 2, Incarnation: 7, HasPeers: true}, want: Decision{Rebuild: RebuildFromAll, Dirty: true}},
		{name: "store of another cluster", found: StoredState{Identity: identity(Identity{"d", 2, "n2"}), Incarnation: 1},
			known: ClusterInfo{ID: 2}, err: "the store belongs to cluster d, not cluster c"},
		{name: "removed node", found: StoredState{Identity: mine, Incarnation: 1}, err: "node n2 was removed from cluster c"},
		{name: "name reused by another node", found: StoredState{Identity: mine, Incarnation: 1},
			known: ClusterInfo{ID: 9}, err: "another node has taken that name"},
		{name: "damaged", found: StoredState{Incarnation: 3}, known: ClusterInfo{ID: 2}, err: "at incarnation 3 but has no node identity"},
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

// In TestAssess, each letter is an owner that is complete, partial, accepted, lost or unknown.
// The letter t is an owner that has dropped a tail.
func TestAssess(t *testing.T) {
	for owners, want := range map[string][2]Damage{ // if unknown owners are complete, and if they are lost
		"ccl":   {Intact, Intact},
		"cpl":   {Intact, Intact},
		"caa":   {Intact, Intact},
		"aaa":   {Intact, Intact},
		"cal":   {MajorityLost, MajorityLost},
		"cau":   {Intact, MajorityLost},
		"cccal": {Intact, Intact},
		"ppp":   {Intact, Intact},
		"t":     {Intact, Intact},
		"ttt":   {Intact, Intact},
		"tta":   {Intact, Intact},
		"ctl":   {MajorityLost, MajorityLost},
		"ttl":   {MajorityLost, MajorityLost},
		"ctu":   {Intact, MajorityLost},
		"cl":    {Intact, Intact},
		"ccll":  {Intact, Intact},
		"cll":   {MajorityLost, MajorityLost},
		"cclll": {MajorityLost, MajorityLost},
		"l":     {AllLost, AllLost},
		"ppl":   {AllLost, AllLost},
		"clu":   {Intact, MajorityLost},
		"llu":   {MajorityLost, AllLost},
	} {
		var list []Holding
		for _, c := range owners {
			list = append(list, Holding(strings.IndexRune("cptalu", c)))
		}
		require.Equal(t, want, [2]Damage{Assess(list, Complete), Assess(list, Lost)}, owners)
	}
}

func TestIsStaleAfterHandOff(t *testing.T) {
	info := ClusterInfo{HandOff: core.HandOff{Stage: 10, End: 12}}
	require.True(t, StoredState{Epoch: 11, HandOff: 4}.IsStale(info), "a copy from the middle of the clean-up")
	require.False(t, StoredState{Epoch: 10, HandOff: 10}.IsStale(info), "the node stopped after its clean-up")
	require.False(t, StoredState{Epoch: 12}.IsStale(info), "the store was created after the change")
}
