package coordinator

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// RetryAfter is the backoff that an overloaded coordinator recommends to clients.
const RetryAfter = 50 * time.Millisecond

// Inflight counts in-flight work by items and by bytes. The zero value is ready for concurrent use.
type Inflight struct{ count, bytes atomic.Int64 }

// TryAcquire adds one item of the given size and returns true, unless that would exceed maxCount or
// maxBytes.
func (l *Inflight) TryAcquire(bytes int, maxCount int, maxBytes int64) bool {
	count, sum := l.count.Add(1), l.bytes.Add(int64(bytes))
	if count <= int64(maxCount) && sum <= maxBytes {
		return true
	}
	l.Release(bytes)
	return false
}

// Release removes one item of the given size.
func (l *Inflight) Release(bytes int) {
	l.count.Add(-1)
	l.bytes.Add(-int64(bytes))
}

// Load returns the number of items and their total size.
func (l *Inflight) Load() (count, bytes int64) { return l.count.Load(), l.bytes.Load() }

// Admit counts a new operation whose key and value have the given size. It returns the error of
// CanServe, or a *core.OverloadedError if a limit is reached. After a nil result, the caller must
// call Release with the same size.
func (rt *Runtime) Admit(bytes int) error {
	if err := rt.CanServe(); err != nil {
		return err
	}
	if rt.admitted.TryAcquire(bytes, rt.MaxOperations, rt.MaxBytes) {
		return nil
	}
	return &core.OverloadedError{
		Detail: fmt.Sprintf("%d operations with %d bytes are in flight, the limits are %d operations and %d bytes", rt.admitted.count.Load(), rt.admitted.bytes.Load(),
			rt.MaxOperations, rt.MaxBytes),
		RetryAfter: RetryAfter,
	}
}

// Release ends an operation that Admit accepted.
func (rt *Runtime) Release(bytes int) { rt.admitted.Release(bytes) }

// Admitted returns the number of admitted operations and their total size.
func (rt *Runtime) Admitted() (operations, bytes int64) { return rt.admitted.Load() }
