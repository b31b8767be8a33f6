package clienttest

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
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

// TestOverloadKeepsLock fills the holder's client with operations that hang, until it sheds load.
// It then fills all nodes with contenders for the lock.
func TestOverloadKeepsLock(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		c := s.openWith(client.Options{MaxInFlight: 2})
		lock, err := c.Lock(t.Context(), keyA, client.LockOptions{TTL: 3 * time.Second})
		require.NoError(t, err)
		s.filterSteps(func(_ uint64, key []byte, _ register.RequestKind) bool {
			return !strings.HasPrefix(string(key), "hangs")
		})
		var shed atomic.Bool
		for i := range 500 {
			go func() {
				_, err := c.Get(t.Context(), fmt.Append(nil, "hangs", i), client.GetOptions{Level: client.Level{Consistency: client.Linearizable}})
				shed.CompareAndSwap(false, strings.Contains(err.Error(), admission.Shedding))
			}()
			time.Sleep(30 * time.Millisecond)
		}
		require.True(t, shed.Load())
		for _, n := range s.nodes {
			for range n.runtime.MaxOperations {
				_, _ = n.runtime.Admit(keyA, 0, true) // contenders
			}
		}
		time.Sleep(5 * time.Second)
		require.NoError(t, lock.Unlock(t.Context()))
	})
}
