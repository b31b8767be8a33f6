package repair

import (
	"context"
	"math"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
)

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
	p, err := s.loadSchedule(repairSchedule)
	if err != nil {
		return err
	}
	if p.Since == 0 {
		return s.restartRepairSchedule()
	}
	s.healer.lastRepair.Store(p.Since)
	if !p.isDue(s.opts.Now(), s.opts.RepairInterval) {
		return nil
	}
	sent := 0
	began := s.sched.Now()
	epoch := s.epoch()
	for _, task := range s.repairTasks(true) {
		if s.epoch() != epoch {
			return nil // the next call continues with the new owners
		}
		if task.tokens.Last < p.Next || task.planned.Nodes[0] != s.opts.Self.ID {
			continue
		}
		report, _ := s.repairOrMark(ctx, task) // repairLoop retries and logs a failure
		sent += report.Sent
		if task.tokens.Last == math.MaxUint64 { // p.Next would wrap around
			break
		}
		p.Next = task.tokens.Last + 1
		if err := s.saveSchedule(repairSchedule, p); err != nil { // before the pause, which can take minutes
			return err
		}
		if err := s.opts.Comparisons.Throttle(ctx, int(report.RangeBytes+report.Bytes)); err != nil {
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
	return s.saveSchedule(repairSchedule, schedule{Since: now})
}
