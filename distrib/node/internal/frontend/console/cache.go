package console

import (
	"context"
	"sync"
	"time"
)

const (
	// cacheLifetime is how long all browsers get the same report.
	cacheLifetime = time.Second
	// refreshTimeout limits the computation of a report.
	refreshTimeout = 3 * time.Second
)

// cache holds the latest result of a computation that all callers share.
type cache[T any] struct {
	mu    sync.Mutex // held during the computation, so that only one runs at a time
	at    time.Time  // when the computation finished
	value T
	err   error
}

// get returns the cached result, after refreshing it if it is too old. The caller must not modify
// it. refresh runs with the node's own permissions, so endpoints must check roles or filter the
// result.
func (c *cache[T]) get(refresh func(context.Context) (T, error)) (T, error) {
	return c.getWithin(cacheLifetime, refresh)
}

// getWithin is like get, for a result with another lifetime.
func (c *cache[T]) getWithin(lifetime time.Duration, refresh func(context.Context) (T, error)) (T, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.at) >= lifetime {
		ctx, cancel := context.WithTimeout(context.Background(), refreshTimeout)
		defer cancel()
		c.value, c.err = refresh(ctx)
		c.at = time.Now()
	}
	return c.value, c.err
}
