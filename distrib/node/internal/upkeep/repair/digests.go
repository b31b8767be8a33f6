package repair

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

const (
	// defaultDigestLeafBytes is the most data that one stored digest covers. A node with less data
	// than this keeps no digests.
	defaultDigestLeafBytes = 16 << 20
	// digestRetryWait is the pause after a failed update, for example of a range that is lost.
	digestRetryWait = 10 * tick
	// digestExpiryInterval is the time that one call of expireDigests covers.
	digestExpiryInterval = time.Minute
)

// LoadDigests must be called before the first write to data. leafBytes is Options.DigestLeafBytes.
func LoadDigests(data *replica.Replica, leafBytes int64) error {
	return data.LoadDigests(cmp.Or(leafBytes, defaultDigestLeafBytes))
}

// digestLoop keeps the index of versions and the stored digests complete until ctx is done. See
// package replica.
func (s *Repairer) digestLoop(ctx context.Context) {
	if !s.needsDigests() { // a small store can afford to look for offline edits after every start
		s.opts.Data.Recheck(0, math.MaxUint64)
	}
	expired := s.opts.Now()
	for wait := time.Duration(0); sched.Sleep(ctx, s.sched, wait) == nil; {
		wait = tick
		if now := s.opts.Now(); now.Sub(expired).Abs() >= digestExpiryInterval && s.opts.Data.HasDigests() {
			expired = s.expireDigests(expired, now)
		}
		err := s.indexVersions(ctx) // first, so that the digests need no values
		if s.needsDigests() {
			err = cmp.Or(err, s.updateDigests(ctx))
		}
		if err != nil && ctx.Err() == nil {
			s.logError("failed to update the versions and digests for repair; will retry", err)
			wait = digestRetryWait
		}
	}
}

var errUpgraded = errors.New("the cluster version has changed")

// updateDigests computes the missing digests, which can take hours. It returns early when an
// upgrade is finalized, so that the index of versions is built first.
func (s *Repairer) updateDigests(ctx context.Context) error {
	before := s.opts.Topology().ClusterVersion()
	pace := s.opts.Digests.Pace(ctx)
	err := s.opts.Data.UpdateDigests(func(bytes int) error {
		if s.opts.Topology().ClusterVersion() != before {
			return errUpgraded
		}
		return pace(bytes)
	})
	if errors.Is(err, errUpgraded) {
		return nil
	}
	return err
}

func (s *Repairer) needsDigests() bool {
	return s.opts.Data.HasDigests() || s.opts.DigestLeafBytes != 0 || s.opts.Store.DiskBytes() > defaultDigestLeafBytes
}

// expireDigests has each digest and its versions recomputed once per RepairInterval, so that the
// periodic repair also finds changes that bypassed the node, such as an offline edit of its store.
//
// It takes only one step even if the node is behind, because requests in an expired range load
// values. It returns the time that it has reached.
func (s *Repairer) expireDigests(from, now time.Time) (to time.Time) {
	to = from.Add(digestExpiryInterval)
	for _, span := range tokensDue(from, to, s.opts.RepairInterval) {
		s.opts.Data.Recheck(span[0], span[1])
	}
	if now.Before(to) { // the clock has stepped back
		return now
	}
	return to.Add(now.Sub(to).Truncate(s.opts.RepairInterval)) // skipping whole passes skips no token
}

// tokensDue returns the inclusive token ranges that a cursor passes between two times, if it moves
// around the ring once per interval. Its position depends only on the time, so a restart does not
// reset it.
func tokensDue(from, to time.Time, interval time.Duration) [][2]uint64 {
	if interval <= 0 || !from.Before(to) {
		return nil
	}
	position := func(t time.Time) uint64 {
		return uint64(t.UnixNano()) % uint64(interval) * (math.MaxUint64 / uint64(interval))
	}
	switch first, last := position(from), position(to); {
	case to.Sub(from) >= interval:
		return [][2]uint64{{0, math.MaxUint64}}
	case first > last:
		return [][2]uint64{{first, math.MaxUint64}, {0, last}}
	default:
		return [][2]uint64{{first, last}}
	}
}
