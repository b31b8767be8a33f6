package node

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// fillableFS reports no free space while full is set.
type fillableFS struct {
	vfs.FS
	full *atomic.Bool
}

func (f fillableFS) Free(dir string) (int64, error) {
	if f.full.Load() {
		return 0, nil
	}
	return f.FS.Free(dir)
}

// TestRedisDeletesSeveralKeysOnFullDisk uses every node, so that some refusals of an intent are
// forwarded.
func TestRedisDeletesSeveralKeysOnFullDisk(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	var full atomic.Bool
	c := &testCluster{adjust: func(o *Config) {
		o.RESP = "127.0.0.1:0"
		o.wrapReserveFS = func(fs vfs.FS) vfs.FS { return fillableFS{fs, &full} }
	}}
	c.init(t, 3)
	c.awaitRegisters()
	const pairs = 2
	for name, n := range c.nodes {
		do := redisSession(t, n.RESPAddr(), 0, "LINEARIZABLE")
		for i := range pairs {
			require.Equal(t, "OK", do("MSET", fmt.Sprint(name, "a", i), 1, fmt.Sprint(name, "b", i), 2))
		}
	}
	full.Store(true)
	for _, n := range c.nodes {
		require.Eventually(t, n.reserve.Full, time.Minute, 10*time.Millisecond)
	}
	for name, n := range c.nodes {
		do := redisSession(t, n.RESPAddr(), 0, "LINEARIZABLE")
		for i := range pairs {
			a, b := fmt.Sprint(name, "a", i), fmt.Sprint(name, "b", i)
			require.Regexp(t, "^TRYAGAIN .*no space left", do("RENAME", a, b))
			require.Equal(t, "[1 2]", do("MGET", a, b))
			require.Equal(t, "2", do("DEL", a, b))
			require.Equal(t, "0", do("EXISTS", a, b))
		}
		require.EqualValues(t, pairs, n.redis.fallbacks.Load())
	}
}

// TestRedisReadsChangingKeysOnFullDisk makes snapshots conflict while intents are refused.
func TestRedisReadsChangingKeysOnFullDisk(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	var full atomic.Bool
	c := &testCluster{adjust: func(o *Config) {
		o.RESP = "127.0.0.1:0"
		o.wrapReserveFS = func(fs vfs.FS) vfs.FS { return fillableFS{fs, &full} }
	}}
	c.init(t, 1)
	c.awaitRegisters()
	for _, n := range c.nodes {
		do, exists := redisSession(t, n.RESPAddr(), 0, "LINEARIZABLE"), []any{"EXISTS"}
		for i := range 256 {
			exists = append(exists, i)
			require.Equal(t, "OK", do("SET", i, 1))
		}
		full.Store(true)
		require.Eventually(t, n.reserve.Full, time.Minute, 10*time.Millisecond)
		var deleter sync.WaitGroup
		for keys := range slices.Chunk(exists[1:], 64) {
			deleter.Go(func() {
				for _, key := range keys {
					assert.Equal(t, "1", do("DEL", key))
				}
			})
		}
		reader := redis.NewClient(&redis.Options{Addr: n.RESPAddr(), ReadTimeout: -1, MaxRetries: -1})
		t.Cleanup(func() { _ = reader.Close() })
		for done := false; !done && !t.Failed(); {
			count, err := reader.Do(t.Context(), exists...).Int()
			assert.NotContains(t, fmt.Sprint(err), "no space left")
			done = err == nil && count == 0
		}
		deleter.Wait()
	}
}
