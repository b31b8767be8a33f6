package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// patient allows for a busy machine.
var patient = Options{Timeout: 20 * time.Second}

// failingStore fails all accesses to chunks after the given number.
type failingStore struct {
	Store
	left atomic.Int64
}

var errStoreFailed = errors.New("the store has failed")

func failAfter(s Store, chunks int) *failingStore {
	f := &failingStore{Store: s}
	f.left.Store(int64(chunks))
	return f
}

func (f *failingStore) fails(name string) bool {
	return strings.HasPrefix(name, "chunks/") && f.left.Add(-1) < 0
}

func (f *failingStore) Put(ctx context.Context, name string, data []byte) error {
	if f.fails(name) {
		return errStoreFailed
	}
	return f.Store.Put(ctx, name, data)
}

func (f *failingStore) Get(ctx context.Context, name string) ([]byte, error) {
	if f.fails(name) {
		return nil, errStoreFailed
	}
	return f.Store.Get(ctx, name)
}

func chunkFiles(t *testing.T, store Dir) []string {
	files, err := filepath.Glob(filepath.Join(string(store), "chunks", "*"))
	require.NoError(t, err)
	return files
}

// dump returns the visible siblings of all keys in a namespace, without their dots.
func (c *testCluster) dump(namespace string) map[string][]distrib.Sibling {
	all := map[string][]distrib.Sibling{}
	require.NoError(c.t, c.client(namespace).Scan(c.t.Context(), client.ScanOptions{}, func(item *client.Item) error {
		for _, s := range item.Siblings {
			all[string(item.Key)] = append(all[string(item.Key)], distrib.Sibling{Op: s.Op, Value: s.Value})
		}
		return nil
	}))
	return all
}

func (c *testCluster) putKeys(n int, value string) {
	writes := make([]client.Write, n)
	for i := range writes {
		writes[i] = client.Write{Key: fmt.Appendf(nil, "k%d", i), Value: []byte(value)}
	}
	for _, r := range c.client("").BatchPut(c.t.Context(), writes) {
		require.NoError(c.t, r.Err)
	}
}

func (c *testCluster) backUp(store Store) Info {
	c.t.Helper()
	info, err := Create(c.t.Context(), c.client(""), store, patient)
	require.NoError(c.t, err)
	return info
}

func (c *testCluster) restore(store Store, id string) error {
	_, err := Restore(c.t.Context(), c.client(""), store, id, patient)
	return err
}

// TestRestore restores every kind of key into a larger cluster, with an interruption.
func TestRestore(t *testing.T) {
	t.Parallel()
	ctx, store, old := t.Context(), Dir(t.TempDir()), newTestCluster(t, 1)
	_, err := api.NewClusterClient(old.conn("n1")).CreateNamespace(ctx, &api.Namespace{Name: "last", Resolver: "last-write-wins"})
	require.NoError(t, err)
	kv, lock := old.client(""), []byte("lock")
	must := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	// The first write of a node has the same counter in every cluster.
	old.put("n1", "first", "old", nil)
	first := old.get("n1", "first")
	absent := old.get("n1", "siblings")
	old.put("n1", "siblings", "a", absent)
	sawA := old.get("n1", "siblings")
	old.put("n1", "siblings", "b", absent)
	must(kv.Delete(ctx, []byte("siblings"), client.DeleteOptions{Context: absent.Context}))
	old.putKeys(200, "v")
	must(kv.Delete(ctx, []byte("k0"), client.DeleteOptions{}))
	must(kv.Put(ctx, []byte("ttl"), nil, client.PutOptions{TTL: time.Hour}))
	must(old.client("last").Put(ctx, []byte("k1"), []byte("inside"), client.PutOptions{}))
	held, err := kv.PutIfAbsent(ctx, lock, []byte("holder"), client.SwapOptions{})
	require.NoError(t, err)
	info, want := old.backUp(store), old.dump("")
	require.EqualValues(t, len(want)+1, info.Keys)
	require.Len(t, want["siblings"], 3)
	require.NotContains(t, old.problems("n1"), "backup_old")
	require.ErrorContains(t, old.restore(store, ""), "the cluster is not empty")
	var token uint64
	for range 5 { // versions that the backup does not know
		put, err := kv.Put(ctx, []byte("later"), nil, client.PutOptions{Level: client.Level{Consistency: client.Linearizable}})
		require.NoError(t, err)
		token = put.Version
	}
	later := old.backUp(store)

	c := newTestCluster(t, 2)
	require.ErrorIs(t, c.restore(failAfter(store, 3), info.ID), errStoreFailed)
	require.Empty(t, c.dump(""), "the verification comes first")
	require.ErrorIs(t, c.restore(failAfter(store, len(chunkFiles(t, store))+16), info.ID), errStoreFailed)
	for name := range c.nodes {
		_, err := api.NewKVClient(c.conn(name)).Get(ctx, &api.GetRequest{Key: lock})
		require.ErrorContains(t, err, "is not finished")
		_, err = api.NewKVClient(c.conn(name)).Put(ctx, &api.PutRequest{Key: lock})
		require.ErrorContains(t, err, "is not finished")
	}
	_, err = Create(ctx, c.client(""), Dir(t.TempDir()), patient)
	require.ErrorContains(t, err, "is not finished")
	require.ErrorContains(t, c.restore(store, later.ID), "run it again with --id "+info.ID)
	result, err := Restore(ctx, c.client(""), failAfter(store, 24), info.ID, patient)
	require.NoError(t, err, "a resumed restore skips the imported shards")
	require.Equal(t, info.Keys, result.RestoredKeys)
	require.ErrorContains(t, c.restore(store, info.ID), "has already been restored")
	require.Equal(t, want, c.dump(""))
	require.Equal(t, old.dump("last"), c.dump("last"))
	require.Equal(t, "last-write-wins", c.status("n2").Ring.Namespaces[0].Resolver)

	// An old context covers no restored or later version.
	c.put("n1", "first", "new", nil)
	c.put("n1", "first", "stale", first)
	require.ElementsMatch(t, []string{"new", "stale"}, c.values("n2", "first"))
	c.put("n1", "siblings", "c", sawA)
	require.ElementsMatch(t, []string{"a", "b", "", "c"}, c.values("n2", "siblings"))

	kv = c.client("")
	for _, key := range []string{"lock", "later"} {
		item, err := kv.Get(ctx, []byte(key), client.GetOptions{Level: client.Level{Consistency: client.Linearizable}})
		require.NoError(t, err)
		require.Greater(t, item.Version, token, key)
	}
	released, err := kv.DeleteIf(ctx, lock, client.Expected{WrittenBy: held.OpID}, client.SwapOptions{})
	require.NoError(t, err)
	require.True(t, released.Swapped)
}

// TestRestoreOlderBackup restores a backup that commit ea3b47fd made. At that time every write had
// an operation ID, records marked linearizable keys, and a namespace could have the policy never.
func TestRestoreOlderBackup(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), newTestCluster(t, 1)
	require.NoError(t, c.restore(Dir("testdata/ea3b47fd"), ""))

	policies := map[string]string{}
	for _, n := range c.status("n1").Ring.Namespaces {
		policies[n.Name] = n.Promote
	}
	require.Equal(t, map[string]string{"cache": "on-demand", "locks": "always"}, policies)
	require.Equal(t, []string{"v"}, c.values("n1", "plain"))
	require.ElementsMatch(t, []string{"a", "b"}, c.values("n1", "siblings"))
	require.Empty(t, c.values("n1", "deleted"))
	require.Equal(t, time.Date(2999, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli(), c.get("n1", "expires").Siblings[0].ExpiresMs)

	const oldVersion = 1 // of both locks
	for _, key := range []struct{ namespace, name, value string }{{"", "lock", "holder"}, {"locks", "lock", "owner"}, {"cache", "page", "html"}} {
		kv := c.client(key.namespace)
		lost, err := kv.PutIfAbsent(ctx, []byte(key.name), nil, client.SwapOptions{})
		require.NoError(t, err)
		require.False(t, lost.Swapped, key)
		require.Greater(t, lost.Version, uint64(oldVersion), key)
		won, err := kv.CompareAndSwap(ctx, []byte(key.name), client.Expected{Value: []byte(key.value)}, nil, client.SwapOptions{})
		require.NoError(t, err)
		require.True(t, won.Swapped, key)
	}
}

// TestIncrementalBackup checks what a backup writes after changes, an interruption and damage.
func TestIncrementalBackup(t *testing.T) {
	t.Parallel()
	testenv.Slow(t)
	ctx, store, old := t.Context(), Dir(t.TempDir()), newTestCluster(t, 1)
	old.putKeys(2000, "v")
	_, err := Create(ctx, old.client(""), failAfter(store, 24), patient)
	require.ErrorIs(t, err, errStoreFailed)
	_, err = Verify(ctx, store, "", patient)
	require.ErrorIs(t, err, ErrNoBackup)
	require.Contains(t, old.problems("n1"), "backup_old")
	resumed := old.backUp(store)
	require.Less(t, resumed.NewBytes, resumed.StoredBytes/2)
	list, err := List(ctx, store, nil)
	require.NoError(t, err)
	require.Equal(t, []Info{resumed}, list)
	require.Zero(t, old.backUp(store).NewBytes)

	damaged := chunkFiles(t, store)[0]
	old.putKeys(20, "changed")
	_, err = old.client("").Delete(ctx, []byte("k100"), client.DeleteOptions{})
	require.NoError(t, err)
	changed := old.backUp(store)
	require.Less(t, changed.NewBytes, resumed.StoredBytes/10)

	c := newTestCluster(t, 1)
	require.NoError(t, os.Truncate(damaged, 10))
	require.ErrorIs(t, c.restore(store, ""), ErrDamaged)
	_, err = Verify(ctx, store, "", patient)
	require.ErrorIs(t, err, ErrDamaged)
	old.backUp(store)
	require.NoError(t, c.restore(store, ""), "a new backup does not build on a damaged chunk")
	require.Equal(t, old.dump(""), c.dump(""))
}

// change starts a topology change.
func (c *testCluster) change(changes ...*api.Change) {
	cluster := api.NewClusterClient(c.conn("n2"))
	require.EventuallyWithT(c.t, func(collect *assert.CollectT) { // changes of etcd's members invalidate a plan
		plan, err := cluster.Plan(c.t.Context(), &api.PlanRequest{Changes: changes})
		require.NoError(collect, err)
		_, err = cluster.Commit(c.t.Context(), &api.CommitRequest{Id: plan.Id})
		require.NoError(collect, err)
	}, waitTimeout, pollInterval)
}

// TestBackupDuringChange adds two nodes and removes one in the middle of a backup.
func TestBackupDuringChange(t *testing.T) {
	testenv.Acceptance(t)
	store, old := Dir(t.TempDir()), newTestCluster(t, 3)
	old.putKeys(2000, "v")
	old.start("n4")
	old.start("n5")
	halfway, changed, created := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	o, kv, pause := patient, old.client(""), sync.OnceFunc(func() {
		close(halfway)
		<-changed
	})
	o.Progress = func(p Progress) {
		if p.Fraction > 0.3 {
			pause()
		}
	}
	go func() {
		_, err := Create(t.Context(), kv, store, o)
		created <- err
	}()
	select {
	case <-halfway:
	case err := <-created:
		require.FailNow(t, "the backup ended early", "%v", err)
	}
	old.change(&api.Change{Kind: "join", Node: "n4"}, &api.Change{Kind: "join", Node: "n5"}, &api.Change{Kind: "leave", Node: "n1"})
	old.waitFor(func() bool { return len(old.status("n2").Ring.Members) == 4 })
	old.stop("n1")
	close(changed)
	require.NoError(t, <-created)

	c := newTestCluster(t, 1)
	require.NoError(t, c.restore(store, ""))
	require.Equal(t, old.dump(""), c.dump(""))
}

// TestNodesDown backs up a cluster with one of three nodes down, and then with two.
func TestNodesDown(t *testing.T) {
	t.Parallel()
	testenv.Slow(t)
	store, c := Dir(t.TempDir()), newTestCluster(t, 3)
	c.putKeys(100, "v")
	c.stop("n3")
	info := c.backUp(store)
	require.EqualValues(t, 100, info.Keys)
	require.Equal(t, []string{"n3"}, info.Unavailable)
	require.False(t, info.MayLackHintedWrites)
	require.Zero(t, c.backUp(store).NewBytes)
	kv := c.client("")
	c.stop("n2")
	// The timeout is short because Create retries for a multiple of it. n1 may miss it.
	var err error
	c.waitFor(func() bool {
		_, err = Create(t.Context(), kv, store, Options{Timeout: time.Second})
		return err == nil || strings.Contains(err.Error(), "replicas answered")
	})
	require.ErrorContains(t, err, "1 of 3 replicas answered, want 2")
}

// TestLargeKey restores a key whose siblings exceed the size of a request.
func TestLargeKey(t *testing.T) {
	testenv.Acceptance(t)
	store, old, c := Dir(t.TempDir()), newTestCluster(t, 1), newTestCluster(t, 1)
	absent := old.get("n1", "large")
	for i := range 4 {
		old.put("n1", "large", strings.Repeat(fmt.Sprint(i), distrib.MaxValueBytes), absent)
	}
	old.backUp(store)
	require.NoError(t, c.restore(store, ""))
	got := c.dump("")
	require.Equal(t, 4, len(got["large"]))
	require.True(t, reflect.DeepEqual(old.dump(""), got), "the restored key differs")
}
