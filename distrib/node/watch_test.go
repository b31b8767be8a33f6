package node

import (
	"context"
	"fmt"
	"io"
	"iter"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
)

// follow returns a function that waits until a watch reports the given state.
func follow[T any](t *testing.T, states iter.Seq2[T, error], format func(T) string) (await func(want string)) {
	next, stop := iter.Pull2(states)
	t.Cleanup(stop)
	return func(want string) {
		t.Helper()
		for got := ""; got != want; {
			state, err, _ := next()
			require.NoError(t, err, "waiting for %q", want)
			got = format(state)
		}
	}
}

func formatItem(item *client.Item) string {
	if value, err := item.Value(); err == nil {
		return string(value)
	}
	return "absent"
}

func formatItems(items []*client.Item) string {
	var values []string
	for _, item := range items {
		values = append(values, formatItem(item))
	}
	return fmt.Sprint(values)
}

func (c *testCluster) waiters() (n int) {
	for _, node := range c.nodes {
		n += node.server.Watches.Stats().Waiters
	}
	return n
}

func TestWatch(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	kv, key := c.orderedClient(), []byte("p/k")
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	awaitKey := follow(t, kv.Watch(ctx, key, client.WatchOptions{}), formatItem)
	awaitPrefix := follow(t, kv.WatchPrefix(ctx, []byte("p/"), client.WatchOptions{}), formatItems)
	awaitKey("absent")
	awaitPrefix("[]")
	putAll(t, kv, "p/k", "p/a", "q/a")
	awaitKey("p/k")
	awaitPrefix("[p/a p/k]")
	_, err := kv.Put(ctx, key, []byte("brief"), client.PutOptions{TTL: 300 * time.Millisecond})
	require.NoError(t, err)
	awaitKey("absent")
	awaitPrefix("[p/a]")

	// The node on which the watch waits crashes.
	var watching sync.WaitGroup
	watching.Go(func() {
		for item, err := range kv.Watch(ctx, key, client.WatchOptions{Level: client.Level{Consistency: client.Linearizable}}) {
			if !assert.NoError(t, err) || item.Found() {
				return
			}
		}
	})
	c.eventually("the watch waits", func() bool { return c.waiters() == 1 })
	for name, n := range c.nodes {
		if n.server.Watches.Stats().Waiters == 1 {
			c.crash(name)
			n.server.Service.Close() // a crash leaves the workers of its sessions behind
			break
		}
	}
	c.eventually("the put succeeds", func() bool {
		_, err := kv.Put(ctx, key, nil, client.PutOptions{})
		return err == nil
	})
	watching.Wait()
	c.eventually("the nodes forget the watches", func() bool { return c.waiters() == 0 })
}

func TestWatchErrors(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	kv := c.orderedClient()
	lastError := func(kv *client.Client, prefix string, each func()) (err error) {
		for _, err = range kv.WatchPrefix(t.Context(), []byte(prefix), client.WatchOptions{}) {
			each()
		}
		return err
	}
	require.ErrorContains(t, lastError(kv, "p", func() {}), "spans partitions")
	require.ErrorContains(t, lastError(c.client(), "p/", func() {}), "only in an ordered namespace")
	for i := range distrib.MaxWatchKeys {
		putAll(t, kv, fmt.Sprint("p/", i))
	}
	require.ErrorIs(t, lastError(kv, "p/", func() { putAll(t, kv, "p/more") }), client.ErrTooLarge)
	require.ErrorIs(t, lastError(kv, "p/", func() {}), client.ErrTooLarge)
}

func TestHTTPWait(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) { o.HTTP, o.MaxConnections = "127.0.0.1:0", 3 }}
	c.init(t, 1)
	get := func(query, tag string) (status int, etag, body string) {
		q, err := http.NewRequest(http.MethodGet, "http://"+c.nodes["n1"].HTTPAddr()+"/v1/kv/k"+query, nil)
		require.NoError(t, err)
		if tag != "" {
			q.Header.Set("If-None-Match", tag)
		}
		r, err := http.DefaultClient.Do(q)
		require.NoError(t, err)
		defer r.Body.Close()
		b, err := io.ReadAll(r.Body)
		require.NoError(t, err)
		return r.StatusCode, r.Header.Get("ETag"), string(b)
	}
	status, absent, _ := get("", "")
	require.Equal(t, http.StatusNotFound, status)
	status, _, _ = get("?wait=50ms", absent)
	require.Equal(t, http.StatusNotModified, status)
	status, _, _ = get("?wait=50ms", "")
	require.Equal(t, http.StatusBadRequest, status)

	var writing sync.WaitGroup
	defer writing.Wait()
	writing.Go(func() {
		c.eventually("the request waits", func() bool { return c.waiters() == 1 })
		status, _, _ := get("?wait=50ms", absent)
		assert.Equal(t, http.StatusTooManyRequests, status, "only half of the connections may wait")
		c.put("n1", "k", "new", nil)
	})
	status, tag, body := get("?wait=3m", absent)
	require.Equal(t, []any{http.StatusOK, "new"}, []any{status, body})
	status, _, _ = get("?wait=50ms", tag)
	require.Equal(t, http.StatusNotModified, status)
}

func TestLockExcludes(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	var holders atomic.Int32
	var mu sync.Mutex
	var tokens []uint64
	var all sync.WaitGroup
	for range 4 {
		kv := c.client()
		all.Go(func() {
			for range 10 {
				lock, err := kv.Lock(t.Context(), []byte("lock"), client.LockOptions{TTL: time.Hour})
				if !assert.NoError(t, err) {
					return
				}
				assert.EqualValues(t, 1, holders.Add(1))
				mu.Lock()
				tokens = append(tokens, lock.Token())
				mu.Unlock()
				_, err = kv.Lock(t.Context(), []byte("lock"), client.LockOptions{NoWait: true})
				assert.ErrorIs(t, err, client.ErrLocked)
				holders.Add(-1)
				assert.NoError(t, lock.Unlock(lock.Context()))
				assert.Error(t, lock.Context().Err())
			}
		})
	}
	all.Wait()
	require.True(t, slices.IsSorted(tokens))
	require.Len(t, slices.Compact(tokens), 40)
}

func TestLockIsRenewedUntilLost(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	kv, key, ctx := c.client(), []byte("lock"), t.Context()
	level := client.Level{Consistency: client.Linearizable}
	first, err := kv.Lock(ctx, key, client.LockOptions{TTL: time.Hour})
	require.NoError(t, err)
	_, err = kv.Delete(ctx, key, client.DeleteOptions{Level: level})
	require.NoError(t, err)
	<-first.Context().Done()
	require.ErrorIs(t, context.Cause(first.Context()), client.ErrLockLost)

	second, err := kv.Lock(ctx, key, client.LockOptions{TTL: 9 * time.Second})
	require.NoError(t, err)
	require.ErrorIs(t, first.Unlock(ctx), client.ErrLockLost)
	c.eventually("the lock is renewed", func() bool {
		item, err := kv.Get(ctx, key, client.GetOptions{Level: level})
		return err == nil && item.Found() && item.Version > second.Token()
	})
	c.stop("n1")
	<-second.Context().Done()
	require.ErrorIs(t, context.Cause(second.Context()), client.ErrLockLost)
}
