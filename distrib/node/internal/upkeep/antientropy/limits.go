package antientropy

import (
	"context"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
)

// Limits gives concurrent exchanges the memory bound of a single one. Together they repair
// mergeConcurrency small records at a time, and one large record or range. A nil *Limits limits
// nothing.
type Limits struct {
	small, large sched.Semaphore
}

// NewLimits returns limits whose users wait through s.
func NewLimits(s sched.Scheduler) *Limits {
	return &Limits{small: sched.NewSemaphore(s, mergeConcurrency), large: sched.NewSemaphore(s, 1)}
}

// Run calls f once there is room for records of the given size. It fails without calling f if ctx
// is done first. f must not call Run.
func (l *Limits) Run(ctx context.Context, bytes int64, f func() error) error {
	if l == nil {
		return f()
	}
	permits := l.small
	if bytes > largeRecordBytes {
		permits = l.large
	}
	if err := permits.Acquire(ctx); err != nil {
		return err
	}
	defer permits.Release()
	return f()
}
