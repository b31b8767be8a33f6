package core

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

func TestSequence(t *testing.T) {
	a, b := NewSequence(distrib.OpID{1, 15: 9}), NewSequence(distrib.OpID{2})
	first, second, other := a.Next(), a.Next(), b.Next()
	require.True(t, Follows(second, first))
	require.False(t, Follows(first, second))
	require.False(t, Follows(first, first))
	require.False(t, Follows(other, first))
	for range 300 {
		next := a.Next()
		require.True(t, Follows(next, second))
		second = next
	}
	require.False(t, Follows(distrib.OpID{15: 2}, distrib.OpID{15: 1}), "IDs that are not version 8 UUIDs form no sequence")
}
