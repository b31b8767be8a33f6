package quorum

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// TestOverload checks that operations beyond the admission limits are rejected immediately, with a
// retry delay.
func TestOverload(t *testing.T) {
	for name, limits := range map[string]coordinator.Options{"operations": {MaxOperations: 2}, "bytes": {MaxBytes: 1 << 20}} {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterOf(t, 1, 3)
			c.admission = limits
			c.slow[2], c.slow[3] = time.Second, time.Second
			co, big := c.coordinator(1), distrib.Value{Data: make([]byte, 600_000)}
			results := make(chan error)
			put := func() { results <- errOf(co.Put(t.Context(), []byte("k"), big, WriteOptions{})) }
			go put()
			if name == "operations" {
				go put()
			}
			synctest.Wait()
			_, err := co.Put(t.Context(), []byte("k"), big, WriteOptions{})
			var o *core.OverloadedError
			require.ErrorAs(t, err, &o, name)
			require.Equal(t, core.RetryAfter, o.RetryAfter)
			if name == "operations" {
				require.ErrorIs(t, errOf(co.Get(t.Context(), []byte("k"), ReadOptions{})), core.ErrOverloaded)
				require.NoError(t, <-results)
			}
			require.NoError(t, <-results)
			require.NoError(t, errOf(co.Put(t.Context(), []byte("k"), big, WriteOptions{})))
			co.Wait()
			require.Equal(t, Load{}, co.Load())
		})
	}
}

// TestBackgroundWritesAreBounded checks that puts beyond the background limits are shed, and that
// those within them keep replicating.
func TestBackgroundWritesAreBounded(t *testing.T) {
	for name, limits := range map[string]Options{"count": {MaxBackgroundWrites: 1}, "bytes": {MaxBackgroundBytes: 5}} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			c.limits = limits
			co, first := c.coordinator(1), c.ownedBy(1, 2, 3)
			c.slow[3] = time.Minute
			require.NoError(t, errOf(co.Put(t.Context(), first, value("v"), WriteOptions{})))
			require.Equal(t, Load{Background: 1, BackgroundBytes: int64(len(first)) + 1}, co.Load(), name)
			require.NoError(t, errOf(co.Put(t.Context(), append(first, 0), value("v"), WriteOptions{})))
			synctest.Wait()
			co.Wait()
			require.Equal(t, Load{}, co.Load())
			for key := range c.dirty {
				require.NotEqual(t, string(first), key, "the first put must have continued with a fallback")
			}
			c.heal()
			require.Equal(t, "v", texts(c.convergedRecord(string(first))))
		})
	}
}

// TestRepairsAreBounded checks that reads beyond MaxRepairs mark their keys dirty instead of
// repairing them.
func TestRepairsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.limits = Options{MaxRepairs: 1}
		co, key := c.coordinator(1), c.ownedBy(1, 2, 3)
		other := append([]byte(nil), key...)
		for i := byte(0); !c.owns(other, 1, 2, 3) || string(other) == string(key); i++ {
			other = append(key[:len(key):len(key)], i)
		}
		for _, k := range [][]byte{key, other} {
			_, err := c.nodes[1].Data.Merge(k, core.Record{{Dot: dotOf("x"), Value: value("v")}}, core.SyncNow)
			require.NoError(t, err)
		}
		c.slow[2], c.slow[3] = 10*time.Millisecond, 10*time.Millisecond
		results := make(chan error)
		for range 2 {
			go func() { results <- errOf(co.Get(t.Context(), key, ReadOptions{R: 3})) }()
		}
		require.NoError(t, <-results)
		require.NoError(t, <-results)
		require.EqualValues(t, 1, co.Load().Repairs)
		synctest.Wait()
		require.Contains(t, c.dirty, string(key))
		// Long enough for the read, but not for the repair.
		ended, cancel := context.WithTimeout(t.Context(), 15*time.Millisecond)
		defer cancel()
		require.ErrorIs(t, errOf(co.Get(ended, other, ReadOptions{R: 3, Repair: true})), context.DeadlineExceeded)
		co.Wait()
		require.Equal(t, "v", texts(c.convergedRecord(string(key))))
		require.Equal(t, "v", texts(c.convergedRecord(string(other))))
		require.Equal(t, Load{}, co.Load())
	})
}
