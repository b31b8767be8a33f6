package repair

import (
	"context"
	"errors"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// salvagedStore has lost the keys in ranges, as after an offline repair.
type salvagedStore struct {
	*storetest.Mem
	ranges []damage.KeyRange
}

func (*salvagedStore) DiskBytes() int64 { return 0 }
func (s *salvagedStore) Damaged() bool  { return s.ranges != nil }

func (*salvagedStore) Verify(context.Context, damage.ScrubPosition, func(damage.ScrubPosition)) error {
	return nil
}

func (s *salvagedStore) Salvage(context.Context, func() error) ([]damage.KeyRange, error) {
	return s.ranges, nil
}

func (s *salvagedStore) Acknowledge() error {
	s.ranges = nil
	return nil
}

// No digest answers for a lost range, whether the node finds the damage while it runs or at its
// start, and whether or not it crashes afterwards.
func TestQuarantineDropsDigests(t *testing.T) {
	unpaced := func(int) error { return nil }
	open := func(store damage.Store) *node { return newCluster(t, 1).startOn(1, store) }
	store := &salvagedStore{Mem: storetest.NewMem()}
	running := open(store)
	for i := range 500 {
		_, err := running.Data.Merge(fmt.Append(nil, i), core.Record{{Dot: vclock.Dot{Counter: 1}, Value: distrib.Value{Data: []byte("v")}}}, core.SyncLater)
		require.NoError(t, err)
	}
	require.NoError(t, running.Data.Digests.Update(unpaced))
	lower, upper := core.TokenBounds(core.DataPrefix(), 1<<60+1<<57, 1<<61)
	require.NoError(t, store.DeleteRange(lower, upper, core.SyncNow))
	store.ranges = []damage.KeyRange{{Lower: lower, Upper: upper}}

	offline := open(&salvagedStore{store.Crash(0), store.ranges})
	require.NoError(t, running.quarantine(t.Context()))
	for _, s := range []*node{offline, running, open(&salvagedStore{Mem: store.Crash(0)})} {
		require.ErrorIs(t, s.Data.Digests.Update(unpaced), core.ErrDamaged)
		q := &core.RangeHashesRequest{Last: math.MaxUint64, Count: 64}
		_, err := s.Data.Digests.RangeHashes(q)
		require.ErrorIs(t, err, core.ErrDamaged)

		lost := s.opts.Store.Lost().Records
		require.NoError(t, s.opts.Store.SetLost(damage.Lost{Records: lost})) // healing restores the registers first
		require.NoError(t, s.Data.Rewriter(s.opts.Store.Unguarded(), core.SpaceData, lost).Rewrite(lost[0], nil, false))
		require.NoError(t, errors.Join(s.opts.Store.SetLost(damage.Lost{}), s.Data.Digests.Update(unpaced)))
		want, err := replica.New(replica.Options{Store: s.opts.Store, Prefix: core.DataPrefix()}).Digests.RangeHashes(q)
		require.NoError(t, err)
		got, err := s.Data.Digests.RangeHashes(q)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

// A node that cannot read its store within one interval must keep most of its index in service.
func TestSlowRecheckKeepsIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys = 1000
		s := newCluster(t, 1).start(1)
		for i := range keys {
			_, err := s.Data.Merge(fmt.Append(nil, i), core.Record{{Dot: vclock.Dot{Counter: 1}, Value: distrib.Value{Data: []byte("v")}}}, core.SyncLater)
			require.NoError(t, err)
		}
		require.NoError(t, errors.Join(s.indexVersions(t.Context()), s.Data.Digests.Update(func(int) error { return nil })))
		s.opts.RepairInterval = time.Hour
		s.opts.Digests.Throttle = func(ctx context.Context, _ int) error {
			require.Less(t, s.Data.Versions.Unindexed().Share(), 0.05)
			time.Sleep(10 * time.Minute)
			return ctx.Err()
		}
		before := s.Data.ValuesLoaded()
		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
		defer cancel()
		s.digestLoop(ctx)
		require.GreaterOrEqual(t, s.Data.ValuesLoaded()-before, int64(keys))
	})
}

// An offline edit leaves no mark, and the digests and versions hide it. The node's runs are shorter
// than one step of the recheck, and yet the periodic repair restores every key.
func TestRecheckSurvivesCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys = 500
		c := newCluster(t, 2)
		disk := storetest.NewMem()
		s := c.startOn(1, memStore{disk})
		for _, n := range []*node{s, c.start(2)} {
			mergeAll(t, n, keys, versionOf(1))
		}
		require.NoError(t, errors.Join(s.Data.Digests.Update(func(int) error { return nil }), s.restartRepairSchedule()))
		lower, upper := core.TokenBounds(core.DataPrefix(), 0, math.MaxUint64)
		require.NoError(t, disk.DeleteRange(lower, upper, core.SyncNow))
		for range minRecheckSteps + 1 {
			time.Sleep(time.Hour)
			s = c.startOn(1, memStore{disk})
			s.opts.RepairInterval = time.Hour
			disk = crashAfter(t, 3*time.Second, disk, s.digestLoop)
		}
		require.NoError(t, s.repairIfDue(t.Context()))
		page, err := s.Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Content: core.ListRecords, Limit: keys})
		require.NoError(t, err)
		require.Len(t, page.Entries, keys)
	})
}

// A step of the recheck corrects the versions before it stores its progress, and reads each value
// once.
func TestRecheckStepFinishesVersions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys = 100
		c := newCluster(t, 1)
		s := c.start(1)
		s.opts.RepairInterval = time.Hour
		mergeAll(t, s, keys, versionOf(1))
		require.NoError(t, s.Data.Digests.Update(func(int) error { return nil }))
		require.Equal(t, keys, c.valuesLoaded(func() {
			for range minRecheckSteps + 1 {
				time.Sleep(time.Hour)
				require.NoError(t, s.recheckIfDue(t.Context()))
				require.Empty(t, s.Data.Versions.Unindexed())
			}
		}))
	})
}
