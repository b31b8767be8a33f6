package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// Linearizable writes leave no hints. Each key that a stopped node has missed is a dirty range of
// its own, whose repair takes several round trips.
func TestRepairOfScatteredKeysAcrossSites(t *testing.T) {
	const keys, meanRoundTrip = 2000, 60 * time.Millisecond
	s := newTxnScript(t, keys)
	s.c.kill(0)
	s.run(s.now + 10*time.Second)
	written := 0
	for _, key := range s.keys {
		s.start(s.a, putRequest(key), func(r *api.SessionResponse) {
			require.Nil(t, r.GetFailure())
			written++
		})
		s.run(s.now + time.Millisecond)
	}
	s.until("the puts end", func() bool { return written == keys })
	s.run(s.now + 5*time.Second)
	s.maxDelay = meanRoundTrip
	began := s.now
	s.c.start()
	for !s.c.healthy() || s.pendingWork() != "" {
		require.Less(t, s.now-began, 25*time.Second, "in simulated time: %s", s.pendingWork())
		s.run(s.now + time.Second)
	}
}
