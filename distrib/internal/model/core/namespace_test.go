package core

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

func TestNamespaceKeys(t *testing.T) {
	all := []*Namespace{nil, {Name: "a"}, {Name: "ab"}, {Name: "a", Generation: 1}, {Name: "a", Generation: 12}}
	require.Equal(t, "\xffnamespace/a/k", string(all[1].Stored([]byte("k"))), "the stored form must not change")
	require.Equal(t, "\xffnamespace/a#12/k", string(all[4].Stored([]byte("k"))))
	for _, of := range all {
		for _, in := range all {
			key, ok := in.Cut(of.Stored([]byte("a/k")))
			require.Equal(t, of == in, ok)
			require.Equal(t, ok, in.Filter(nil).Match(of.Stored([]byte("a/k"))))
			require.True(t, !ok || string(key) == "a/k")
		}
	}
}

// create adds a namespace to t, and returns it.
func create(t *testing.T, topology *Topology, name string) *Namespace {
	t.Helper()
	n, exists, err := topology.NewNamespace(distrib.Namespace{Name: name})
	require.NoError(t, err)
	require.False(t, exists)
	topology.Namespaces = topology.Namespaces.With(n)
	return &n
}

func TestNewNamespace(t *testing.T) {
	topology := &Topology{}
	for i := range maxNamespaces {
		create(t, topology, fmt.Sprint(i))
	}
	topology.NamespaceDrops++
	same, exists, err := topology.NewNamespace(distrib.Namespace{Name: "7"})
	require.NoError(t, err)
	require.True(t, exists)
	require.Equal(t, Namespace{Name: "7"}, same, "an existing namespace keeps its generation")
	_, _, err = topology.NewNamespace(distrib.Namespace{Name: "7", Promote: distrib.PromoteAlways})
	require.ErrorContains(t, err, "cannot be changed")
	_, _, err = topology.NewNamespace(distrib.Namespace{Name: "x"})
	require.ErrorContains(t, err, "the limit")
	_, err = topology.Namespaces.Find("x")
	require.ErrorContains(t, err, "and 1008 more")
}

func TestDropNamespace(t *testing.T) {
	key, before := []byte("k"), &Topology{Epoch: 5}
	old, kept := create(t, before, "a"), create(t, before, "b")
	dropped, err := before.WithoutNamespace("a")
	require.NoError(t, err)
	require.EqualValues(t, 6, dropped.Epoch)
	require.Equal(t, Namespaces{*kept}, dropped.Namespaces)
	require.Equal(t, Namespaces{*old, *kept}, before.Namespaces)
	again := new(*dropped)
	renewed := create(t, again, "a")
	for _, topology := range []*Topology{before, dropped, again} {
		require.Equal(t, topology != before, topology.IsOrphan(old.Stored(key)))
		require.False(t, topology.IsOrphan(renewed.Stored(key)), "an older topology must not reject a later namespace")
		require.False(t, topology.IsOrphan(kept.Stored(key)))
		require.False(t, topology.IsOrphan(key))
	}
	_, err = dropped.WithoutNamespace("a")
	require.ErrorContains(t, err, "does not exist")
	_, err = dropped.WithoutNamespace("")
	require.ErrorContains(t, err, "is empty")
}

// The namespace of an unfinished restore is not listed yet, but is in use until it is dropped.
func TestDropNamespaceOfRestore(t *testing.T) {
	key, into := []byte("k"), &Namespace{Name: "a", Generation: 1}
	restoring := &Topology{NamespaceDrops: 2, Restore: &Restore{Backup: "b1", Into: into}}
	require.False(t, restoring.IsOrphan(into.Stored(key)))
	require.True(t, restoring.IsOrphan((&Namespace{Name: "a"}).Stored(key)))
	_, _, err := restoring.NewNamespace(distrib.Namespace{Name: "a"})
	require.ErrorContains(t, err, "is being restored")
	dropped, err := restoring.WithoutNamespace("a")
	require.NoError(t, err)
	require.Nil(t, dropped.Restore)
	require.True(t, dropped.IsOrphan(into.Stored(key)))
}

func TestUnconfirmedReuse(t *testing.T) {
	topology := &Topology{}
	drop := func(name string) {
		create(t, topology, name)
		var err error
		topology, err = topology.WithoutNamespace(name)
		require.NoError(t, err)
	}
	inDoubt := func() (names string) {
		for _, n := range []Namespace{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "existing"}} {
			name := topology.UnconfirmedReuse(&Topology{Namespaces: Namespaces{n}})
			require.Equal(t, name, topology.UnconfirmedReuse(&Topology{Restore: &Restore{Into: &n}}))
			names += name
		}
		return names
	}
	create(t, topology, "existing")
	require.Empty(t, inDoubt())
	drop("a")
	topology.UnconfirmedNames = nil // as after a drop at cluster version 13
	require.Equal(t, "abc", inDoubt())

	drop("b")
	drop("c")
	for confirmed, want := range []string{"abc", "bc", "c"} {
		require.Equal(t, want, inDoubt())
		topology = topology.WithConfirmedDrops(uint64(confirmed + 1))
	}
	require.Empty(t, inDoubt())
}
