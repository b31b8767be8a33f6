// Package pacing balances the application's writes and the background work of a database.
//
//   - Throughput estimates the speed of flushes and compactions.
//   - WriteController turns their backlog into an allowed write rate.
//   - Pacer holds one flush or compaction to a duty cycle.
//   - RateLimiter limits the bytes that all compactions together write.
//
// The package reads no state of the database. The engine passes its measurements in. Throughput,
// Pacer and RateLimiter are safe for concurrent use.
package pacing

import (
	"context"
	"sync"
	"time"
)

const (
	// MinDutyCycle is the lowest fraction of the time that most paced work runs.
	MinDutyCycle = 0.25
	// MinRoutineDutyCycle replaces MinDutyCycle for compactions that only keep up with the writes.
	MinRoutineDutyCycle = 0.04
	// TimerGranularity is the shortest useful sleep.
	TimerGranularity = time.Millisecond
	// maxPause limits a pause, because a slow disk or a busy CPU can stretch the work before it.
	// The limit grows as the duty cycle falls below MinDutyCycle.
	maxPause = 10 * time.Millisecond
)

// DutyCycle returns the fraction of the time that background work should run. writes is the rate of
// incoming writes and rate is the throughput of the work while it runs, both in bytes per second.
// Without a backlog, the result is twice the fraction needed to keep up, but at least floor. It
// rises to 1 as backlog goes from 0 to 1.
func DutyCycle(floor, writes, rate, backlog float64) float64 {
	return min(1, max(floor, 2*writes/rate)/max(floor, 1-backlog))
}

// Pacer holds one flush or compaction to a duty cycle by pausing it. It is the compaction.Limiter
// of a flush, which has no limit on bytes.
type Pacer struct {
	task  *Task
	share func() float64 // returns the present duty cycle
	sleep func(context.Context, time.Duration) error

	mu   sync.Mutex // guards last
	last time.Time  // start of the work that needs the next pause; may be in the future
}

// NewPacer returns a pacer that lets t run for the fraction share() of the time.
func NewPacer(t *Task, share func() float64) *Pacer {
	return &Pacer{task: t, share: share, sleep: Sleep, last: time.Now()}
}

// Wait sleeps long enough that the work since the last pause makes up the fraction share() of the
// elapsed time. See maxPause for the longest pause. Wait defers pauses shorter than
// TimerGranularity until they add up. It returns early with an error if ctx is done.
//
// If all CPUs are busy, a pause can end late. Wait then delays the next one to keep the duty cycle.
func (p *Pacer) Wait(ctx context.Context, _ int) error {
	s := p.share()
	p.mu.Lock()
	d := time.Duration(min(float64(maxPause)*max(1, MinDutyCycle/s), float64(time.Since(p.last))*(1-s)/s))
	p.mu.Unlock()
	if d < TimerGranularity {
		return nil
	}
	p.task.owner.excludePause(p.task, d)
	start := time.Now()
	err := p.sleep(ctx, d)
	late := max(0, time.Since(start)-d)
	p.restart(time.Duration(min(float64(late)*s/(1-s), float64(maxPause))))
	return err
}

// restart forgets the work so far, and lets the work run for credit without a pause.
func (p *Pacer) restart(credit time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if next := time.Now().Add(credit); next.After(p.last) {
		p.last = next
	}
}
