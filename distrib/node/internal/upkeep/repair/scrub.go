package repair

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// firstScrubDelay is the time from the start to the first scrub. A node scrubs after every start,
// because its files may have been damaged while it was down.
const firstScrubDelay = 5 * time.Second

// scrubLoop scrubs the store periodically until ctx is done.
func (s *Repairer) scrubLoop(ctx context.Context) {
	for wait := firstScrubDelay; sched.Sleep(ctx, s.sched, min(wait, s.opts.ScrubInterval)) == nil; {
		wait = time.Minute
		if s.scrub(ctx) {
			wait = s.opts.ScrubInterval
		}
	}
}

// scrub searches the store for corruption, which healLoop then heals. It reports whether it has
// read the whole store.
func (s *Repairer) scrub(ctx context.Context) (complete bool) {
	store, ok := s.opts.Store.Unguarded().(damage.Salvager)
	if !ok {
		return true
	}
	before := s.healer.corruptions.Load()
	if err := store.Verify(ctx); err != nil && !errors.Is(err, core.ErrDamaged) {
		if ctx.Err() == nil && !s.opts.Store.Found() && s.healer.corruptions.Load() == before { // a quarantine interrupts it
			s.opts.Logger.Error("failed to scrub the store; check the disk", "error", err)
		}
		return false
	}
	s.healer.lastScrub.Store(s.opts.Now().UnixMilli())
	return true
}

// repairSchedule is the progress of the periodic repair. It is stored as JSON, so that frequent
// restarts neither postpone nor repeat a pass. Times are in Unix milliseconds.
type repairSchedule struct {
	Since int64  // when the last pass ended, or the node first started
	Next  uint64 // the first token that the current pass has not covered
}

var repairScheduleKey = append([]byte{byte(core.SpaceMeta)}, "repair"...)

// periodicRepairLoop runs a pass of the periodic repair whenever one is due, until ctx is done.
func (s *Repairer) periodicRepairLoop(ctx context.Context) {
	for ctx.Err() == nil {
		err := s.repairIfDue(ctx)
		if ctx.Err() == nil {
			s.logError("the periodic repair failed; will retry", err)
		}
		_ = sched.Sleep(ctx, s.sched, min(s.opts.RepairInterval/10, time.Minute)) // the loop checks ctx
	}
}

// repairIfDue compares the replicas of all ranges whose first owner is this node, so that the nodes
// together cover the ring once. It finds differences in ranges that are not dirty. A range
// that cannot be compared now becomes dirty.
func (s *Repairer) repairIfDue(ctx context.Context) error {
	var p repairSchedule
	b, err := s.opts.Store.Get(repairScheduleKey)
	if errors.Is(err, core.ErrNotFound) {
		return s.restartRepairSchedule()
	}
	if err == nil {
		err = json.Unmarshal(b, &p)
	}
	if err == nil {
		s.healer.lastRepair.Store(p.Since)
	}
	// Abs keeps a time from a fast clock from postponing the pass.
	if err != nil || s.opts.Now().Sub(time.UnixMilli(p.Since)).Abs() < s.opts.RepairInterval {
		return err
	}
	sent := 0
	began, epoch := s.sched.Now(), s.epoch()
	for _, task := range s.repairTasks(true) {
		if s.epoch() != epoch {
			return nil // the next call continues with the new owners
		}
		if task.tokens.Last < p.Next || task.planned.Nodes[0] != s.opts.Self.ID {
			continue
		}
		report, _ := s.repairOrMark(ctx, task) // repairLoop retries and logs a failure
		p.Next = task.tokens.Last + 1
		sent += report.Sent
		if err := errors.Join(s.opts.Comparisons.Throttle(ctx, int(report.RangeBytes+report.Bytes)), s.saveRepairSchedule(p)); err != nil {
			return err
		}
	}
	s.opts.Logger.Info("periodic repair finished", "sent", sent, "took", s.sched.Now().Sub(began))
	return s.restartRepairSchedule()
}

// restartRepairSchedule records that a pass has ended, or that the node is new.
func (s *Repairer) restartRepairSchedule() error {
	now := s.opts.Now().UnixMilli()
	s.healer.lastRepair.Store(now)
	return s.saveRepairSchedule(repairSchedule{Since: now})
}

func (s *Repairer) saveRepairSchedule(p repairSchedule) error {
	b, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return s.opts.Store.Apply([]core.Op{{Key: repairScheduleKey, Value: b}}, core.SyncLater)
}
