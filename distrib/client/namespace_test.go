package client

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// TestNamespaceRouting checks that the client routes by the stored key, with its namespace prefix.
func TestNamespaceRouting(t *testing.T) {
	c := &Client{nodes: map[string]*node{}}
	c.namespace.Store(&core.Namespace{Name: "a"})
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

// TestRecreatedNamespace checks that the client adopts the tokens and the settings of a namespace
// that has been dropped and created again.
func TestRecreatedNamespace(t *testing.T) { synctest.Test(t, testRecreatedNamespace) }

func testRecreatedNamespace(t *testing.T) {
	f := newFakeCluster(t, 3)
	publish := func(list ...*api.Namespace) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.ring.Epoch++
		f.ring.Namespaces = list
	}
	publish(&api.Namespace{Name: "a"})
	c := f.open(t, Options{Namespace: "a"})

	publish()
	time.Sleep(2 * refreshInterval)
	require.EqualValues(t, 3, c.view.Load().epoch, "the client must keep following the ring")
	require.Equal(t, ring.TokenOf([]byte("\xffnamespace/a/k")), c.token([]byte("k")))
	require.False(t, c.IsLinearizable(Level{}))

	publish(&api.Namespace{Name: "a", Generation: 1, Promote: string(distrib.PromoteAlways)})
	time.Sleep(2 * refreshInterval)
	require.Equal(t, ring.TokenOf([]byte("\xffnamespace/a#1/k")), c.token([]byte("k")))
	require.True(t, c.IsLinearizable(Level{}))
}
