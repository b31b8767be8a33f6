package node

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// crashWithDamage crashes a node as if the first write with text had been its last, and flips a bit
// in that write.
func (c *testCluster) crashWithDamage(name, text string) {
	dir := c.nodes[name].dataDir()
	c.crash(name)
	logs, err := filepath.Glob(filepath.Join(dir, "*.log"))
	require.NoError(c.t, err)
	require.Len(c.t, logs, 1)
	wal, err := os.ReadFile(logs[0])
	require.NoError(c.t, err)
	at := bytes.Index(wal, []byte(text))
	require.Positive(c.t, at)
	wal[at] ^= 1
	const page = 4096
	wal = wal[:min(len(wal), at-at%page+page)]
	require.NoError(c.t, errors.Join(os.WriteFile(logs[0], wal, 0o600), os.Remove(filepath.Join(dir, "CAMBIUM-CLOSED"))))
}

// crashWithTear crashes a node during a write that it has not acknowledged.
func (c *testCluster) crashWithTear(name string) {
	const text = "torn write"
	s := c.nodes[name].store
	require.NoError(c.t, s.Apply(nil, core.SyncNow))
	require.NoError(c.t, s.Apply([]core.Op{{Key: []byte(text), Delete: true}}, core.SyncNow))
	c.crashWithDamage(name, text)
}

// problem returns the detail of the node's problem of the given kind, or "".
func (c *testCluster) problem(name string, kind health.Kind) string {
	list := c.nodes[name].ownProblems()
	if i := slices.IndexFunc(list, func(p health.Problem) bool { return p.Kind == kind }); i >= 0 {
		return list[i].Detail
	}
	return ""
}

func newEngineCluster(t *testing.T, nodes int) *testCluster {
	c := &testCluster{adjust: func(o *Config) { o.hooks.openStore = nil }}
	c.init(t, nodes)
	return c
}

func TestDamagedTailOfSingleNode(t *testing.T) {
	t.Parallel()
	c := newEngineCluster(t, 1)
	kept := c.result("n1", "kept", swap(1, "", "value"))
	c.crash("n1")
	c.start("n1")
	require.Empty(t, c.problem("n1", health.TailDropped))

	first := c.result("n1", "lock", swap(2, "", "first owner"))
	dir := c.nodes["n1"].dataDir()
	c.crashWithDamage("n1", "first owner")
	db, err := engine.Open(dir, nil) // the tail is gone before the node starts
	require.NoError(t, err)
	require.NoError(t, db.Close())
	c.start("n1")
	c.eventually("n1 is rebuilt", c.nodes["n1"].server.Rebuilt)
	require.NotEmpty(t, c.problem("n1", health.TailDropped))
	require.Equal(t, kept.Version, c.result("n1", "kept", register.Operation{Kind: register.Get}).Version)
	require.Greater(t, c.result("n1", "lock", swap(3, "", "second owner")).Version, first.Version)

	c.stop("n1")
	c.start("n1")
	require.Empty(t, c.problem("n1", health.TailDropped))
}

// TestDamagedTail lets n1 and n2 grant a lock, and damages that write on n2.
func TestDamagedTail(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newEngineCluster(t, 3)
	c.awaitEtcdVoters()
	c.awaitRegisters()
	c.stop("n3")
	c.linear("n1", "lock", swap(1, "", "first owner"))
	c.crashWithDamage("n2", "first owner")
	c.crashWithTear("n1")
	awaitN2 := c.startInBackground(t.Context(), "n2")
	c.start("n3")
	require.NoError(t, awaitN2())
	requireWaitForN1 := func() {
		c.eventually("n2 waits for n1", func() bool {
			return c.problem("n2", health.Rebuilding) == "waiting for n1, to rebuild from other replicas"
		})
		_, err := c.nodes["n2"].server.Handler.Read(t.Context(), &core.ReadRequest{Key: []byte("lock")})
		require.ErrorContains(t, err, "waiting for n1")
		require.False(t, c.nodes["n2"].server.Recovery.State().CanVote())
		require.False(t, c.nodes["n2"].server.Recovery.State().HasRecords())
	}
	requireOwner := func() {
		for name, n := range c.nodes {
			c.eventually(name+" is rebuilt", n.server.Rebuilt)
		}
		require.Equal(t, []string{"first owner"}, c.linear("n3", "lock", register.Operation{Kind: register.Get}))
	}
	requireWaitForN1()
	_, err := c.operate("n3", "lock", swap(2, "", "second owner"))
	require.Error(t, err)

	// Once all nodes have dropped a tail, they recover from each other.
	c.crashWithTear("n3")
	c.crash("n2")
	c.startAll()
	requireOwner()

	// A forced recovery continues without an owner that is gone.
	c.crash("n1")
	c.crashWithTear("n2")
	c.start("n2")
	requireWaitForN1()
	require.Contains(t, health.Rebuilding.Remedy(), "kvctl cluster recover --lost")
	removal := &api.PlanRequest{Changes: []*api.Change{{Kind: "leave", Node: "n1"}, {Kind: "replicas", Replicas: 2}}}
	c.eventually("a plan to remove n1 names the forced recovery", func() bool {
		_, err := c.nodes["n2"].server.Rebalancer.Plan(t.Context(), removal)
		return err != nil && strings.Contains(err.Error(), "n2 is still rebuilding from n1")
	})
	report, err := c.nodes["n2"].server.Recoverer.Recover(t.Context(), &api.RecoverRequest{Lost: []string{"n1"}})
	require.NoError(t, err)
	require.Empty(t, report.Emptied)
	require.NotEmpty(t, report.Ranges, "n1 and the tail may have had the only copies of a write")
	requireOwner()
}
