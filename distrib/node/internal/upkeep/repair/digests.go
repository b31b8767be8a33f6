package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

const (
	// defaultDigestLeafBytes is the most data that one stored digest covers. A node with less data
	// than this keeps no digests.
	defaultDigestLeafBytes = 16 << 20
	// digestRetryWait is the pause after a failed update.
	digestRetryWait = 10 * tick
	// A recheck covers the ring in steps of recheckInterval, but in at least minRecheckSteps.
	recheckInterval = time.Minute
	minRecheckSteps = 64
)

// LoadDigests must be called before the first write to data. leafBytes is Options.DigestLeafBytes.
func LoadDigests(data *replica.Replica, leafBytes int64) error {
	return data.Digests.Load(cmp.Or(leafBytes, defaultDigestLeafBytes))
}

// digestLoop keeps the index of versions and the stored digests complete until ctx is done. See
// package replica.
func (s *Repairer) digestLoop(ctx context.Context) {
	if !s.needsDigests() { // a small store can afford to look for offline edits after every start
		s.opts.Data.Recheck(0, math.MaxUint64)
	}
	for wait := time.Duration(0); sched.Sleep(ctx, s.sched, wait) == nil; {
		wait = tick
		err := cmp.Or(s.updateIndexes(ctx), s.recheckIfDue(ctx))
		onlyLost := errors.Is(err, damage.ErrLost) // a retry reads nothing until the range is healed
		if err != nil && !onlyLost && ctx.Err() == nil {
			s.logError("failed to update the versions and digests for repair; will retry", err)
			wait = digestRetryWait
		}
	}
}

// updateIndexes completes the versions first, so that the digests need no values.
func (s *Repairer) updateIndexes(ctx context.Context) error {
	return cmp.Or(s.indexVersions(ctx), s.updateDigests(ctx))
}

// updateDigests computes the missing digests, which can take hours.
func (s *Repairer) updateDigests(ctx context.Context) error {
	if !s.needsDigests() {
		return nil
	}
	return s.opts.Data.Digests.Update(s.opts.Digests.Pace(ctx))
}

func (s *Repairer) needsDigests() bool {
	return s.opts.Data.Digests.Active() || s.opts.DigestLeafBytes != 0 || s.opts.Store.DiskBytes() > defaultDigestLeafBytes
}

// recheckIfDue recomputes each digest and its versions once per RepairInterval, so that the
// periodic repair also finds changes that bypassed the node, such as an offline edit of its store.
//
// Each call takes at most one step, because requests in the step's range load values. A node does
// not make up for its downtime, because that would read much of the store after an outage.
func (s *Repairer) recheckIfDue(ctx context.Context) error {
	if s.opts.RepairInterval <= 0 || !s.opts.Data.Digests.Active() {
		return nil
	}
	steps := max(s.opts.RepairInterval/recheckInterval, minRecheckSteps)
	now := s.opts.Now()
	p, err := s.loadSchedule(recheckSchedule)
	if err != nil || !p.isDue(now, s.opts.RepairInterval/steps) {
		return err
	}
	if p.Since != 0 {
		last := p.Next + min(math.MaxUint64/uint64(steps), math.MaxUint64-p.Next)
		s.opts.Data.Recheck(p.Next, last)
		err = s.updateIndexes(ctx)
		if ctx.Err() != nil {
			return err // the next start repeats the step
		}
		// An error or a damaged range leaves versions unchecked. The pass continues, and digestLoop
		// retries them.
		if err := s.opts.Data.Versions.SaveUnindexed(); err != nil {
			return fmt.Errorf("save the unchecked versions: %w", err)
		}
		p.Next = last + 1 // wraps around
	}
	p.Since = now.UnixMilli()
	return cmp.Or(err, s.saveSchedule(recheckSchedule, p))
}
