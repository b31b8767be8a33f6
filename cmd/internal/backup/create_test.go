package backup

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
)

// These keys have the same MD5 hash.
const (
	collidingA = "TEXTCOLLBYfGiJUETHQ4hAcKSMd5zYpgqf1YRDhkmxHkhPWptrkoyz28wnI9V0aHeAuaKnak"
	collidingB = "TEXTCOLLBYfGiJUETHQ4hEcKSMd5zYpgqf1YRDhkmxHkhPWptrkoyz28wnI9V0aHeAuaKnak"
)

// TestCreateCopiesOnlyChanges uses a partition that needs several requests, and deletes the key at
// which the first one ends.
func TestCreateCopiesOnlyChanges(t *testing.T) {
	t.Parallel()
	const keyBytes, perRequest = 1024, 1024
	ctx := t.Context()
	c := newTestCluster(t, 1)
	_, err := api.NewClusterClient(c.conn("n1")).CreateNamespace(ctx, &api.Namespace{Name: "o", Ordered: true})
	require.NoError(t, err)
	var keys []string
	for i := range perRequest + 100 {
		keys = append(keys, fmt.Sprintf("p/%0*d", keyBytes-len(namespacePrefix+"+o/p/"), i))
	}
	c.fill("o", keys...)
	store := memStore{}
	c.backUp(store.locked())
	c.fill("o", keys[0], keys[perRequest], "p/new")
	_, err = c.client("o").Delete(ctx, []byte(keys[perRequest-1]), client.DeleteOptions{})
	require.NoError(t, err)
	c.backUp(memStore{}.locked()) // another destination
	info := c.backUp(&hookedStore{memStore: store, before: func(name string) error {
		if strings.HasPrefix(name, chunkDir) && store[name] != nil {
			return errors.New("the backup has read an earlier chunk")
		}
		return nil
	}})
	require.EqualValues(t, len(keys), info.Keys)
	m, err := choose(ctx, store, nil, "")
	require.NoError(t, err)
	written := slices.DeleteFunc(m.chunks(), func(c chunk) bool { return c.isIndex || c.Backup != info.ID })
	require.Len(t, written, 1)
	records, err := written[0].read(ctx, store)
	require.NoError(t, err)
	require.Equal(t, 4, len(records))

	_, err = Create(ctx, hookedCluster{c.client(""), func(request any) error {
		if q, ok := request.(*api.ExportRequest); ok && len(q.After) > 0 { // as on a node of 0.2.0
			q.Known, q.Through = nil, nil
		}
		return nil
	}}, store.locked(), patient)
	require.NoError(t, err)
	_, err = c.restorePart(store, Selection{Namespace: "o", Into: "c"})
	require.NoError(t, err)
	require.True(t, reflect.DeepEqual(c.dump("o"), c.dump("c")), "the restored keys differ")
}

func TestCreateExportsFullyInDoubt(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c := newTestCluster(t, 1)
	c.fill("", "k")
	for name, spoil := range map[string]func(memStore, *manifest, *chunk){
		"missing chunk": func(s memStore, _ *manifest, c *chunk) { delete(s, c.name()) },
		"empty chunk":   func(s memStore, _ *manifest, c *chunk) { s[c.name()] = nil },
		"short chunk":   func(s memStore, _ *manifest, c *chunk) { s[c.name()] = s[c.name()][:c.StoredBytes-1] },
		"long chunk":    func(s memStore, _ *manifest, c *chunk) { s[c.name()] = append(s[c.name()], 0) },
		"missing index": func(s memStore, _ *manifest, c *chunk) { delete(s, c.index().name()) },
		"damaged index": func(s memStore, _ *manifest, c *chunk) { s[c.index().name()] = nil },
		"release 0.2.0": func(_ memStore, _ *manifest, c *chunk) { c.Index = object{} },
		"format 2":      func(_ memStore, m *manifest, _ *chunk) { m.Format = 2 },
		"damaged chunk": func(s memStore, _ *manifest, c *chunk) {
			s[c.name()] = make([]byte, c.StoredBytes)
			_, err := Prune(ctx, s.locked(), 1, noRetries)
			require.ErrorIs(t, err, ErrDamaged, "no backup is intact")
		},
	} {
		store := memStore{}
		c.backUp(store.locked())
		m, err := choose(ctx, store, nil, "")
		require.NoError(t, err)
		i := slices.IndexFunc(m.Shards[:], func(s shard) bool { return s.Keys > 0 })
		spoil(store, m, &m.Shards[i].Layers[0][0])
		require.NoError(t, m.save(ctx, store))
		info := c.backUp(store.locked())
		require.Equal(t, info.StoredBytes, info.NewBytes, name)
		_, err = Prune(ctx, store.locked(), 1, noRetries)
		require.NoError(t, err)
		requireOnly(t, store, info.ID)
	}
}

// TestCreateAfterRestoreOfOlderData replaces a namespace with restored ones, whose versions all
// have the same counter, and timestamps from before the previous backup.
func TestCreateAfterRestoreOfOlderData(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	sources := []Store{memStore{}.locked(), memStore{}.locked()}
	for i, source := range sources {
		c.put("n1", "k", fmt.Sprint(i), c.get("n1", "k"))
		c.fill("", fmt.Sprint(i))
		c.backUp(source)
	}
	store := memStore{}.locked()
	for _, source := range slices.Backward(sources) {
		_, err := c.restorePart(source, Selection{Into: "n"})
		require.NoError(t, err)
		c.backUp(store)
		_, err = c.restorePart(store, Selection{Namespace: "n", Into: "copy"})
		require.NoError(t, err)
		require.Equal(t, c.dump("n"), c.dump("copy"))
		c.dropNamespace("n")
		c.dropNamespace("copy")
	}
}

// TestCollidingKeys backs up keys with the same token. Two of them fill a page each.
func TestCollidingKeys(t *testing.T) {
	t.Parallel()
	store, c := Dir(t.TempDir()), newTestCluster(t, 1)
	for _, key := range []string{collidingA, collidingB} {
		c.put("n1", key, strings.Repeat(key, 1<<20/len(key)), nil)
	}
	c.fill("", collidingA+"x", collidingB+"x")
	require.EqualValues(t, 4, c.backUp(store).Keys)
	_, err := c.client("").Delete(t.Context(), []byte(collidingA+"x"), client.DeleteOptions{})
	require.NoError(t, err)
	c.fill("", collidingB)
	require.Less(t, c.backUp(store).NewBytes, int64(1000))
	_, err = c.restorePart(store, Selection{Into: "copy"})
	require.NoError(t, err)
	require.Equal(t, []string{collidingA, collidingB, collidingB + "x"}, c.keys("copy"))
	require.True(t, reflect.DeepEqual(c.dump(""), c.dump("copy")), "the restored keys differ")
}

// TestKeyOrders compares keys whose tokens differ only in the lower 64 bits.
func TestKeyOrders(t *testing.T) {
	short := entry{&api.BackupRecord{Key: []byte("z")}, [16]byte{8: 2}, 1}
	long := entry{&api.BackupRecord{Key: []byte("aa")}, [16]byte{8: 1}, 2}
	require.True(t, (&manifest{Format: 3}).order().before(short, long))
	require.True(t, (&manifest{Format: 2}).order().before(long, short))
}

// TestNamespaceCreatedDuringBackup checks that a backup does not present a part of a namespace as
// the whole.
func TestNamespaceCreatedDuringBackup(t *testing.T) {
	t.Parallel()
	store, old, c := Dir(t.TempDir()), newTestCluster(t, 1), newTestCluster(t, 1)
	old.createNamespace("early", "")
	var exports atomic.Int64
	var warnings []string
	o := patient
	o.Warn = func(text string) { warnings = append(warnings, text) }
	_, err := Create(t.Context(), hookedCluster{old.client(""), func(request any) error {
		if _, ok := request.(*api.ExportRequest); ok && exports.Add(1) == shardCount/2 {
			old.createNamespace("late", "")
		}
		return nil
	}}, store, o)
	require.NoError(t, err)
	require.Equal(t, []string{"the backup omits namespace late, which was created after the backup began"}, warnings)
	require.NoError(t, c.restore(store, ""))
	require.Equal(t, map[string]string{"early": "none"}, c.resolvers())
}
