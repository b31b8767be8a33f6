package meta

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestFrozenTopology sets every field, because the JSON decoder ignores one that was renamed.
func TestFrozenTopology(t *testing.T) {
	s := testenv.Samples{}
	add := func(name string, topology *core.Topology) {
		encoded, err := encode(topology)
		require.NoError(t, err)
		testenv.AddSample(s, name, topology, encoded, decode)
	}
	add("all fields", &core.Topology{
		ClusterID: "cluster", Secret: []byte("secret"), Version: 13, Epoch: 1, Replicas: 2, VNodes: 3, NextID: 4, PeakMembers: 5,
		DeadRemovedEpoch: 6, Fence: 7, MetadataEndpoints: []string{"url"}, MetadataGeneration: 8, NamespaceDrops: 9,
		GossipKey: []byte("key"), RevokedBeforeKey: 10,
		Members: []core.Member{{ID: 1, Name: "n1", Addr: "a:1", HTTP: "a:2", Zone: "z", Weight: 1.5, Incarnation: 2, Serial: "ab", AutoJoin: true}},
		Joining: []core.Member{{ID: 2}},
		Change: &core.Change{
			ID: "change", Driver: 1, StageEpoch: 2, Fenced: true, Next: []core.Member{{ID: 3}}, Replicas: 4, Dead: []uint64{5},
			Descriptions: []string{"join"}, Bytes: 6, Forced: true,
		},
		Reaping: core.Reaping{
			StartMillis: 1, Stage: "mark", StageEpoch: 2, Skipped: []uint64{3}, Unswept: []uint64{4}, MinStoreEpochs: map[uint64]uint64{5: 6},
			HandOffs: map[uint64]core.HandOff{7: {Stage: 8, End: 9}},
			Floor:    ring.Floor{Epoch: 1, Time: 2, Version: 3, Absent: 4, Partial: true, Minimum: 5, Recovered: 6},
		},
		LastBackup: core.BackupInfo{ID: "backup", StartMillis: 1},
		Restore: &core.Restore{
			Backup: "backup", Selection: "part", Into: &core.Namespace{Name: "into"}, Node: 1, Importing: true, Shards: []uint32{2}, Done: true,
		},
		Namespaces: core.Namespaces{{Name: "ns", Resolver: "none", Promote: distrib.PromoteAlways, Ordered: true, Generation: 1}},
		Revoked:    []core.Revocation{{Serial: "cd", Client: "app", Millis: 1}},
	})
	add("confirmed drops", &core.Topology{Version: 14, NamespaceDrops: 2, ConfirmedDrops: 1, UnconfirmedNames: []string{"ns"}})
	for _, stage := range []core.Stage{core.StageWriteBoth, core.StageStream, core.StageVerify, core.StageSwitch, core.StageCleanUp} {
		add(string(stage), &core.Topology{Change: &core.Change{Stage: stage}})
	}
	testenv.FrozenSamples(t, "topology", s)
}
