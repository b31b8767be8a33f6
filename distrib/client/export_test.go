package client

import (
	"context"
	"net"
	"sync"
)

// WithDialer returns o with a replacement for TCP.
func (o Options) WithDialer(dial func(ctx context.Context, addr string) (net.Conn, error)) Options {
	o.dial = dial
	return o
}

// EmptyOperationPool discards the pooled operations. No client may be running.
func EmptyOperationPool() { operations = sync.Pool{New: operations.New} }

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
