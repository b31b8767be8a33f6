package core

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

func TestCountSiblings(t *testing.T) {
	live := distrib.Sibling{Value: distrib.Value{Data: []byte("v")}}
	deleted := distrib.Sibling{Value: distrib.Value{Deleted: true}}
	expiry := distrib.Sibling{Value: distrib.Value{Deleted: true, Expires: 1}}
	require.Equal(t, 1, CountSiblings(Record{live, expiry, expiry}))
	require.Equal(t, 2, CountSiblings(Record{live, deleted, expiry}))
	require.Equal(t, 1, CountSiblings(Record{expiry}))
}
