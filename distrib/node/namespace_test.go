package node

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
)

// TestNamespaces checks that a new namespace is immediately known to all nodes, works through the
// Go client, and survives a restart without the metadata store.
func TestNamespaces(t *testing.T) {
	t.Parallel()
	ctx, key := t.Context(), []byte("k")
	etcd, err := meta.StartEmbedded(ctx, meta.EmbeddedOptions{Dir: t.TempDir(), Name: "etcd"})
	require.NoError(t, err)
	t.Cleanup(func() { _ = etcd.Close() })
	c := &testCluster{etcd: etcd.Endpoints()}
	c.init(t, 3)
	c.awaitRegisters()
	n1 := clusterServer{Node: c.nodes["n1"]}
	create := func(name, promote string) codes.Code {
		_, err := n1.CreateNamespace(ctx, &api.Namespace{Name: name, Promote: promote})
		return status.Code(err)
	}
	require.Equal(t, codes.OK, create("locks", "always"))
	for _, n := range c.nodes {
		require.Len(t, n.view().Topology.Namespaces, 1)
	}
	require.Equal(t, codes.OK, create("locks", "always"))
	require.Equal(t, codes.FailedPrecondition, create("locks", "on-demand"))
	require.Equal(t, codes.InvalidArgument, create("plain", "never"))
	require.Equal(t, codes.InvalidArgument, create("a/b", ""))

	kv, err := client.Open(ctx, client.Options{Endpoints: []string{c.nodes["n3"].Addr()}, Namespace: "locks"})
	require.NoError(t, err)
	defer kv.Close()
	for i := range 20 {
		key := fmt.Append(nil, i)
		where, err := n1.Where(ctx, &api.WhereRequest{Namespace: "locks", Key: key})
		require.NoError(t, err)
		owners, _ := kv.Where(key)
		require.Equal(t, where.Owners[0].Name, owners[0])
	}
	_, err = kv.Update(ctx, key, func(siblings []distrib.Sibling) ([]byte, error) {
		if len(siblings) > 0 {
			return append(siblings[0].Value.Data, 'b'), nil
		}
		// A concurrent write, which must not be lost.
		_, err := kv.Put(ctx, key, []byte("a"), client.PutOptions{})
		return []byte("b"), err
	}, client.UpdateOptions{})
	require.NoError(t, err)

	for name := range c.nodes {
		c.stop(name)
	}
	require.NoError(t, etcd.Close())
	c.startAll()
	for name := range c.nodes {
		c.eventually(name+" serves the namespace", func() bool {
			got, _ := c.kv(name).Get(ctx, &api.GetRequest{Namespace: "locks", Key: key})
			return len(got.GetSiblings()) == 1 && string(got.Siblings[0].Value) == "ab"
		})
	}
	require.Empty(t, c.values("n2", "k"))
}

// TestCreateNamespaceAfterUnconfirmedDrop checks that a dropped name cannot be reused while any
// node may still serve the old namespace.
func TestCreateNamespaceAfterUnconfirmedDrop(t *testing.T) {
	t.Parallel()
	ctx, ns := t.Context(), &api.Namespace{Name: "ns"}
	etcd, err := meta.StartEmbedded(ctx, meta.EmbeddedOptions{Dir: t.TempDir(), Name: "etcd"})
	require.NoError(t, err)
	t.Cleanup(func() { _ = etcd.Close() })
	c := &testCluster{etcd: etcd.Endpoints()}
	c.init(t, 3)
	c.awaitRegisters()
	n1 := clusterServer{Node: c.nodes["n1"]}
	c.createNamespace(ns)
	c.stop("n2")
	c.stop("n3")
	dropped, err := n1.DropNamespace(ctx, &api.DropNamespaceRequest{Name: ns.Name})
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"n2", "n3"}, dropped.Unconfirmed)
	_, err = n1.CreateNamespace(ctx, ns)
	require.ErrorContains(t, err, "n2")
	require.ErrorContains(t, err, "n3")
	c.createNamespace(&api.Namespace{Name: "unused"})

	c.start("n2")
	refusedBecauseOfN3 := func() bool {
		_, err := n1.CreateNamespace(ctx, ns)
		require.Error(t, err)
		return strings.Contains(err.Error(), ": n3 did not confirm")
	}
	c.eventually("the refusal names only n3", refusedBecauseOfN3)

	c.start("n3")
	c.eventually("the confirmation is recorded", func() bool { return n1.view().Topology.ConfirmedDrops == 1 })

	// A node that cannot write its cache file would restart with the dropped namespace.
	blocker := c.nodes["n3"].meta.cachePath() + ".new"
	c.eventually("the cache file is blocked", func() bool { return os.Mkdir(blocker, 0o700) == nil })
	ns.Name = "unused"
	_, err = n1.DropNamespace(ctx, &api.DropNamespaceRequest{Name: ns.Name})
	require.NoError(t, err)
	c.eventually("n3 confirms only a durable drop", refusedBecauseOfN3)
	_, err = n1.server.Backup.BeginRestore(ctx, &api.BeginRestoreRequest{BackupId: "b", IntoNamespace: true, Namespaces: []*api.Namespace{ns}})
	require.ErrorContains(t, err, "n3")

	c.stop("n3")
	c.createNamespace(&api.Namespace{Name: "ns"}) // n3 has confirmed this drop
}

// createNamespace creates a namespace through n1. It retries, because etcd or a peer may time out
// on a busy machine.
func (c *testCluster) createNamespace(ns *api.Namespace) {
	c.t.Helper()
	admin := c.cluster("n1")
	c.eventually("n1 creates the namespace "+ns.Name, func() bool {
		_, err := admin.CreateNamespace(c.t.Context(), ns)
		return err == nil
	})
}
