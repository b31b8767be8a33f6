package client

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// TestNamespaceRouting checks that the client routes by the stored key, with its namespace prefix.
func TestNamespaceRouting(t *testing.T) {
	c := &Client{namespace: &core.Namespace{Name: "a"}, nodes: map[string]*node{}}
	m := &api.RingResponse{Epoch: 1, Replicas: 3}
	for id := range uint64(7) {
		m.Members = append(m.Members, &api.Member{Id: id + 1, Name: fmt.Sprint("n", id)})
	}
	v, err := c.newView(m)
	require.NoError(t, err)
	for i := range 20 {
		var asked [maxCandidates]*node
		v.candidates(c, fmt.Append(nil, i), false, 0, &asked)
		owners := v.ring.Replicas(ring.TokenOf(fmt.Append(nil, "\xffnamespace/a/", i)))
		require.Equal(t, v.ring.Node(owners[0]).Name, asked[0].String())
	}
}
