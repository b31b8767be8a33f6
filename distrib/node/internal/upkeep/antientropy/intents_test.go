package antientropy

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
)

// TestIntents checks that an intent becomes a dirty bucket only in a crash, and only while it is in
// use.
func TestIntents(t *testing.T) {
	const token, bucketSlots = 5 << 56, 1 << (slotBits - bucketBits)
	store := storetest.NewMem()
	d, err := OpenDirty(store, nil)
	require.NoError(t, err)
	afterCrash := func(keep int) int {
		d, err := OpenDirty(store.Crash(keep), nil)
		require.NoError(t, err)
		return d.Count()
	}
	require.False(t, d.RenewIntent(token))
	require.NoError(t, d.RecordIntent(token))
	require.Zero(t, d.Count())
	require.Equal(t, bucketSlots, afterCrash(0))

	for range 2 * intentLifetime {
		require.NoError(t, d.AgeIntents())
		require.True(t, d.RenewIntent(token+1))
	}
	require.NoError(t, d.Mark(0))
	require.Equal(t, bucketSlots+1, afterCrash(store.Unsynced()), "a mark must not erase the intent")
	for range intentLifetime {
		require.NoError(t, d.AgeIntents())
	}
	require.False(t, d.RenewIntent(token))
	require.Equal(t, 1, afterCrash(store.Unsynced()))

	require.NoError(t, d.RecordIntent(token))
	require.NoError(t, d.DropIntents())
	require.Equal(t, 1, afterCrash(store.Unsynced()))
}
