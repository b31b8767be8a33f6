package admission

import (
	"context"

	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
)

// An Allowance has allowanceSlots, each for an operation of at most allowanceSlotBytes.
const allowanceSlots, allowanceSlotBytes = 64, 64 << 10

// Allowance keeps overload from taking a lock from its holder. It has a few slots for the swaps
// that expect WrittenBy, which renew and release locks. A swap with a slot skips the Shedder and
// may exceed the in-flight limits. A swap without one is admitted like any other operation.
//
// The Go client, the service and the linearizable coordinator each have an Allowance. They exclude
// swaps with an attempt number, which belong to Client.Update and could crowd out the locks.
type Allowance struct{ slots Inflight }

// NewAllowance returns an Allowance whose slots are free.
func NewAllowance() *Allowance { return &Allowance{Inflight{MaxOperations: allowanceSlots}} }

// Take returns a slot for an operation of the given size, or the zero Slot. owner identifies its
// key or its session, which gets at most half of the slots that the others leave.
func (a *Allowance) Take(owner hotkey.ID, bytes int) (slot Slot) {
	if bytes <= allowanceSlotBytes {
		slot, _ = a.slots.Acquire(owner, 0, false)
	}
	return slot
}

type continuationKey struct{}

// WithContinuation returns a context for the operations of a command that has been admitted as a
// whole. No node sheds them. The in-flight limits count them, but reject them only if they fetch a
// large stored record. The caller must therefore bound their number and the size of their values.
func WithContinuation(ctx context.Context) context.Context {
	return context.WithValue(ctx, continuationKey{}, true)
}

// IsContinuation reports whether ctx is derived from WithContinuation.
func IsContinuation(ctx context.Context) bool { return ctx.Value(continuationKey{}) != nil }
