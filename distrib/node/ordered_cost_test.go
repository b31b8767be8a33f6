//go:build unix

package node

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// processCPU returns the CPU time that this process uses while f runs.
func processCPU(f func()) time.Duration {
	total := func() time.Duration {
		var u syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for bad arguments
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	before := total()
	f()
	return total() - before
}

// liveMemory returns the size of the live heap, and that of the stacks.
func liveMemory() (heap, stacks int64) {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc), int64(m.StackInuse)
}

// TestManyWatches requires that a join and a reaping round finish while watches of distinct keys
// wait, and that the watches still work afterwards. Run it alone and with -v for their costs, which
// are the totals of three nodes and the client.
func TestManyWatches(t *testing.T) {
	testenv.Slow(t)
	watches, idle := testenv.Size(100, 500, 10_000), time.Duration(testenv.Size(0, 0, 15))*time.Second
	c := &testCluster{adjust: func(o *Config) { o.Logger, o.hooks.reapAfter = nil, 500*time.Millisecond }}
	c.init(t, 3)
	kv := c.client()
	cpuBefore := processCPU(func() { time.Sleep(idle) })
	heapBefore, stacksBefore := liveMemory()

	ctx, cancel := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	notified := make(chan string, watches)
	for i := range watches {
		watching.Go(func() {
			for item, err := range kv.Watch(ctx, fmt.Append(nil, "key", i), client.WatchOptions{}) {
				if err == nil && item.Found() {
					notified <- string(item.Key)
				}
			}
		})
	}
	c.eventually("all watches wait", func() bool { return c.waiters() == watches })
	time.Sleep(idle)
	cpu := processCPU(func() { time.Sleep(idle) })
	heap, stacks := liveMemory()
	t.Logf("%d watches: %s of CPU in %s, against %s without them; %d bytes of heap and %d of stack each",
		watches, cpu, idle, cpuBefore, (heap-heapBefore)/int64(watches), (stacks-stacksBefore)/int64(watches))

	next := 0
	notify := func() {
		var delays []time.Duration
		for range watches / 50 {
			key, began := fmt.Sprint("key", next), time.Now()
			next++
			_, err := kv.Put(ctx, []byte(key), nil, client.PutOptions{})
			require.NoError(t, err)
			require.Equal(t, key, <-notified)
			delays = append(delays, time.Since(began))
		}
		slices.Sort(delays)
		t.Logf("from the start of a put to its notification: median %s, maximum %s", delays[len(delays)/2], delays[len(delays)-1])
	}
	notify()

	c.start("n4")
	c.change("n1", "n1", &api.Change{Kind: "join", Node: "n4"})
	require.Len(t, c.members("n1"), 4)
	_, err := kv.Delete(ctx, []byte("dead"), client.DeleteOptions{Level: client.Level{Consistency: client.All}})
	require.NoError(t, err)
	for name, n := range c.nodes {
		c.eventually(name+" reaps the tombstone", func() bool {
			page, err := n.server.Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 1, Filter: core.KeyFilter{Prefix: "dead"}})
			return err == nil && len(page.Entries) == 0
		})
	}
	notify()
}

// TestListingCost reports the CPU time of listing 10 keys with their values, relative to that of a
// get. Run it alone and with -v. The times are the totals of three nodes and the client.
func TestListingCost(t *testing.T) {
	testenv.Acceptance(t)
	const keys, listed = 10_000, 10
	c := &testCluster{adjust: func(o *Config) { o.hooks.openStore = nil }} // the real storage engine
	c.init(t, 3)
	kv, ctx := c.orderedClient(), t.Context()
	cost := func(callers int, operation func(key []byte) error) time.Duration {
		return processCPU(func() {
			var g errgroup.Group
			g.SetLimit(callers)
			for i := range keys {
				g.Go(func() error { return operation(fmt.Appendf(nil, "%d/%d", i%(keys/listed), i)) })
			}
			require.NoError(t, g.Wait())
		}) / keys
	}
	cost(32, func(key []byte) error {
		_, err := kv.Put(ctx, key, make([]byte, 1024), client.PutOptions{})
		return err
	})
	for _, callers := range []int{1, 32} {
		get := cost(callers, func(key []byte) error {
			_, err := kv.Get(ctx, key, client.GetOptions{})
			return err
		})
		list := cost(callers, func(key []byte) error {
			found, prefix := 0, key[:bytes.IndexByte(key, '/')+1]
			err := kv.Scan(ctx, client.ScanOptions{Prefix: prefix}, func(*client.Item) error {
				found++
				return nil
			})
			assert.Equal(t, listed, found)
			return err
		})
		t.Logf("%d callers: %s per listing, %s per get, ratio %.1f", callers, list, get, float64(list)/float64(get))
	}
}
