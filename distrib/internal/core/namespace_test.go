package core

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

func TestNamespaceKeys(t *testing.T) {
	all := []*Namespace{nil, {Name: "a"}, {Name: "ab"}}
	require.Equal(t, "\xffnamespace/a/k", string(all[1].Stored([]byte("k"))), "the stored form must not change")
	for _, of := range all {
		for _, in := range all {
			key, ok := in.Cut(of.Stored([]byte("a/k")))
			require.Equal(t, of == in, ok)
			require.True(t, !ok || string(key) == "a/k")
		}
	}
}

func TestNamespacesWith(t *testing.T) {
	var l Namespaces
	var err error
	for i := range maxNamespaces {
		l, err = l.With(Namespace{Name: fmt.Sprint(i)})
		require.NoError(t, err)
	}
	same, err := l.With(Namespace{Name: "7"})
	require.NoError(t, err)
	require.Equal(t, l, same)
	_, err = l.With(Namespace{Name: "7", Promote: distrib.PromoteAlways})
	require.ErrorContains(t, err, "cannot be changed")
	_, err = l.With(Namespace{Name: "x"})
	require.ErrorContains(t, err, "the limit")
	_, err = l.Find("x")
	require.ErrorContains(t, err, "and 1008 more")
}
