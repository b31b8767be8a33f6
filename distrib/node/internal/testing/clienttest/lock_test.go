package clienttest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
)

func requireFree(t *testing.T, s *simulatedCluster) {
	t.Helper()
	_, err := s.open().Lock(t.Context(), keyA, client.LockOptions{NoWait: true})
	require.NoError(t, err)
}

func TestReleaseOutlastsOutage(t *testing.T) {
	for name, giveUp := range map[string]func(context.Context, *simulatedCluster, *client.Client) error{
		"Lock": func(ctx context.Context, s *simulatedCluster, c *client.Client) error {
			s.onFirstAccept("", func(uint64) { s.cutResponses(true) })
			return errorOf(c.Lock(ctx, keyA, longLock))
		},
		"Unlock": func(ctx context.Context, s *simulatedCluster, c *client.Client) error {
			lock, err := c.Lock(ctx, keyA, longLock)
			require.NoError(s.t, err)
			s.makeUnavailable(string(keyA))
			return lock.Unlock(lock.Context())
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				require.ErrorIs(t, giveUp(ctx, s, s.open()), client.ErrTimeout)
				time.Sleep(time.Minute)
				s.cutResponses(false)
				s.filterSteps(nil)
				time.Sleep(time.Minute)
				requireFree(t, s)
			})
		})
	}
}

func TestUnlockAfterUnansweredRenewal(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		lock, err := s.open().Lock(t.Context(), keyA, client.LockOptions{TTL: 2 * time.Minute})
		require.NoError(t, err)
		time.Sleep(time.Second)
		s.onFirstAccept("", func(uint64) { s.cutResponses(true) })
		<-lock.Context().Done()
		s.cutResponses(false)
		require.ErrorIs(t, lock.Unlock(t.Context()), client.ErrLockLost)
		requireFree(t, s)
	})
}
