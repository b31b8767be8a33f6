package client

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
)

// WithDialer returns o with a replacement for TCP.
func (o Options) WithDialer(dial func(ctx context.Context, addr string) (net.Conn, error)) Options {
	o.dial = dial
	return o
}

// InVirtualTime runs test in a synctest bubble, where a slow machine causes no hedge or timeout. No
// other client may be running.
func InVirtualTime(t *testing.T, test func(t *testing.T)) {
	// The channels and timers of pooled operations must not cross the boundary of the bubble.
	emptyPool := func() { operations = sync.Pool{New: operations.New} }
	emptyPool()
	defer emptyPool()
	synctest.Test(t, test)
}

// AddPausing adds delta to one shard. It calls pause just before the first compare-and-swap.
func (c *SplitCounter) AddPausing(ctx context.Context, shard int, delta int64, pause func()) error {
	pause = sync.OnceFunc(pause)
	return c.split.withLayout(ctx, true, func(l layout) error {
		return c.split.update(ctx, l, shard%l.shards, func(key, payload []byte) ([]byte, error) {
			pause()
			return addToSum(delta)(key, payload)
		})
	})
}
