package clienttest

import (
	"testing"
	"time"

	"github.com/kvtools/valkeyrie/store"
	"github.com/kvtools/valkeyrie/testsuite"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/valkeyriestore"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// startStore starts a cluster of one node, and returns the options for its ordered namespace.
func startStore(t *testing.T, promote string) client.Options {
	o := client.Options{Endpoints: []string{startNode(t)}, Timeout: time.Minute}
	_, err := valkeyriestore.Open(t.Context(), o)
	require.ErrorContains(t, err, "is not ordered")
	admin, err := client.Open(t.Context(), o)
	require.NoError(t, err)
	defer admin.Close()
	cluster, _, err := admin.Cluster(t.Context())
	require.NoError(t, err)
	o.Namespace = "config"
	_, err = cluster.CreateNamespace(t.Context(), &api.Namespace{Name: o.Namespace, Ordered: true, Promote: promote})
	require.NoError(t, err)
	return o
}

func openStore(t *testing.T, o client.Options) store.Store {
	kv, err := valkeyriestore.Open(t.Context(), o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, kv.Close()) })
	return kv
}

func TestSuite(t *testing.T) {
	kv := openStore(t, startStore(t, "always"))
	testsuite.RunTestCommon(t, kv)
	testsuite.RunTestAtomic(t, kv)
	testsuite.RunTestListLock(t, kv)
	testsuite.RunCleanup(t, kv)
}

// These tests of the suite depend on real time, so they need a machine that is not overloaded.
func TestSuiteWithTimeLimits(t *testing.T) {
	testenv.Acceptance(t)
	o := startStore(t, "always")
	kv := openStore(t, o)
	testsuite.RunTestWatch(t, kv)
	testsuite.RunTestLock(t, kv)
	testsuite.RunTestLockTTL(t, kv, openStore(t, o))
	testsuite.RunTestTTL(t, kv, openStore(t, o))
	testsuite.RunCleanup(t, kv)
}

func TestAtomicPutDetectsEventualWrite(t *testing.T) {
	o, ctx := startStore(t, "on-demand"), t.Context()
	kv := openStore(t, o)
	other, err := client.Open(ctx, o)
	require.NoError(t, err)
	defer other.Close()
	_, err = other.Put(ctx, []byte("k"), []byte("1"), client.PutOptions{})
	require.NoError(t, err)
	first, err := kv.Get(ctx, "k", nil)
	require.NoError(t, err)
	_, err = other.Put(ctx, []byte("k"), []byte("2"), client.PutOptions{})
	require.NoError(t, err)
	_, _, err = kv.AtomicPut(ctx, "k", []byte("3"), first, nil)
	require.ErrorIs(t, err, store.ErrKeyModified)

	second, err := kv.Get(ctx, "k", nil)
	require.NoError(t, err)
	_, _, err = kv.AtomicPut(ctx, "k", []byte("3"), second, nil)
	require.NoError(t, err)
}
