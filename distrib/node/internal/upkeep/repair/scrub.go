package repair

import (
	"context"
	"errors"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// scrubRetryWait is the pause after a scrub has failed for a reason other than corruption.
const scrubRetryWait = time.Minute

// errAwaitsQuarantine means that the scrub can continue once the damaged files are quarantined.
var errAwaitsQuarantine = errors.New("the scrub waits for a quarantine")

// scrubLoop scrubs the store whenever ScrubInterval has passed since the end of the last scrub,
// until ctx is done. It continues a scrub that a restart or a quarantine has interrupted.
func (s *Repairer) scrubLoop(ctx context.Context) {
	p, err := s.loadSchedule(scrubSchedule)
	s.logError("the scrub starts from the beginning", err)
	s.healer.lastScrub.CompareAndSwap(0, p.Since)
	if mutants.Enabled(mutants.SkipInterruptedFile) && p.Scrub.Bytes > 0 {
		p.Scrub.NextFile++
	}
	var saved time.Time
	progress := func(position damage.ScrubPosition) {
		p.Scrub = position
		if now := s.sched.Now(); now.Sub(saved) >= tick && p.Since == s.healer.lastScrub.Load() {
			saved = now
			_ = s.saveSchedule(scrubSchedule, p) // an older position only repeats some work
		}
	}
	for wait := tick; sched.Sleep(ctx, s.sched, wait) == nil; {
		wait = tick
		if ended := s.healer.lastScrub.Load(); ended != p.Since { // in this loop or in a manual repair
			p = schedule{Since: ended}
		}
		if !p.isDue(s.opts.Now(), s.opts.ScrubInterval) {
			continue
		}
		if err := s.scrub(ctx, p.Scrub, progress); err != nil && !errors.Is(err, errAwaitsQuarantine) {
			wait = min(scrubRetryWait, s.opts.ScrubInterval)
		}
	}
}

// scrubAll scrubs the whole store now. It gives up after healWait without any progress.
func (s *Repairer) scrubAll(ctx context.Context) error {
	var position damage.ScrubPosition
	advanced := s.sched.Now()
	progress := func(p damage.ScrubPosition) {
		if p != position {
			position = p
			advanced = s.sched.Now()
		}
	}
	for {
		err := s.scrub(ctx, position, progress)
		if !errors.Is(err, errAwaitsQuarantine) || s.sched.Now().Sub(advanced) > healWait || sched.Sleep(ctx, s.sched, tick/10) != nil {
			return err
		}
	}
}

// scrub searches the store from a position on for corruption, which healLoop then heals. If it
// finds none, it records the end of the scrub. It logs its errors.
func (s *Repairer) scrub(ctx context.Context, from damage.ScrubPosition, progress func(damage.ScrubPosition)) error {
	store, ok := s.opts.Store.Unguarded().(damage.Salvager)
	if !ok {
		return nil
	}
	before := s.healer.corruptions.Load()
	if s.opts.Store.Found() {
		return errAwaitsQuarantine
	}
	err := store.Verify(ctx, from, progress)
	switch {
	case err == nil:
		now := s.opts.Now().UnixMilli()
		s.healer.lastScrub.Store(now)
		s.logError("a restart will repeat a part of the scrub", s.saveSchedule(scrubSchedule, schedule{Since: now}))
	case s.opts.Store.Found() || s.healer.corruptions.Load() != before:
		return errAwaitsQuarantine
	case ctx.Err() == nil:
		s.logError("failed to scrub the store; check the disk", err)
	}
	return err
}
