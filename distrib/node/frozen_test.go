package node

import (
	"errors"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/collection"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
)

// frozenCluster describes the directories of three nodes. n1 was stopped and n2 has crashed. They
// hold a hint for n3, which was stopped earlier.
type frozenCluster struct {
	ClusterID   string
	Contents    []string
	Context     []byte // covers the sibling "a", but not "b"
	LockVersion uint64
}

// TestFrozenCluster starts the nodes of every release at new addresses.
func TestFrozenCluster(t *testing.T) {
	t.Parallel()
	testenv.FrozenDir(t, "cluster", writeFrozenCluster, func(t *testing.T, dir string, want frozenCluster) {
		ctx, c := t.Context(), newClusterIn(t, dir, 0)
		addrs, err := freeport.Find(c.host, 3)
		require.NoError(t, err)
		c.addrs = map[string]string{"n1": addrs[0], "n2": addrs[1], "n3": addrs[2]}
		// n3 is like a node that release 0.3.0 has upgraded, and that has yet to build its index.
		db, err := engine.Open(filepath.Join(dir, "n3", "data"), nil)
		require.NoError(t, err)
		require.NoError(t, errors.Join(db.DropFamily(versionsFamily), db.Close()))
		c.startAll()
		c.awaitGossip()
		require.Equal(t, want.ClusterID, c.nodes["n1"].ClusterID())
		c.eventually("n3 has received the hint", func() bool { return c.deliveredHints() > 0 && c.holds("n3", "hinted", "v") })
		require.Equal(t, want.Contents, c.describe())

		kv := c.namespaceClient("")
		_, err = kv.Put(ctx, []byte("siblings"), []byte("c"), client.PutOptions{Context: want.Context})
		require.NoError(t, err)
		require.ElementsMatch(t, []string{"b", "c"}, c.values("n3", "siblings"))
		swap, err := c.namespaceClient("locks").CompareAndSwap(ctx, []byte("lock"), client.Expected{Value: []byte("holder")}, nil, client.SwapOptions{})
		require.NoError(t, err)
		require.True(t, swap.Swapped)
		require.Greater(t, swap.Version, want.LockVersion)

		sum, err := kv.SplitCounter([]byte("counter")).Value(ctx)
		require.NoError(t, err)
		require.EqualValues(t, -42, sum)
		c.eventually("etcd accepts an update", func() bool {
			_, err := clusterServer{Node: c.nodes["n1"]}.CreateNamespace(ctx, &api.Namespace{Name: "new"})
			return err == nil
		})
		c.finalizeAndConvert()
	})
}

// finalizeAndConvert ends an upgrade, and checks that the index of versions lists the same keys.
func (c *testCluster) finalizeAndConvert() {
	kv := c.namespaceClient("")
	listKeys := func() (keys []string) {
		for item, err := range kv.All(c.t.Context(), client.ScanOptions{KeysOnly: true}) {
			require.NoError(c.t, err)
			keys = append(keys, string(item.Key))
		}
		return keys
	}
	valuesLoaded := func() (total int64) {
		for _, n := range c.nodes {
			total += n.server.Data.ValuesLoaded()
		}
		return total
	}
	keys := listKeys()
	c.eventually("the upgrade is final", func() bool {
		_, err := clusterServer{Node: c.nodes["n1"]}.FinalizeUpgrade(c.t.Context(), nil)
		return err == nil
	})
	require.Equal(c.t, version.Supported().Max, c.nodes["n1"].view().Topology.ClusterVersion())
	c.eventually("a listing of keys loads no value", func() bool {
		before := valuesLoaded()
		require.Equal(c.t, keys, listKeys())
		return valuesLoaded() == before
	})
}

// newClusterIn returns a cluster without nodes that uses the real storage engine in dir.
func newClusterIn(t *testing.T, dir string, clockOffset time.Duration) *testCluster {
	c := newTestCluster(t, 0)
	c.dir = dir
	c.adjust = func(o *Config) {
		o.Memory, o.clockOffset = 64<<20, clockOffset
		o.RESP = "127.0.0.1:0"
		o.RESPAllowFlush = true
		o.hooks.openStore, o.hooks.replicaTimeout = nil, time.Minute
	}
	return c
}

func writeFrozenCluster(t *testing.T, dir string) frozenCluster {
	// The nodes run in the past, so that the fixture is years old from its first test on.
	c := newClusterIn(t, dir, time.Until(time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)))
	c.host = "127.1.0.1" // freshHost never returns it
	for _, name := range []string{"n1", "n2", "n3"} {
		c.start(name)
	}
	c.awaitRegisters()
	c.eventually("all nodes are etcd members", func() bool { return len(c.nodes["n1"].view().Topology.MetadataEndpoints) == 3 })
	c.awaitGossip()
	for _, n := range c.nodes {
		c.eventually("the index of versions is complete", func() bool { return len(n.server.Data.Versions.Unindexed()) == 0 })
	}
	want := c.writeFrozenKeys()
	require.NoError(t, c.nodes["n1"].store.(*engineStore).current.Load().Flush()) // the others have only a WAL
	c.stop("n3")
	c.put("n1", "hinted", "v", nil)
	want.Contents = c.describe()
	_, err := c.namespaceClient("").Put(t.Context(), []byte("expired"), []byte("v"), client.PutOptions{TTL: time.Hour})
	require.NoError(t, err)
	c.eventually("a hint is stored", func() bool {
		return len(c.nodes["n1"].server.Hints.Backlogs())+len(c.nodes["n2"].server.Hints.Backlogs()) > 0
	})
	c.nodes["n2"].server.Service.Close() // crash would leave the workers of its sessions running
	c.crash("n2")
	c.stop("n1")
	return want
}

func (c *testCluster) writeFrozenKeys() frozenCluster {
	ctx, kv := c.t.Context(), c.namespaceClient("")
	must := func(_ any, err error) {
		c.t.Helper()
		require.NoError(c.t, err)
	}
	for _, n := range []*api.Namespace{{Name: "last", Resolver: "last-write-wins"}, {Name: "locks", Promote: "always"}, {Name: "ordered", Ordered: true}} {
		must(c.cluster("n1").CreateNamespace(ctx, n))
		for _, key := range []string{"p/a", "p/b"} {
			must(c.namespaceClient(n.Name).Put(ctx, []byte(key), []byte(n.Name), client.PutOptions{}))
		}
	}
	want := frozenCluster{ClusterID: kv.ClusterID()}
	absent := c.get("n1", "siblings")
	c.put("n1", "siblings", "a", absent)
	want.Context = c.get("n1", "siblings").Context
	c.put("n2", "siblings", "b", absent)
	c.put("n3", "large", strings.Repeat("large", 50_000), nil)
	c.put("n1", "deleted", "v", nil)
	must(kv.Delete(ctx, []byte("deleted"), client.DeleteOptions{}))
	hash, err := collection.Encode(distrib.TypeHash, []collection.Member{{Name: []byte("field"), Value: []byte("v")}})
	require.NoError(c.t, err)
	must(kv.Put(ctx, []byte("hash"), hash, client.PutOptions{Type: distrib.TypeHash}))
	must(kv.Put(ctx, []byte("ttl"), []byte("v"), client.PutOptions{Expires: time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)}))
	for range 5 { // a register that had lost its state would restart at a lower version
		put, err := c.namespaceClient("locks").Put(ctx, []byte("lock"), []byte("holder"), client.PutOptions{})
		require.NoError(c.t, err)
		want.LockVersion = put.Version
	}
	counter := kv.SplitCounter([]byte("counter"))
	must(counter.Create(ctx, 2))
	require.NoError(c.t, counter.Add(ctx, -42))
	return want
}

func (c *testCluster) namespaceClient(namespace string) *client.Client {
	kv, err := client.Open(c.t.Context(), client.Options{Endpoints: []string{c.addrs["n1"]}, Namespace: namespace, Timeout: time.Minute})
	require.NoError(c.t, err)
	c.t.Cleanup(kv.Close)
	return kv
}

func (c *testCluster) deliveredHints() (total uint64) {
	for _, n := range c.nodes {
		for _, counts := range n.server.Hints.Counts() {
			total += uint64(counts.Delivered)
		}
	}
	return total
}

// describe returns a line for each namespace and each sibling. The order of a key's owners depends
// on its place in the ring.
func (c *testCluster) describe() (lines []string) {
	names := []string{""}
	for _, n := range c.nodes["n1"].view().Topology.Namespaces {
		names = append(names, n.Name)
		lines = append(lines, fmt.Sprintf("%s: resolver=%s promote=%s ordered=%t", n.Name, n.Resolver, n.Promote, n.Ordered))
	}
	for _, name := range names {
		kv := c.namespaceClient(name)
		for item, err := range kv.All(c.t.Context(), client.ScanOptions{}) {
			require.NoError(c.t, err)
			owners, _ := kv.Where(item.Key)
			for _, s := range item.Siblings {
				v := s.Value
				lines = append(lines, fmt.Sprintf("%s:%q owners=%s bytes=%d crc=%08x time=%d expires=%d dot=%d op=%x",
					name, item.Key, owners, len(v.Data), crc32.ChecksumIEEE(v.Data), v.Time, v.Expires, s.Dot, s.Op[:]))
				if v.Type != distrib.TypeString {
					lines[len(lines)-1] += " type=" + v.Type.String()
				}
			}
		}
	}
	return lines
}
