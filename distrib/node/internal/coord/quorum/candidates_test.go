package quorum

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// keyWithReplicas returns a key that has the given replicas, in this order.
func (c *cluster) keyWithReplicas(ids ...uint64) []byte {
	for i := 0; ; i++ {
		if key := fmt.Append(nil, i); slices.Equal(c.ring.IDs(ring.TokenOf(key)), ids) {
			return key
		}
	}
}

// TestValueSource checks which replica a get asks for the value. Node 3 is the key's first replica,
// and node 4 is not an owner.
func TestValueSource(t *testing.T) {
	slow := func(_ *cluster, co *Coordinator) {
		for range 2000 {
			co.Peers.Get(3).RecordUnansweredRead(time.Second)
		}
	}
	zones := func(c *cluster, _ *Coordinator) {
		nodes := slices.Clone(c.ring.Nodes())
		for i := range nodes {
			nodes[i].Zone = nodes[i].Name
		}
		var err error
		c.ring, err = ring.New(ring.Options{}, nodes)
		require.NoError(c.t, err)
	}
	for name, test := range map[string]struct {
		self, want uint64
		opts       ReadOptions
		prepare    func(*cluster, *Coordinator)
	}{
		"first replica":      {self: 3, want: 3},
		"other owner":        {self: 1, want: 3},
		"no owner":           {self: 4, want: 3},
		"owner at ONE":       {self: 1, want: 1, opts: ReadOptions{R: 1}},
		"no owner at ONE":    {self: 4, want: 3, opts: ReadOptions{R: 1}},
		"large value":        {self: 1, want: 1, opts: ReadOptions{MaxBytes: 1 << 20}},
		"other zone":         {self: 1, want: 1, prepare: zones},
		"slow":               {self: 2, want: 2, prepare: slow},
		"slow, and no owner": {self: 4, want: 1, prepare: slow},
		"suspect":            {self: 4, want: 1, prepare: func(c *cluster, _ *Coordinator) { c.peerStatus[3] = core.Suspect }},
		"down":               {self: 2, want: 2, prepare: func(c *cluster, _ *Coordinator) { c.down[3] = true }},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			co := c.coordinator(test.self)
			if test.prepare != nil {
				test.prepare(c, co)
			}
			require.NoError(t, errOf(co.Get(t.Context(), c.keyWithReplicas(3, 1, 2), test.opts)))
			co.Wait()
			assert.Equal(t, []uint64{test.want}, c.valueReads, name)
		})
	}
}

func TestHotKeyIsReadLocally(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co := c.coordinator(1)
		c.slow[1] = 5 * time.Millisecond
		var gets sync.WaitGroup
		for range 3 {
			gets.Go(func() { assert.NoError(t, errOf(co.Get(t.Context(), c.keyWithReplicas(3, 1, 2), ReadOptions{}))) })
			synctest.Wait()
		}
		gets.Wait()
		co.Wait()
		require.ElementsMatch(t, []uint64{3, 1, 1}, c.valueReads)
	})
}

// TestLateFirstReplicaIsAvoided delays a node that the failure detector still reports as up. A
// client that fails over from that node must not wait for it again on the next owner.
func TestLateFirstReplicaIsAvoided(t *testing.T) {
	for name, delay := range map[string]func(*cluster){
		"silent": func(c *cluster) { c.cut[[2]uint64{1, 3}] = true },
		"slow":   func(c *cluster) { c.slow[3] = 30 * time.Millisecond },
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			co := c.coordinator(1)
			key := c.keyWithReplicas(3, 1, 2)
			valueSources := func(gets int) []uint64 {
				c.valueReads = nil
				for range gets {
					require.NoError(t, errOf(co.Get(t.Context(), key, ReadOptions{})))
				}
				co.Wait()
				return c.valueReads
			}
			delay(c)
			valueSources(1)
			assert.NotContains(t, valueSources(20), uint64(3), name)
			clear(c.cut)
			clear(c.slow)
			assert.Contains(t, valueSources(200), uint64(3), "%s, after its recovery", name)
		})
	}
}
