package raftstore

import (
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

const trailingLogs = 5

// node is a member of a test cluster. Its disk and its snapshots outlast a restart.
type node struct {
	id        string
	disk      *vfs.Mem
	snapshots *raft.InmemSnapshotStore

	store     *Store
	fsm       *raft.MockFSM
	transport *raft.InmemTransport
	raft      *raft.Raft // nil while the node is down
}

type cluster struct {
	t     *testing.T
	nodes []*node
	acked []string // the commands that a leader has acknowledged
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t}
	var members raft.Configuration
	for _, id := range []string{"a", "b", "c"} {
		c.nodes = append(c.nodes, &node{id: id, disk: vfs.NewMem(), snapshots: raft.NewInmemSnapshotStore()})
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	require.NoError(t, c.nodes[0].raft.BootstrapCluster(members).Error())
	return c
}

func (c *cluster) running() []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n.raft == nil })
}

func (c *cluster) start(n *node) {
	config := raft.DefaultConfig()
	config.LocalID, config.LogOutput, config.TrailingLogs = raft.ServerID(n.id), io.Discard, trailingLogs
	config.HeartbeatTimeout, config.ElectionTimeout = 100*time.Millisecond, 100*time.Millisecond
	config.LeaderLeaseTimeout, config.CommitTimeout = 100*time.Millisecond, 5*time.Millisecond

	n.store, n.fsm = open(c.t, n.disk), new(raft.MockFSM)
	_, n.transport = raft.NewInmemTransport(raft.ServerAddress(n.id))
	for _, peer := range c.running() {
		n.transport.Connect(peer.transport.LocalAddr(), peer.transport)
		peer.transport.Connect(n.transport.LocalAddr(), n.transport)
	}
	r, err := raft.NewRaft(config, n.fsm, n.store, n.store, n.snapshots, n.transport)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, r.Shutdown().Error()) })
	n.raft = r
}

func (c *cluster) isolate(n *node) {
	n.transport.DisconnectAll()
	for _, peer := range c.running() {
		peer.transport.Disconnect(n.transport.LocalAddr())
	}
}

// crash stops n and discards the writes that it has not synced.
func (c *cluster) crash(n *node) {
	c.isolate(n)
	require.NoError(c.t, n.raft.Shutdown().Error())
	n.raft, n.disk = nil, n.disk.CrashLoseUnsynced()
	require.NoError(c.t, n.store.Close())
}

func (c *cluster) waitFor(what string, done func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(5 * time.Millisecond) {
		require.True(c.t, time.Now().Before(deadline), "timed out waiting for %s", what)
	}
}

// apply commits count commands, and returns the leader that acknowledged the last one. It retries
// after a change of leader, so a command may be applied several times in a row.
func (c *cluster) apply(count int) (leader *node) {
	for range count {
		command := fmt.Sprint("command ", len(c.acked))
		c.waitFor(command, func() bool {
			return slices.ContainsFunc(c.running(), func(n *node) bool {
				leader = n
				return n.raft.Apply([]byte(command), 0).Error() == nil
			})
		})
		c.acked = append(c.acked, command)
	}
	return leader
}

// converge commits a command and waits until every node has applied exactly the acknowledged ones.
func (c *cluster) converge() {
	c.apply(1)
	for _, n := range c.running() {
		c.waitFor("the state of node "+n.id, func() bool {
			var applied []string
			for _, command := range n.fsm.Logs() {
				applied = append(applied, string(command))
			}
			return slices.Equal(c.acked, slices.Compact(applied))
		})
	}
}

func (c *cluster) restartAll() {
	for _, n := range c.nodes {
		c.crash(n)
	}
	for _, n := range c.nodes {
		c.start(n)
	}
}

func TestClusterSnapshotsAndRestarts(t *testing.T) {
	c := newCluster(t)
	c.apply(20)
	c.converge()
	lagging := c.nodes[2]
	c.crash(lagging)
	c.apply(40)
	c.converge()
	for _, n := range c.running() {
		require.NoError(t, n.raft.Snapshot().Error())
		first, err := n.store.FirstIndex()
		require.NoError(t, err)
		require.Greater(t, first, uint64(len(c.acked)-trailingLogs), "the snapshot truncates the log")
	}

	c.start(lagging)
	c.converge()
	installed, err := lagging.snapshots.List()
	require.NoError(t, err)
	require.NotEmpty(t, installed, "the leader sends a snapshot in place of the deleted entries")

	c.apply(10)
	term := c.nodes[0].raft.CurrentTerm()
	c.restartAll()
	require.GreaterOrEqual(t, c.nodes[0].raft.CurrentTerm(), term)
	c.converge()
}

// An isolated leader stores entries that it cannot commit. They must be replaced for good.
func TestClusterReplacesUncommittedEntries(t *testing.T) {
	c := newCluster(t)
	old := c.apply(5)
	c.isolate(old)
	var futures []raft.Future
	for range 20 {
		futures = append(futures, old.raft.Apply([]byte("uncommitted"), 0))
	}
	for _, f := range futures {
		require.Error(t, f.Error())
	}
	c.crash(old)

	c.apply(5)
	c.start(old)
	c.converge()
	c.restartAll()
	c.converge()
}
