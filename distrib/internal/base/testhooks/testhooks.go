// Package testhooks lets the tests in the node's module control the Go client, without an addition
// to its public API. A context carries the hooks, as in net/http/httptrace.
package testhooks

import (
	"context"
	"net"
)

// Hooks replaces parts of the client. Any field may be nil.
type Hooks struct {
	// Dial replaces TCP for the life of the client. It applies to the context of Open.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// PickShard replaces the random choice of the first shard in SplitCounter.Add.
	PickShard func(shards int) int
	// BeforeShardWrite runs between the read of a shard and its compare-and-swap.
	BeforeShardWrite func()
}

type contextKey struct{}

// With returns a context that carries h.
func With(ctx context.Context, h Hooks) context.Context {
	return context.WithValue(ctx, contextKey{}, h)
}

// From returns the hooks of ctx, or the zero value.
func From(ctx context.Context) Hooks {
	h, _ := ctx.Value(contextKey{}).(Hooks)
	return h
}
