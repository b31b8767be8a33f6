package client

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// getAtOnce has the gets of all keys in flight together, and returns the node that answered each.
func getAtOnce(t *testing.T, f *fakeCluster, c *Client, keys [][]byte) (nodes []string) {
	for _, n := range f.nodes {
		n.setScript("5ms")
	}
	for _, r := range c.BatchGet(t.Context(), keys, GetOptions{}) {
		require.NoError(t, r.Err)
		nodes = append(nodes, r.Item.Answered[0].Node)
	}
	return nodes
}

func TestBusyClientAsksFirstReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		c := f.open(t, Options{})
		var keys [][]byte
		var want []string
		for i := range 200 {
			keys = append(keys, fmt.Append(nil, i))
			want = append(want, f.order(c, keys[i])[0].name)
		}
		require.Equal(t, want, getAtOnce(t, f, c, keys))
	})
}

func TestHotKeyUsesAllReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 5)
		c := f.open(t, Options{})
		key := []byte("k")
		getAtOnce(t, f, c, slices.Repeat([][]byte{key}, 12))
		for _, n := range f.order(c, key)[:3] {
			require.Len(t, n.requests(), 4)
		}
		require.Zero(t, c.keyLoads.of(key).Load())
	})
}

func TestBalance(t *testing.T) {
	const down = -1
	for name, c := range map[string]struct {
		inFlight [3]int64
		want     int
	}{
		"short queue":           {[3]int64{backlogMargin - 1, 0, 0}, 0},
		"backlog":               {[3]int64{backlogMargin, 3, 0}, 2},
		"all busy":              {[3]int64{300, 200, 250}, 0},
		"dead node is not idle": {[3]int64{300, down, 250}, 0},
		"backlog on the second": {[3]int64{down, backlogMargin, 0}, 2},
		"all down":              {[3]int64{down, down, down}, 0},
	} {
		var nodes []*node
		for _, load := range c.inFlight {
			n := &node{client: &Client{}}
			n.inFlight.Store(max(load, 0))
			if load == down {
				n.state.Store(stateDown)
			}
			nodes = append(nodes, n)
		}
		want := nodes[c.want]
		balance(nodes, false)
		require.True(t, nodes[0] == want, name)
	}
}
