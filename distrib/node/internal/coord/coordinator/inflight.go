package coordinator

import (
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
)

// Admit counts a new operation on key, as admission.Inflight.Acquire does. It also fails with the
// error of CanServe. Unlike package service, it sees forwarded operations, each key of a batch and
// the size of stored records.
func (rt *Runtime) Admit(key []byte, bytes int, force bool) (admission.Slot, error) {
	if err := rt.CanServe(); err != nil {
		return admission.Slot{}, err
	}
	slot, err := rt.admitted.Acquire(hotkey.IDOf("", key), bytes, force)
	if err == nil {
		rt.retries.Earn()
	}
	return slot, err
}

// Admitted returns the number of admitted operations and their total size.
func (rt *Runtime) Admitted() (operations, bytes int64) { return rt.admitted.Load() }
