package topology

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestCommittedMembers replaces one of three nodes. There must be three members in every stage,
// because the embedded etcd shrinks to one voter in a smaller cluster.
func TestCommittedMembers(t *testing.T) {
	before := Bootstrap("c", nil, 3, nil)
	for _, name := range []string{"n1", "n2", "n3", "n4"} {
		before = AddNode(before, core.Member{Name: name, Weight: 1})
	}
	plan, err := NewPlan(before, []Change{{Kind: Replace, Node: "n3", Replacement: "n4"}}, func(id uint64) bool { return id == 3 })
	require.NoError(t, err)
	for during := plan.Commit(1); during.Change != nil; during = advance(during) {
		members, dead := CommittedMembers(during)
		if _, err := Abort(during, plan.ID); err == nil {
			require.Equal(t, "n1 n2 n3", joinNames(members))
			require.Empty(t, dead)
		} else {
			require.Equal(t, "n1 n2 n4", joinNames(members))
			require.Equal(t, []uint64{3}, dead)
		}
	}
}
