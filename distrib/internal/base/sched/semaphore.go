package sched

import "context"

// Semaphore is a counting semaphore that waits through a Scheduler.
type Semaphore struct {
	s       Scheduler
	permits chan struct{} // holds the free permits
}

// NewSemaphore returns a Semaphore with n permits.
func NewSemaphore(s Scheduler, n int) Semaphore {
	permits := make(chan struct{}, n)
	for range n {
		permits <- struct{}{}
	}
	return Semaphore{s, permits}
}

// Acquire waits for a permit. It fails without one if ctx is done first.
func (s Semaphore) Acquire(ctx context.Context) error { return s.s.Wait(ctx, s.permits, Forever) }

// Release returns a permit that Acquire has granted. An extra call may block forever.
func (s Semaphore) Release() { s.permits <- struct{}{} }
