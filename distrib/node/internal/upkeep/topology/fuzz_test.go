package topology

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// FuzzPlan checks that arbitrary plan IDs and topologies cause no panic. Plan IDs come from
// clients, and topologies from other nodes.
func FuzzPlan(f *testing.F) {
	top := core.Topology{
		ClusterID: "c",
		Epoch:     3,
		Replicas:  3,
		Members:   []core.Member{{ID: 1, Name: "n1", Weight: 1}, {ID: 2, Name: "n2", Weight: 2}},
		Joining:   []core.Member{{ID: 3, Name: "n3"}},
	}
	add := func(id string) {
		b, err := json.Marshal(top)
		require.NoError(f, err)
		f.Add(id, b)
	}
	p, err := NewPlan(&top, []Change{{Kind: Join, Node: "n3"}, {Kind: Weight, Node: "n1", Weight: 0.5}}, func(uint64) bool { return false })
	require.NoError(f, err)
	add(p.ID)
	add("3-leave:n1-00000000")
	add("3-replace:n1:n3,weight:n2:4-00000000")
	top.Change = &core.Change{ID: p.ID, Stage: core.StageStream, StageEpoch: 2, Next: top.Members, Dead: []uint64{1}}
	add("garbage")
	f.Fuzz(func(t *testing.T, id string, b []byte) {
		var top core.Topology
		if json.Unmarshal(b, &top) != nil {
			return
		}
		_, _ = ViewOf(&top)
		p, err := planFromID(&top, id, func(node uint64) bool { return node == 7 })
		if err != nil {
			return
		}
		require.Equal(t, id, p.ID)
		again, err := NewPlan(&top, p.changes, func(node uint64) bool { return node == 7 })
		require.NoError(t, err)
		require.Equal(t, id, again.ID)
	})
}
