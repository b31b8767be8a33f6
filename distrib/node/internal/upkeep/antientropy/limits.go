package antientropy

import (
	"context"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
)

// Limits bounds the memory of the exchanges that share it. Together they repair mergeConcurrency
// small records at a time, and either one large record or one copied range.
type Limits struct {
	small, large chan struct{} // each holds its free slots
}

// NewLimits returns limits with all slots free.
func NewLimits() *Limits {
	l := &Limits{small: make(chan struct{}, mergeConcurrency), large: make(chan struct{}, 1)}
	for range mergeConcurrency {
		l.small <- struct{}{}
	}
	l.large <- struct{}{}
	return l
}

// withSlot calls f while it holds one of slots.
func (x *exchange) withSlot(ctx context.Context, slots chan struct{}, f func() error) error {
	if err := x.opts.Scheduler.Wait(ctx, slots, sched.Forever); err != nil {
		return err
	}
	defer func() { slots <- struct{}{} }()
	return f()
}
