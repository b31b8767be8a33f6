package backup

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
)

func (c *testCluster) restorePart(store Store, s Selection) (keys int64, err error) {
	o := patient
	o.Selection = s
	result, err := Restore(c.t.Context(), c.client(""), store, "", o)
	return result.RestoredKeys, err
}

var errInterrupted = errors.New("interrupted")

// interruptRestore starts a restore that fails after 16 imports. It calls during before each one.
func (c *testCluster) interruptRestore(store Store, s Selection, during func()) {
	o := patient
	o.Selection = s
	var imports atomic.Int64
	_, err := Restore(c.t.Context(), hookedCluster{c.client(""), func(request any) error {
		if _, ok := request.(*api.ImportRequest); !ok {
			return nil
		}
		during()
		if imports.Add(1) > 16 {
			return errInterrupted
		}
		return nil
	}}, store, "", o)
	require.ErrorIs(c.t, err, errInterrupted)
}

func TestSelectionString(t *testing.T) {
	require.Empty(t, Selection{}.String())
	require.Equal(t, "--namespace a --prefix eu/ --into b", Selection{"a", []byte("eu/"), "b"}.String())
	require.Equal(t, `--prefix 'it'\''s $x'`, Selection{Prefix: []byte("it's $x")}.String())
	require.Equal(t, "--hex --prefix 61ff0a", Selection{Prefix: []byte("a\xff\n")}.String())
}

func TestSelectiveRestore(t *testing.T) {
	t.Parallel()
	ctx, store, old, c := t.Context(), Dir(t.TempDir()), newTestCluster(t, 1), newTestCluster(t, 1)
	old.createNamespace("orders", "last-write-wins")
	old.createNamespace("other", "")
	old.fill("", "a0", strings.Repeat("x", distrib.MaxKeyBytes))
	old.fill("orders", "a1", "a2", "b1")
	old.fill("other", "a3")
	require.NoError(t, old.client("other").SplitCounter([]byte("hits")).Add(ctx, 7))
	old.backUp(store)

	for want, s := range map[string]Selection{
		"its namespaces: orders other":                  {Namespace: "missing"},
		`no key with the prefix "b" outside any`:        {Prefix: []byte("b")},
		`no key with the prefix "c" in namespace`:       {Namespace: "orders", Prefix: []byte("c")},
		"1024 bytes, but the limit in namespace new is": {Into: "new"},
	} {
		_, err := c.restorePart(store, s)
		require.ErrorIs(t, err, ErrSelection)
		require.ErrorContains(t, err, want)
	}
	keys, err := c.restorePart(store, Selection{Namespace: "orders", Prefix: []byte("a")})
	require.NoError(t, err)
	require.EqualValues(t, 2, keys)
	require.Equal(t, map[string]string{"orders": "last-write-wins"}, c.resolvers())
	require.Equal(t, []string{"a1", "a2"}, c.keys("orders"))
	require.Empty(t, c.keys(""))

	_, err = c.restorePart(store, Selection{Prefix: []byte("a"), Into: "plain"})
	require.NoError(t, err)
	require.Equal(t, []string{"a0"}, c.keys("plain"))
	_, err = c.restorePart(store, Selection{Namespace: "orders", Into: "plain"})
	require.ErrorContains(t, err, "namespace plain exists")
	_, err = c.restorePart(store, Selection{Namespace: "orders", Into: "copy"})
	require.NoError(t, err)
	require.Equal(t, "last-write-wins", c.resolvers()["copy"])

	var warnings []string
	o := patient
	o.Warn = func(message string) { warnings = append(warnings, message) }
	for _, o.Selection = range []Selection{{"other", []byte("hits"), "whole"}, {"other", []byte("hits#"), "cut"}} {
		_, err = Restore(ctx, c.client(""), store, "", o)
		require.NoError(t, err)
	}
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0], `split counter "hits"`)
	sum, err := c.client("whole").SplitCounter([]byte("hits")).Value(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 7, sum)
}

// TestRestoreIntoRunningCluster cancels one restore into a namespace, and resumes another.
func TestRestoreIntoRunningCluster(t *testing.T) {
	t.Parallel()
	ctx, store, c := t.Context(), Dir(t.TempDir()), newTestCluster(t, 2)
	c.putKeys(200, "v")
	c.fill("", "other")
	info, want, kv := c.backUp(store), c.dump(""), c.client("")
	delete(want, "other")
	serve := func() {
		_, err := kv.Put(ctx, []byte("live"), nil, client.PutOptions{})
		assert.NoError(t, err)
		_, err = kv.Get(ctx, []byte("k1"), client.GetOptions{})
		assert.NoError(t, err)
	}
	all := Selection{Prefix: []byte("k"), Into: "new"}
	c.interruptRestore(store, all, serve)
	require.Empty(t, c.resolvers())
	_, err := api.NewKVClient(c.conn("n2")).Get(ctx, &api.GetRequest{Namespace: "new", Key: []byte("k1")})
	require.ErrorContains(t, err, "does not exist")
	one := Selection{Prefix: []byte("other"), Into: "new"}
	_, err = c.restorePart(store, one)
	require.ErrorContains(t, err, "run it again with --id "+info.ID+" --prefix k --into new")

	c.dropNamespace("new")
	_, err = c.restorePart(store, one)
	require.NoError(t, err)
	require.Equal(t, []string{"other"}, c.keys("new"), "the cancelled restore leaves no keys")

	all.Into = "resumed"
	c.interruptRestore(store, all, func() {})
	o, imported := patient, int64(0)
	o.Selection, o.Progress = all, func(p Progress) { imported = p.Keys }
	result, err := Restore(ctx, kv, store, "", o)
	require.NoError(t, err)
	require.EqualValues(t, 200, result.RestoredKeys)
	require.Less(t, imported, result.RestoredKeys)
	require.Equal(t, want, c.dump("resumed"))
	serve()
}

// TestUnlistedKeys restores a backup that was made after a namespace was dropped and created again,
// and during a restore into another one.
func TestUnlistedKeys(t *testing.T) {
	t.Parallel()
	store, old, c := Dir(t.TempDir()), newTestCluster(t, 1), newTestCluster(t, 1)
	old.putKeys(200, "v")
	old.createNamespace("orders", "")
	old.fill("orders", "dropped")
	old.backUp(store)
	old.dropNamespace("orders")
	old.createNamespace("orders", "max")
	old.fill("orders", "current")
	old.interruptRestore(store, Selection{Into: "unfinished"}, func() {})
	require.Greater(t, old.backUp(store).Keys, int64(202))

	c.interruptRestore(store, Selection{}, func() {})
	keys, err := c.restorePart(store, Selection{})
	require.NoError(t, err)
	require.EqualValues(t, 201, keys)
	require.Equal(t, map[string]string{"orders": "max"}, c.resolvers())
	require.Equal(t, []string{"current"}, c.keys("orders"))
	require.Equal(t, keys, c.backUp(Dir(t.TempDir())).Keys)
}
