package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
)

// healWait limits how long a manual repair waits for damaged replicas without any progress.
const healWait = 30 * time.Second

// Repair runs a manual repair of the dirty ranges or of all owned ranges. It calls send after each
// range, and returns a gRPC status. It repairs the ranges that have a damaged replica last, to give
// that replica time to heal.
func (s *Repairer) Repair(ctx context.Context, r *api.RepairRequest, send func(*api.RepairProgress) error) error {
	began := s.sched.Now()
	var scrubErr error
	if r.All {
		scrubErr = s.scrubAll(ctx)
	}
	if r.AcceptLoss {
		for end := s.sched.Now().Add(healWait); s.heal(ctx, true) != nil && ctx.Err() == nil && s.sched.Now().Before(end); {
			_ = sched.Sleep(ctx, s.sched, tick/10) // the loop checks ctx
		}
	}
	tasks := s.repairTasks(r.All)
	if r.All { // kvctl calls every node
		tasks = slices.DeleteFunc(tasks, func(t repairTask) bool { return !slices.Contains(t.planned.Nodes, s.opts.Self.ID) })
	}
	// A rebuild tracks its progress in the dirty set, and would mistake these ranges for repaired.
	m := &manualRepair{Repairer: s, send: send, left: tasks, clears: !r.All && s.state().Rebuild == recovery.RebuildNone}
	m.kept = s.keptSlots(s.opts.Dirty.Count() >= minDelegatedSlots || s.state().Rebuild == recovery.RebuildFromAll)
	m.progress.TotalRanges = uint64(len(tasks))
	if m.clears {
		for _, task := range tasks {
			s.opts.Dirty.BeginRepair(task.tokens)
		}
		defer func() {
			for _, task := range m.left { // a slot may span two tasks, and stays dirty until both have finished
				s.logError("failed to mark unrepaired ranges dirty", s.opts.Dirty.EndRepair(false, task.tokens))
			}
		}()
	}
	if err := cmp.Or(m.run(ctx), scrubErr); err != nil {
		m.progress.Error = err.Error()
		if err := send(&m.progress); err != nil {
			return err
		}
		return status.Errorf(codes.Unavailable, "repaired %d of %d ranges: %v", m.progress.Ranges, m.progress.TotalRanges, err)
	}
	if r.All {
		s.logError("failed to record the time of the repair", s.restartRepairSchedule())
	}
	s.opts.Logger.Info("manual repair finished", "ranges", m.progress.Ranges, "sent", m.progress.Sent, "took", s.sched.Now().Sub(began))
	return nil
}

// manualRepair is the state of one call of Repair.
type manualRepair struct {
	*Repairer
	send     func(*api.RepairProgress) error
	left     []repairTask
	clears   bool          // the tasks were passed to Dirty.BeginRepair
	kept     damage.Tokens // the slots that are not delegated; kvctl's second round repairs the others
	progress api.RepairProgress
}

// run repairs the ranges, and waits until this node has healed any damage of its own.
func (m *manualRepair) run(ctx context.Context) error {
	for end := (time.Time{}); ; {
		before := len(m.left)
		err := m.pass(ctx)
		if h := m.StorageHealth(); h.Damaged && (err == nil || errors.Is(err, linear.ErrTooLarge)) {
			err = fmt.Errorf("%w: %s", core.ErrDamaged, h.Problem)
		}
		if end.IsZero() || len(m.left) < before {
			end = m.sched.Now().Add(healWait)
		}
		if !errors.Is(err, core.ErrDamaged) || m.sched.Now().After(end) || sched.Sleep(ctx, m.sched, tick/2) != nil {
			return err
		}
	}
}

// pass attempts the remaining tasks. It continues past an oversized key and past a failed replica,
// whose other tasks it skips. It prefers to return core.ErrDamaged, which run retries.
func (m *manualRepair) pass(ctx context.Context) error {
	var damaged, nodeFailure, oversized error
	failedNodes := map[uint64]bool{} // each further range of such a node could cost a timeout
	for i := 0; i < len(m.left); {
		task := m.left[i]
		if slices.ContainsFunc(task.planned.Nodes, func(id uint64) bool { return failedNodes[id] }) {
			i++
			continue
		}
		report, err := m.repairOrDelegate(ctx, task)
		m.progress.Compared += uint64(report.Compared)
		m.progress.Listed += uint64(report.Listed)
		m.progress.Sent += uint64(report.Sent)
		if err != nil {
			switch nodeErr, ok := errors.AsType[*antientropy.NodeError](err); {
			case errors.Is(err, core.ErrDamaged):
				damaged = err
			case ok && ctx.Err() == nil:
				failedNodes[nodeErr.Node] = true
				nodeFailure = err
			case errors.Is(err, linear.ErrTooLarge):
				oversized = err
			default:
				return err
			}
			i++
			continue
		}
		m.left = slices.Delete(m.left, i, i+1)
		if m.clears {
			m.logError("failed to record the result of a repair", m.opts.Dirty.EndRepair(true, task.tokens))
		}
		m.progress.Ranges++
		if err := m.send(&m.progress); err != nil {
			return err
		}
	}
	return cmp.Or(damaged, nodeFailure, oversized)
}

// repairOrDelegate repairs the kept parts of a task, and delegates the rest. If a delegation fails,
// it repairs the whole task.
func (m *manualRepair) repairOrDelegate(ctx context.Context, task repairTask) (total antientropy.Report, _ error) {
	for _, r := range (damage.Tokens{task.tokens}).Without(m.kept) {
		if len(m.delegateRange(ctx, r, map[uint64]bool{})) > 0 {
			return m.repairOrMark(ctx, task)
		}
	}
	for _, r := range m.kept.Within(task.tokens) {
		report, err := m.repairOrMark(ctx, repairTask{r, task.planned})
		total.Add(report)
		if err != nil {
			return total, err
		}
	}
	return total, nil
}

// repairOrMark synchronizes the current owners of a task's range. If that fails, it marks the range
// dirty.
func (s *Repairer) repairOrMark(ctx context.Context, task repairTask) (antientropy.Report, error) {
	v, release := s.opts.Rebalancer.View() // records must not move under an outdated topology
	defer release()
	var total antientropy.Report
	for _, segment := range ring.Overlapping(v.Segments(), task.tokens.First, task.tokens.Last) {
		if segment.Last.Compare(task.planned.First) < 0 || segment.First.Compare(task.planned.Last) > 0 {
			continue // a neighbor that shares only the high 64 bits of a bound
		}
		first, last := max(task.tokens.First, segment.First.Hi), min(task.tokens.Last, segment.Last.Hi)
		report, err := s.exchange(ctx, segment.Nodes, first, last, recovery.RebuildNone, nil)
		total.Add(report)
		if err == nil {
			err = s.spreadDecisions(ctx, segment.Nodes, first, last, nil)
		}
		if errors.Is(err, core.ErrDamaged) {
			s.repairAroundDamage(ctx, segment.Nodes, ring.Span{First: first, Last: last}, nil)
		}
		if err != nil {
			s.logError("failed to mark an unrepaired range dirty", s.opts.Dirty.MarkRange(task.tokens))
			return total, err
		}
	}
	return total, nil
}

// repairTask is a token range to repair.
type repairTask struct {
	tokens ring.Span
	// planned is the segment that contained the range when the repair began. A topology change may
	// have split the segment or replaced its owners since.
	planned ring.Segment
}

// repairTasks splits the whole ring, or only its dirty ranges, into tasks. It includes the ranges
// that another repair is working on, because that repair may finish later or fail. It also
// includes the ranges whose linearizable decisions a rebuild has deferred.
func (s *Repairer) repairTasks(all bool) (list []repairTask) {
	// Read the mode before the dirty set. A rebuild marks the deferred ranges just before it ends.
	deferred := s.dirtyAfterRebuild(s.state().Rebuild)
	nextDirty := s.opts.Dirty.Unrepaired(deferred...) // one snapshot, so that the tasks cover whole slots
	for _, segment := range s.placement().Segments() {
		for first := segment.First.Hi; ; {
			slots := ring.Span{First: first, Last: min(segment.Last.Hi, first|(ring.ChunkTokens-1))}
			if !all {
				dirty, ok := nextDirty(first)
				if !ok || dirty.First > segment.Last.Hi {
					break
				}
				slots = ring.Span{First: max(first, dirty.First), Last: min(segment.Last.Hi, dirty.Last)}
			}
			list = append(list, repairTask{slots, segment})
			first = slots.Last + 1
			if slots.Last >= segment.Last.Hi {
				break
			}
		}
	}
	return list
}
