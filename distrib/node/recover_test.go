package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestOnlyReplicaIsLost lowers the replication factor to 1, and then empties the disk of a node.
// The node must not pass its empty ranges off as complete.
func TestOnlyReplicaIsLost(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 2)
	n1, get := c.nodes["n1"].server, register.Operation{Kind: register.Get}
	keys := []string{"a", "b", "c", "d", "e", "f"}
	for i, key := range keys {
		c.linear("n1", key, swap(byte(i), "", "held"))
	}
	c.awaitRegisters()
	c.awaitGossip()
	require.EventuallyWithT(t, func(collect *assert.CollectT) { // a new epoch invalidates a plan
		plan, err := n1.Rebalancer.Plan(t.Context(), &api.PlanRequest{Changes: []*api.Change{{Kind: "replicas", Replicas: 1}}})
		require.NoError(collect, err)
		_, err = n1.Rebalancer.Commit(t.Context(), &api.CommitRequest{Id: plan.Id})
		require.NoError(collect, err)
	}, time.Minute, 100*time.Millisecond)
	c.eventually("the factor has changed", func() bool { return n1.View().Topology.Replicas == 1 })
	var onN2 string
	for _, key := range keys {
		require.Equal(t, []string{"held"}, c.linear("n1", key, get))
		where, err := clusterServer{Node: c.nodes["n1"]}.Where(t.Context(), &api.WhereRequest{Key: []byte(key)})
		if err == nil && where.Owners[0].Name == "n2" {
			onN2 = key
		}
	}
	require.NotEmpty(t, onN2)

	c.crash("n2")
	require.NoError(t, os.RemoveAll(filepath.Join(c.dir, "n2")))
	n2 := c.start("n2")
	c.eventually("n2 reports lost ranges", func() bool { return n2.server.Repairer.LostRanges() > 0 })
	lost := n2.server.Repairer.LostRanges()
	require.ErrorContains(t, n2.Ready(), "ranges")
	_, err := c.kv("n1").Get(t.Context(), &api.GetRequest{Key: []byte(onN2)})
	require.Error(t, err)
	_, err = c.operate("n1", onN2, swap(9, "", "thief"))
	require.Error(t, err)

	var report *api.RecoverResponse
	c.eventually("n1 has reconnected to n2", func() bool {
		report, err = n1.Recoverer.Recover(t.Context(), &api.RecoverRequest{})
		return err == nil || !strings.Contains(err.Error(), "no answer from n2")
	})
	require.NoError(t, err)
	require.Equal(t, []string{"n2"}, report.Emptied)
	require.Len(t, report.Ranges, lost)
	c.eventually("n2 is rebuilt", n2.server.Rebuilt)
	c.linear("n1", onN2, get)
	require.GreaterOrEqual(t, c.result("n1", onN2, get).Version, report.MinVersion)
}

// TestRecoverDuringChange loses two nodes, and with them etcd's quorum, while n1 is leaving.
func TestRecoverDuringChange(t *testing.T) {
	testenv.Acceptance(t)
	t.Parallel()
	for stage, members := range map[core.Stage][]string{core.StageWriteBoth: {"n1", "n4"}, core.StageCleanUp: {"n4"}} {
		t.Run(string(stage), func(t *testing.T) {
			t.Parallel()
			c := newTestCluster(t, 3)
			n4 := c.start("n4")
			c.change("n1", "n1", &api.Change{Kind: "join", Node: "n4"})
			require.Len(t, c.members("n1"), 4)
			c.eventually("etcd has three members", c.hasThreeEtcdMembers)
			c.awaitRegisters()
			keys := strings.Fields("a b c d e f g h")
			for i, key := range keys {
				c.linear("n1", key, swap(byte(i), "", "held"))
				c.eventually("a survivor has "+key, func() bool { return c.holds("n1", key, "held") || c.holds("n4", key, "held") })
			}
			if stage == core.StageWriteBoth {
				c.crashAndDetect("n3", "n4") // the change waits for it
			}
			c.change("n4", "n4", &api.Change{Kind: "leave", Node: "n1"})
			if stage == core.StageCleanUp {
				c.eventually("n1 cleans up", func() bool {
					change := n4.view().Topology.Change
					return change == nil || change.Stage == stage
				})
				c.crash("n3")
			}
			c.crash("n2")

			report, err := n4.server.Recoverer.Recover(t.Context(), &api.RecoverRequest{Lost: []string{"n2", "n3"}})
			require.NoError(t, err)
			require.NotEmpty(t, report.Ranges)
			require.Equal(t, members, c.members("n4"))
			for _, key := range keys {
				require.Equal(t, []string{"held"}, c.linear("n4", key, register.Operation{Kind: register.Get}))
			}
		})
	}
}

// TestRecoverWithExternalEtcd loses a node and the external etcd, which the operator replaces with
// an empty one.
func TestRecoverWithExternalEtcd(t *testing.T) {
	testenv.Acceptance(t)
	t.Parallel()
	c := &testCluster{}
	startEtcd := func() *meta.Embedded {
		etcd, err := meta.StartEmbedded(t.Context(), meta.EmbeddedOptions{Dir: t.TempDir(), Name: "etcd"})
		require.NoError(t, err)
		t.Cleanup(func() { _ = etcd.Close() })
		c.etcd = etcd.Endpoints()
		return etcd
	}
	etcd := startEtcd()
	c.init(t, 3)
	c.linear("n1", "lock", swap(1, "", "held"))
	c.awaitRegisters()
	c.crash("n3")
	require.NoError(t, etcd.Close())
	request := &api.RecoverRequest{Lost: []string{"n3"}}
	_, err := c.nodes["n1"].server.Recoverer.Recover(t.Context(), request)
	require.ErrorContains(t, err, "restore the quorum of the external etcd")

	startEtcd()
	for _, name := range []string{"n1", "n2"} {
		c.stop(name)
		c.start(name)
	}
	report, err := c.nodes["n1"].server.Recoverer.Recover(t.Context(), request)
	require.NoError(t, err)
	require.True(t, report.NewMetadata)
	c.eventually("n3 is removed", func() bool { return len(c.nodes["n2"].view().Topology.Members) == 2 })
	require.Equal(t, []string{"held"}, c.linear("n2", "lock", register.Operation{Kind: register.Get}))
}

// TestRecoverRolledBackEtcd puts an old topology into the etcd of a running cluster, as the restore
// of an etcd snapshot does. No node may build on that topology.
func TestRecoverRolledBackEtcd(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c, ctx := newTestCluster(t, 3), t.Context()
	c.awaitEtcdVoters()
	n1 := c.nodes["n1"]
	old := n1.view().Topology
	raise := func(t *core.Topology) *core.Topology { return topology.RaiseVersions(t, time.Now(), 0) }
	require.NoError(t, n1.server.UpdateTopology(ctx, raise))
	latest := n1.view().Topology.Epoch
	c.eventually("the old topology is stored", func() bool {
		for _, n := range c.nodes {
			if n.view().Topology.Epoch < latest {
				return false
			}
		}
		_, revision, err := n1.meta.store.Load(ctx)
		if err == nil {
			_, err = n1.meta.store.Update(ctx, old, revision)
		}
		return err == nil
	})

	const rolledBack = "restored from an old copy"
	require.ErrorContains(t, n1.server.UpdateTopology(ctx, raise), rolledBack)
	require.ErrorContains(t, n1.probeMetadata(ctx), rolledBack)
	_, err := c.cluster("n2").Plan(ctx, &api.PlanRequest{})
	require.ErrorContains(t, err, rolledBack)
	c.put("n2", "key", "value", nil)

	report, err := c.nodes["n3"].server.Recoverer.Recover(ctx, &api.RecoverRequest{})
	require.NoError(t, err)
	require.True(t, report.NewMetadata)
	require.Empty(t, report.Ranges)
	require.NoError(t, n1.probeMetadata(ctx))
	require.NoError(t, n1.server.UpdateTopology(ctx, raise))
	require.Equal(t, []string{"value"}, c.values("n1", "key"))
}
