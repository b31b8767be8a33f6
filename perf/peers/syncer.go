package peers

import (
	"sync/atomic"
	"time"
)

// periodicSyncer syncs or flushes an engine's WAL at a fixed interval. It emulates Cambium's sync
// policies for peers that have no equivalent. A nil *periodicSyncer does nothing.
type periodicSyncer struct {
	dirty      atomic.Bool
	failed     atomic.Pointer[error]
	quit, done chan struct{}
}

// startSyncer starts a goroutine that calls work after each interval in which markDirty was called.
// The goroutine runs until stop is called or work fails.
func startSyncer(interval time.Duration, work func() error) *periodicSyncer {
	p := &periodicSyncer{quit: make(chan struct{}), done: make(chan struct{})}
	go func() {
		defer close(p.done)
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			select {
			case <-p.quit:
				return
			case <-tick.C:
			}
			if p.dirty.Swap(false) {
				if err := work(); err != nil {
					p.failed.Store(&err)
					return
				}
			}
		}
	}()
	return p
}

// markDirty records a write. It returns the error of an earlier sync, if one failed.
func (p *periodicSyncer) markDirty() error {
	if p == nil {
		return nil
	}
	if !p.dirty.Load() {
		p.dirty.Store(true)
	}
	if err := p.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// stop ends the goroutine. It returns the error of an earlier sync, if one failed.
func (p *periodicSyncer) stop() error {
	if p == nil {
		return nil
	}
	close(p.quit)
	<-p.done
	if err := p.failed.Load(); err != nil {
		return *err
	}
	return nil
}
