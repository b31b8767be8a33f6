package quorum

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// A key without a record may have been reaped, so an attempt that is not younger than the floor
// must not be applied to it.
func TestAttemptBeforeReapingFloor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		c.floor.Time = 100
		co := c.coordinator(1)
		for i, try := range []struct {
			since, at       distrib.Timestamp
			retried, stored bool
		}{
			{since: 100, at: 200},
			{since: 100, at: 200, retried: true},
			{since: 0, at: 200, retried: true},
			{since: 50, at: 50, retried: true},
			{since: 50, at: 50, stored: true}, // the coordinator's clock is behind the floor
			{since: 101, at: 200, retried: true, stored: true},
		} {
			for _, overwrite := range []bool{false, true} {
				key := []byte{byte(i), map[bool]byte{true: 1}[overwrite]}
				o := WriteOptions{Op: distrib.OpID{1}, Since: try.since, Retried: try.retried, Overwrite: overwrite}
				_, err := co.Put(t.Context(), key, distrib.Value{Time: try.at}, o)
				status, _, statusErr := co.OpStatus(t.Context(), key, o.Op, o.Since)
				require.NoError(t, statusErr)
				if try.stored {
					require.NoError(t, err, "%+v", try)
					require.Equal(t, Committed, status)
				} else {
					require.ErrorIs(t, err, core.ErrHistoryExpired, "%+v", try)
					require.Equal(t, HistoryExpired, status)
				}
			}
		}
		c.wait()
	})
}
