package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// join starts a node that becomes a member by itself, and waits until all nodes see it as one.
func (c *testCluster) join(name string) *Node {
	c.t.Helper()
	joiner := c.start(name)
	c.awaitMember(name)
	return joiner
}

func (c *testCluster) awaitMember(name string) {
	c.t.Helper()
	c.eventually(name+" is a member", func() bool {
		for _, n := range c.nodes {
			t := n.view().Topology
			if t.Change != nil || !slices.ContainsFunc(t.Members, func(m core.Member) bool { return m.Name == name }) {
				return false
			}
		}
		return true
	})
}

// TestGrowWhileServing grows one node with data to two and to three. No request may fail.
func TestGrowWhileServing(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) { o.hooks.replicaTimeout = time.Minute }} // allows for a busy machine
	c.init(t, 1)
	c.awaitRegisters()
	const keys = 50
	for i := range keys {
		c.put("n1", fmt.Sprintf("old%d", i), "v", nil)
	}
	kv := c.kv("n1")
	round := func(i int) error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		value := []byte(strconv.Itoa(i))
		expect := func(key string, level *api.Level, want []byte) error {
			r, err := kv.Get(ctx, &api.GetRequest{Key: []byte(key), Level: level})
			if err == nil && (len(r.Siblings) != 1 || !bytes.Equal(r.Siblings[0].Value, want)) {
				err = fmt.Errorf("key %s has %v, want %s", key, r.Siblings, want)
			}
			return err
		}
		_, putErr := kv.Put(ctx, &api.PutRequest{Key: fmt.Appendf(nil, "new%d", i), Value: value})
		_, lockErr := kv.Put(ctx, &api.PutRequest{Key: []byte("lock"), Value: value, Level: linearizableProto})
		return errors.Join(putErr, lockErr,
			expect(fmt.Sprintf("old%d", i%keys), nil, []byte("v")), expect(fmt.Sprintf("new%d", i), nil, value), expect("lock", linearizableProto, value))
	}
	require.NoError(t, round(0))
	var grown atomic.Bool
	var load errgroup.Group
	load.Go(func() error {
		for i := 1; !grown.Load(); i++ {
			if err := round(i); err != nil {
				return fmt.Errorf("round %d: %w", i, err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		return nil
	})
	c.join("n2")
	c.join("n3")
	grown.Store(true)
	require.NoError(t, load.Wait())
	for i := range keys {
		key := fmt.Sprintf("old%d", i)
		require.True(t, c.holds("n2", key, "v") && c.holds("n3", key, "v"), key)
	}
}
