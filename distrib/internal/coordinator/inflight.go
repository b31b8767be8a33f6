package coordinator

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// RetryAfter is when to come again to a coordinator with too much to do.
const RetryAfter = 50 * time.Millisecond

// Inflight is how much of something is under way.
type Inflight struct{ count, bytes atomic.Int64 }

// TryAcquire adds one of so many bytes, unless it exceeds a limit.
func (l *Inflight) TryAcquire(bytes int, maxCount int, maxBytes int64) bool {
	count, sum := l.count.Add(1), l.bytes.Add(int64(bytes))
	if count <= int64(maxCount) && sum <= maxBytes {
		return true
	}
	l.Release(bytes)
	return false
}

// Release takes one off again.
func (l *Inflight) Release(bytes int) {
	l.count.Add(-1)
	l.bytes.Add(-int64(bytes))
}

// Load x
func (l *Inflight) Load() (count, bytes int64) { return l.count.Load(), l.bytes.Load() }

// Admit takes an operation on, or says why not.
func (rt *Runtime) Admit(bytes int) error {
	if err := rt.CanServe(); err != nil {
		return err
	}
	if rt.admitted.TryAcquire(bytes, rt.MaxOperations, rt.MaxBytes) {
		return nil
	}
	return &core.OverloadedError{
		Detail: fmt.Sprintf("%d operations of %d bytes under way, the limits are %d and %d", rt.admitted.count.Load(), rt.admitted.bytes.Load(),
			rt.MaxOperations, rt.MaxBytes),
		RetryAfter: RetryAfter,
	}
}

// Release x
func (rt *Runtime) Release(bytes int) { rt.admitted.Release(bytes) }

// Admitted x
func (rt *Runtime) Admitted() (operations, bytes int64) { return rt.admitted.Load() }
