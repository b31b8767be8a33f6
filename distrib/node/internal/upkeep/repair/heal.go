package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of healing
//
//  1. A read, a compaction, the scrub or the startup finds corruption or an undecodable entry.
//  2. The node quarantines the damaged files, and durably records the affected key ranges. Its
//     replica refuses all reads, writes and Paxos requests in them. See package damage.
//  3. It starts a new topology epoch, and waits until the other nodes have finished the operations
//     of earlier ones. Every write that relies on the lost state has then reached its other
//     replicas. The new epoch also ends a reaping round whose markers may be lost.
//  4. It replaces its entries in each range with those of enough other owners to intersect every
//     majority that it belonged to. For registers, this is claim 8 of package register.
//  5. It durably removes the range from the record of step 2, and serves it again.
//
// A crash repeats steps 3 to 5 for the remaining ranges. A range with too few healthy owners stays
// at step 4, with its entries untouched, until they return or an operator accepts the loss.

// healer is the state of healing, of the scrub and of the periodic repair.
type healer struct {
	idle  chan struct{} // holds one element while heal is not running
	epoch uint64        // of step 3, or 0 if it has not begun; guarded by idle
	// nextQuarantine limits the share of time for which failing attempts close the store. It is
	// guarded by idle.
	nextQuarantine time.Time

	corruptions           atomic.Int64
	problem               atomic.Pointer[error] // why the last attempt failed; may be nil
	lastScrub, lastRepair atomic.Int64          // in Unix milliseconds
}

// StorageHealth describes the state of a node's store.
type StorageHealth struct {
	Corruptions   int64  // how often the node has quarantined files since its start
	Damaged       bool   // the node has found corruption and has not healed all of it
	DamagedRanges int    // the number of token ranges that its replica refuses to serve
	Stuck         bool   // too few healthy replicas remain for some of them
	Problem       string // describes the state if Damaged is set
	// These are the times at which the last scrub and the last repair of all ranges ended, or zero.
	// A node's first start counts as such a repair.
	LastScrub, LastFullRepair time.Time
}

// StorageHealth returns the current state of the store. It does not block.
func (s *Repairer) StorageHealth() StorageHealth {
	found, lost := s.opts.Store.Found(), s.opts.Store.Lost() // in this order, so that a quarantine cannot hide both
	h := StorageHealth{
		Corruptions: s.healer.corruptions.Load(), Damaged: found || !lost.Empty(),
		DamagedRanges: len(lost.Tokens()),
		LastScrub:     timeOf(s.healer.lastScrub.Load()), LastFullRepair: timeOf(s.healer.lastRepair.Load()),
	}
	switch problem := s.healer.problem.Load(); {
	case !h.Damaged:
	case problem != nil:
		h.Problem, h.Stuck = (*problem).Error(), errors.Is(*problem, errTooFewReplicas)
	case found:
		h.Problem = "quarantining corrupt files"
	default:
		h.Problem = fmt.Sprintf("restoring %d corrupt ranges from other replicas", h.DamagedRanges)
	}
	return h
}

func timeOf(millis int64) time.Time {
	if millis == 0 {
		return time.Time{}
	}
	return time.UnixMilli(millis)
}

const healedMessage = "healed: the node serves all of its ranges again after corruption"

// healLoop calls heal whenever the store is damaged. It retries less often as failures continue.
func (s *Repairer) healLoop(ctx context.Context) {
	const minWait, maxWait = tick / 4, 4 * tick
	if s.opts.Corruptions > 0 && !s.StorageHealth().Damaged { // the quarantine at startup lost no key
		s.opts.Logger.Info(healedMessage)
	}
	for wait := minWait; ctx.Err() == nil; {
		if !s.StorageHealth().Damaged || s.heal(ctx, false) == nil {
			wait = minWait
		} else {
			wait = min(wait+minWait, maxWait)
		}
		_ = sched.Sleep(ctx, s.sched, wait) // the loop checks ctx
	}
}

// heal makes one attempt at steps 2 to 5. If acceptLoss is true, it also restores the ranges that
// have too few healthy owners, from whatever remains.
func (s *Repairer) heal(ctx context.Context, acceptLoss bool) error {
	h := &s.healer
	if err := s.sched.Wait(ctx, h.idle, sched.Forever); err != nil {
		return err
	}
	defer sched.Notify(h.idle)
	var err error
	wasDamaged := s.StorageHealth().Damaged
	if began := s.sched.Now(); s.opts.Store.Found() && !began.Before(h.nextQuarantine) {
		h.problem.Store(nil)
		err = s.quarantine(ctx)
		if s.opts.Store.HasCorruptFiles() {
			h.nextQuarantine = s.sched.Now().Add(max(10*s.sched.Now().Sub(began), 10*tick))
		}
	}
	if lost := s.opts.Store.Lost(); err == nil && !lost.Empty() {
		err = s.healRanges(ctx, acceptLoss)
	}
	if wasDamaged && !s.StorageHealth().Damaged { // damaged versions need only the quarantine
		s.opts.Logger.Info(healedMessage)
	}
	last := h.problem.Load()
	switch {
	case err == nil:
		h.problem.Store(nil)
	case ctx.Err() == nil:
		if !errors.Is(err, errNotFenced) && (last == nil || (*last).Error() != err.Error()) {
			s.opts.Logger.Error("cannot heal the corruption yet; will retry", "error", err)
		}
		h.problem.Store(&err)
	}
	return cmp.Or(ctx.Err(), err)
}

// quarantine performs step 2.
func (s *Repairer) quarantine(ctx context.Context) error {
	if s.opts.Store.HasCorruptFiles() {
		s.opts.Logger.Error("found corruption in the store; quarantining the damaged files and restoring their ranges from other replicas")
	}
	if count, example := s.opts.Store.Undecodable(); count > 0 {
		s.opts.Logger.Error("found undecodable entries in the store; restoring their keys from other replicas; check the machine's memory",
			"entries", count, "example", example)
	}
	s.healer.corruptions.Add(1)
	return s.markLost(ctx, nil)
}

// markLost makes the replica refuse the damaged keys, and those in distrust.
func (s *Repairer) markLost(ctx context.Context, distrust damage.Keys) error {
	s.healer.epoch = 0
	g := s.opts.Store
	reload := func() error {
		if !mutants.Enabled(mutants.KeepDigestsOfLostRecords) {
			s.opts.Data.Digests.ForgetLost()
		}
		lost := g.Lost()
		if err := s.opts.Data.Versions.Load(g.Unguarded()); err != nil || !lost.Hints {
			return err
		}
		lost.Uncounted = true
		return g.SetLost(lost)
	}
	return g.Quarantine(ctx, reload, distrust...)
}

// countHints makes the hints usable again after a quarantine. It reads all of them, so it must not
// keep the rest of the store suspended.
func (s *Repairer) countHints() error {
	g := s.opts.Store
	lost := g.Lost()
	if !lost.Uncounted {
		return nil
	}
	if err := s.opts.Hints.Reload(g.Unguarded()); err != nil {
		return err
	}
	lost.Uncounted = false
	return g.SetLost(lost)
}

// errNotFenced means that step 3 has not finished.
var errNotFenced = errors.New("waiting for a new topology epoch, to restore corrupt ranges")

// fenceLostState performs step 3, and returns the other nodes that have reached the epoch. It does
// not wait for nodes that are down. As after a crash, such a node marks a write dirty if the write
// ends late.
func (s *Repairer) fenceLostState(ctx context.Context) (fenced []uint64, err error) {
	if s.healer.epoch == 0 {
		if err := s.startEpoch(ctx); err != nil {
			return nil, err
		}
		s.healer.epoch = s.epoch()
	}
	epoch := s.healer.epoch
	if oldest := s.opts.Rebalancer.OldestEpoch(); oldest < epoch {
		return nil, fmt.Errorf("this node has in-flight operations from epoch %d", oldest)
	}
	for _, id := range s.otherNodes(s.opts.Cluster.Topology()) {
		if s.opts.Gossip.Liveness(id) == core.Down {
			continue
		}
		if err := s.checkFenced(id, s.opts.Recoverer.Survey(ctx, []uint64{id})[id], epoch); err != nil {
			return nil, err
		}
		fenced = append(fenced, id)
	}
	return fenced, nil
}
