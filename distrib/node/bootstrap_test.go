package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// longTimeout is long enough for a busy machine.
const longTimeout = 30 * time.Second

// TestStaleCopyStartsWithOthers starts all nodes at once, one of them from an old copy. That node
// must move its etcd directory aside before using it, and rejoin etcd as a new member.
func TestStaleCopyStartsWithOthers(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	c.restoreStaleCopy()
	c.startAll()
	c.requireMovedAside()
}

// TestStaleCopyStartsFirst starts the old copy before the other nodes. It must not start its etcd
// member, and must move it aside once they appear.
func TestStaleCopyStartsFirst(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	c.restoreStaleCopy()
	wait := c.startInBackground(t.Context(), "n3")
	c.awaitView("n3")
	require.False(t, c.etcdListens("n3"))
	c.start("n1")
	c.start("n2")
	require.NoError(t, wait())
	c.requireMovedAside()
}

// restoreStaleCopy stops n1 to n3, and replaces the directory of n3 with a copy from before its
// last start.
func (c *testCluster) restoreStaleCopy() {
	t := c.t
	c.awaitEtcdVoters()
	c.stop("n3")
	dir, saved := filepath.Join(c.dir, "n3"), c.disks.stores[2]
	require.NoError(t, os.CopyFS(dir+".copy", os.DirFS(dir)))
	c.disks.stores[2] = copyOf(t, saved)
	c.start("n3")
	c.eventually("n1 has cached the start of n3", func() bool { return c.nodes["n1"].meta.Cached().Members[2].Incarnation == 2 })
	for _, name := range []string{"n1", "n2", "n3"} {
		c.stop(name)
	}
	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, os.Rename(dir+".copy", dir))
	c.disks.stores[2] = saved
}

func (c *testCluster) hasThreeEtcdMembers() bool {
	return len(c.nodes["n2"].view().Topology.MetadataEndpoints) == 3
}

// requireMovedAside checks that n3 moved its store and its etcd directory aside, and rejoined etcd.
func (c *testCluster) requireMovedAside() {
	c.t.Helper()
	dir := filepath.Join(c.dir, "n3")
	require.True(c.t, c.nodes["n3"].server.Decision.MoveAside)
	require.DirExists(c.t, filepath.Join(dir, "meta.aside-1"))
	c.eventually("n3 is an etcd member again", func() bool { return meta.HasMember(filepath.Join(dir, "meta")) && c.hasThreeEtcdMembers() })
}

// TestEtcdDataMissing deletes the first node's etcd data. As the only node it must fail with a
// clear error. With other members alive it must rejoin etcd, even if its cached topology does not
// list them yet.
func TestEtcdDataMissing(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 1)
	n := c.nodes["n1"]
	id := n.ClusterID()
	data := filepath.Join(n.metaDir(), "etcd")
	c.stop("n1")
	require.NoError(t, os.Rename(data, data+".gone"))
	_, err := c.tryStart(c.config("n1"))
	require.ErrorContains(t, err, "has run before, but its data directory is missing")
	require.NoError(t, os.Rename(data+".gone", data))

	for _, name := range []string{"n1", "n2", "n3"} {
		c.start(name)
	}
	c.eventually("etcd has three members", c.hasThreeEtcdMembers)
	cached := *c.nodes["n2"].view().Topology
	cached.MetadataEndpoints = c.nodes["n1"].meta.Endpoints()
	c.stop("n1")
	require.NoError(t, errors.Join(os.RemoveAll(data), os.Remove(n.meta.cachePath())))
	cache, err := meta.OpenCache(nil, n.meta.cachePath())
	require.NoError(t, err)
	require.NoError(t, cache.Save(&cached))
	n = c.start("n1")
	require.Equal(t, id, n.ClusterID())
	c.eventually("n1 rejoins etcd", func() bool {
		_, err := os.Stat(data)
		return err == nil && len(n.view().Topology.MetadataEndpoints) == 3
	})
}

// TestIncarnationIsGossiped checks that a node corrects its entry in the metadata store, and that
// every peer learns its incarnation through gossip. Any peer can then report it if the node returns
// without its directory.
func TestIncarnationIsGossiped(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	n2, n3 := c.nodes["n2"], c.nodes["n3"].server.Self()
	n3.Incarnation += 7
	require.NoError(t, c.nodes["n1"].server.UpdateTopology(t.Context(), func(now *core.Topology) *core.Topology {
		next, _ := topology.RecordStart(now, core.Member{ID: n3.ID, Addr: "127.0.0.1:1", Incarnation: n3.Incarnation})
		return next
	}))
	c.eventually("the metadata has n3's correct address again", func() bool {
		m, ok := c.nodes["n1"].view().ByName("n3")
		return ok && m.Addr == n3.Addr
	})
	old := n2.server.Self().Incarnation
	require.NoError(t, c.nodes["n1"].store.DeleteRange([]byte{byte(core.SpaceMeta), 'r', 'u', 'n', '/'},
		[]byte{byte(core.SpaceMeta), 'r', 'u', 'n', '0'}, core.SyncNow))
	c.eventually("n1 has recorded n2's incarnation again", func() bool {
		incarnation, err := recovery.PeerIncarnation(c.nodes["n1"].store, n2.server.Self().ID)
		return err == nil && incarnation == old
	})
}
