package node

import (
	"bytes"
	"context"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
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
	for _, want := range []struct{ operations, mib, connections int }{{20, 16, 2}, {6000, 64, 1030}} {
		var gate sync.RWMutex
		c := &testCluster{}
		c.adjust = func(o *Config) {
			o.MaxOperations = want.operations
			o.MaxOperationBytes = int64(want.mib) << 20
			o.hooks.availableMemory = o.neededMemory()
			o.MaxConnections = want.connections
			o.hooks.replicaTimeout = time.Hour
			o.hooks.openStore = func(dir string) (store, error) {
				s, err := c.disks.open(dir)
				return gatedStore{s, &gate}, err
			}
		}
		c.init(t, 1)
		s := c.nodes["n1"].server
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

// TestSettingsReachLimiters lowers and raises the settings of the limiters that a test could only
// saturate with gigabytes or with a stopwatch. It reads each limiter in a running node. The
// limiters' own packages test that they enforce these fields.
func TestSettingsReachLimiters(t *testing.T) {
	t.Parallel()
	for _, scale := range []int64{1, 256} {
		o := Config{}
		c := &testCluster{adjust: func(c *Config) {
			c.hooks.openStore = nil // the real storage engine
			c.RESP = "127.0.0.1:0"
			c.TransferRate = scale << 20
			c.RepairRate = 2 * scale << 20
			c.HintRate = 3 * scale << 20
			c.ScrubRate = 4 * scale << 20
			c.HintBytes = 5 * scale << 20
			c.MaxOperationBytes = 18 * scale << 20
			c.hooks.availableMemory = c.neededMemory()
			c.MaxOperations = 20 * int(scale)
			c.MaxConnections = 6 * int(scale)
			o = *c
		}}
		c.init(t, 1)
		n := c.nodes["n1"]
		calls := int64(max(o.MaxOperations, 4096))
		for path, want := range map[string]int64{
			"server.Backup.Pacer.Rate":              o.TransferRate,
			"server.Rebalancer.opts.Pacer.Rate":     o.TransferRate,
			"server.Repairer.opts.Copies.Rate":      o.TransferRate,
			"server.Repairer.opts.Comparisons.Rate": o.RepairRate,
			"server.Repairer.opts.Digests.Rate":     o.RepairRate,
			"server.Hints.opts.Pacer.Rate":          o.HintRate,
			"server.Hints.opts.MaxBytes":            o.HintBytes,
			"store.opts.VerifyRate":                 o.ScrubRate,
			"server.Service.opts.Memory.capacity":   o.MaxOperationBytes,
			"redis.server.opts.Memory.capacity":     o.MaxOperationBytes,
			"server.transport.opts.MaxQueuedBytes":  o.MaxOperationBytes * 4 / 3,
			"peers.pool.limits.MaxQueuedBytes":      o.MaxOperationBytes * 4 / 3,
			"peers.pool.limits.MaxQueued":           calls,
			"listener.limits.CallBytes":             calls * service.CallBytes,
			"redis.listener.limits.Authenticated":   int64(o.MaxConnections),
		} {
			v := reflect.ValueOf(n)
			for name := range strings.SplitSeq(path, ".") {
				for v.Kind() != reflect.Struct {
					v = v.Elem()
				}
				v = v.FieldByName(name)
				require.True(t, v.IsValid(), path)
			}
			require.Equal(t, want, v.Int(), path)
		}
		startWatch := n.limitedWatches()
		var rejected atomic.Int64
		for range o.MaxConnections/2 + 1 {
			defer startWatch(t.Context(), &api.WatchRequest{Key: []byte("k")}, func(f *api.Failure) {
				if strings.Contains(f.GetMessage(), "operations.connections") {
					rejected.Add(1)
				}
			})()
		}
		require.EqualValues(t, 1, rejected.Load())
	}
}

// TestCommandIsNotShedHalfway runs commands that take the last slot of the service, while the
// coordinator has no room for their keys.
func TestCommandIsNotShedHalfway(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) {
		o.RESP = "127.0.0.1:0"
		o.MaxOperations = 1
		o.RESPAllowFlush = true
	}}
	c.init(t, 1)
	n := c.nodes["n1"]
	slot, err := n.server.Quorum.Admit([]byte("busy"), 0, true)
	require.NoError(t, err)
	defer slot.Release()
	for _, level := range []string{"QUORUM", "LINEARIZABLE"} {
		do := redisSession(t, n.RESPAddr(), 0, level)
		require.Equal(t, "OK", do("MSET", "a", 1, "b", make([]byte, 100_000)))
		release, err := n.server.Service.AdmitCommand(t.Context())
		require.NoError(t, err)
		require.Regexp(t, "^TRYAGAIN.*operations.limit", do("DEL", "a", "b"))
		require.Regexp(t, "^TRYAGAIN.*operations.limit", do("FLUSHDB"))
		release()
		require.Equal(t, "2", do("DEL", "a", "b"))
	}
	require.Regexp(t, "^TRYAGAIN", redisSession(t, n.RESPAddr(), 0, "ONE")("MGET", "a", "b"))
}
