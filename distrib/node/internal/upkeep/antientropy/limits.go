package antientropy

import (
	"context"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
)

// Limits gives concurrent exchanges the memory bound of a single one. Together they repair
// mergeConcurrency small records at a time, and one large record or range. A nil *Limits limits
// nothing.
type Limits struct {
	scheduler    sched.Scheduler
	small, large chan struct{} // each holds its free permits
}

// NewLimits returns limits whose users wait through s.
func NewLimits(s sched.Scheduler) *Limits {
	l := &Limits{scheduler: s, small: make(chan struct{}, mergeConcurrency), large: make(chan struct{}, 1)}
	for range mergeConcurrency {
		l.small <- struct{}{}
	}
	l.large <- struct{}{}
	return l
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
	if err := l.scheduler.Wait(ctx, permits, sched.Forever); err != nil {
		return err
	}
	defer func() { permits <- struct{}{} }()
	return f()
}
