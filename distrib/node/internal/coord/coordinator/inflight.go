package coordinator

import (
	"fmt"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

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

// Admit counts a new operation on key, whose key and value have the given size. It returns the
// number of other admitted operations on the key. It fails with the error of CanServe, or with a
// *core.OverloadedError if a limit or the key's share of it is reached. After a success, the caller
// must call Release with the same arguments.
func (rt *Runtime) Admit(key []byte, bytes int) (others int, err error) {
	if err := rt.CanServe(); err != nil {
		return 0, err
	}
	count, sum := rt.admitted.Load()
	id, free := hotkey.IDOf("", key), hotkey.Usage{Operations: int64(rt.MaxOperations) - count, Bytes: rt.MaxBytes - sum}
	if others, err = rt.shares.Acquire(id, bytes, free); err != nil {
		return 0, err
	}
	if !rt.admitted.TryAcquire(bytes, rt.MaxOperations, rt.MaxBytes) {
		rt.shares.Release(id, bytes)
		return 0, &core.OverloadedError{
			Detail: fmt.Sprintf("%d operations with %d bytes are in flight, the limits are %d operations and %d bytes (operations.limit and operations.bytes)",
				count, sum, rt.MaxOperations, rt.MaxBytes),
			RetryAfter: core.RetryAfter,
		}
	}
	rt.retries.Earn()
	return others, nil
}

// Release ends an operation that Admit accepted.
func (rt *Runtime) Release(key []byte, bytes int) {
	rt.shares.Release(hotkey.IDOf("", key), bytes)
	rt.admitted.Release(bytes)
}

// Admitted returns the number of admitted operations and their total size.
func (rt *Runtime) Admitted() (operations, bytes int64) { return rt.admitted.Load() }
