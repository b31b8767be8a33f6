package node

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// gatedStore blocks the reads of keys that contain "held" while gate is locked.
type gatedStore struct {
	store
	gate *sync.RWMutex
}

func (s gatedStore) Get(key []byte) ([]byte, error) {
	if bytes.Contains(key, []byte("held")) {
		s.gate.RLock()
		defer s.gate.RUnlock()
	}
	return s.store.Get(key)
}

// TestLimitsFollowSettings sets each limit below and above its default, and counts the work that a
// node admits at once.
func TestLimitsFollowSettings(t *testing.T) {
	t.Parallel()
	for _, want := range []struct{ operations, mib, connections, rate int }{{20, 16, 2, 1 << 20}, {6000, 64, 1030, 1 << 30}} {
		var gate sync.RWMutex
		c := &testCluster{}
		c.adjust = func(o *Config) {
			o.MaxOperations = want.operations
			o.MaxOperationBytes = int64(want.mib) << 20
			o.MaxConnections = want.connections
			o.TransferRate = int64(want.rate)
			o.hooks.replicaTimeout = time.Hour
			o.hooks.openStore = func(dir string) (store, error) {
				s, err := c.disks.open(dir)
				return gatedStore{s, &gate}, err
			}
		}
		c.init(t, 1)
		s := c.nodes["n1"].server
		require.EqualValues(t, want.rate, s.Backup.Pacer.Rate)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		for i := range want.connections + 1 {
			session, err := api.NewKVClient(c.dial(c.addrs["n1"])).Session(ctx)
			require.NoError(t, err)
			header, _ := session.Header() // nil if the node has rejected the call
			require.Equal(t, i < want.connections, header != nil, "connection %d", i)
		}

		requireAdmits := func(limit int, value []byte, setting string) {
			put := func(i int) error {
				_, err := s.Service.Put(ctx, &api.PutRequest{Key: fmt.Append(nil, "held", i), Value: value})
				return err
			}
			var puts sync.WaitGroup
			defer puts.Wait()
			gate.Lock()
			defer gate.Unlock()
			for i := range limit {
				puts.Go(func() { _ = put(i) })
			}
			c.eventually("all puts are admitted", func() bool { return s.Quorum.Load().Operations == int64(limit) })
			require.ErrorContains(t, put(limit), setting)
		}
		requireAdmits(want.mib/4, make([]byte, 4<<20-100), "operations.bytes")
		requireAdmits(want.operations, nil, "operations.limit")
	}
}
