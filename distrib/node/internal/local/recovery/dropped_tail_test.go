package recovery

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

func startedStore(t *testing.T, rebuild Rebuild) (*storetest.Mem, *Tracker) {
	s := storetest.NewMem()
	_, err := MarkStarted(s, Identity{ClusterID: "c", ID: 1, Name: "n1"}, rebuild, core.SyncNow, 0)
	require.NoError(t, err)
	tracker, err := OpenTracker(s)
	require.NoError(t, err)
	return s, tracker
}

func afterDroppedTail(t *testing.T, s core.Store) StoredState {
	require.NoError(t, MarkDroppedTail(s))
	stored, err := Inspect(s)
	require.NoError(t, err)
	return stored
}

// TestDroppedTailKeepsStore drops the fsync of each entry that dates a store.
func TestDroppedTailKeepsStore(t *testing.T) {
	s, tracker := startedStore(t, RebuildNone)
	info := ClusterInfo{ClusterID: "c", ID: 1, HasPeers: true}
	requireKept := func() {
		t.Helper()
		decision, err := Decide(afterDroppedTail(t, s.DropLastSync()), "n1", info)
		require.NoError(t, err)
		require.Equal(t, Decision{Rebuild: RebuildFromAll, Dirty: true}, decision)
	}
	epochs, err := replica.NextIncarnation(s, 0)
	require.NoError(t, err)
	info.Incarnation = epochs.Incarnation()
	requireKept()

	require.NoError(t, errors.Join(tracker.RaiseFence(4), tracker.RaiseFence(5)))
	info.MinStoreEpoch = 5
	requireKept()

	require.NoError(t, MarkHandOff(s, 5))
	info.HandOff = core.HandOff{Stage: 5, End: 6}
	requireKept()
}

func TestDroppedTailAfterLoss(t *testing.T) {
	s, tracker := startedStore(t, RebuildFromAll)
	require.NoError(t, MarkLoss(s, &Loss{}))
	require.Equal(t, Lost, afterDroppedTail(t, s).Holding(), "the rebuild has not finished")

	require.NoError(t, errors.Join(tracker.SetRebuild(RebuildNone), tracker.MarkRestored()))
	require.Equal(t, Unverified, afterDroppedTail(t, s.DropLastSync()).Holding())

	// A rebuild after an ordinary crash does not bring the earlier loss back.
	require.NoError(t, tracker.SetRebuild(RebuildFromLive))
	require.Equal(t, Unverified, afterDroppedTail(t, s).Holding())
}
