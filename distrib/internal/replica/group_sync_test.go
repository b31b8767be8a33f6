package replica

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
)

// TestStepsAreTold: what a step has changed may be told once a sync that began after it has ended, and so may what a later step
// has seen of it. Others need not wait.
func TestStepsAreTold(t *testing.T) {
	r := start(t, storetest.NewMem(), 1)
	durable := func(key string, q register.Request) bool {
		t.Helper()
		_, durable, err := r.Step([]byte(key), 1, 0, &q)
		require.NoError(t, err)
		return durable
	}
	accept := register.Request{Kind: register.Accept, Ballot: ballot(1, 1), Value: register.Promote(ballot(1, 1))}
	ask := register.Request{Kind: register.Query, Ballot: ballot(1, 9)}
	require.True(t, durable("k", ask))
	require.False(t, durable("k", accept))
	require.False(t, durable("k", ask))
	require.True(t, durable("other", ask))
	require.NoError(t, r.Sync())
	require.True(t, durable("k", ask))
	accept.Ballot = ballot(1, 2)
	require.False(t, durable("k", accept))
}

// TestManyWaitForOneSync: what is to be settled while a sync is under way waits for the next one, or the one after that, together.
func TestManyWaitForOneSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slow{storetest.NewMem(), make(chan struct{}, 100), make(chan struct{})}
		r := New(Options{Store: s, Prefix: core.DataPrefix(), Node: 1})
		var told atomic.Int64
		for range 50 {
			r.SyncStepAsync(func(err error) {
				require.NoError(t, err)
				told.Add(1)
			})
			synctest.Wait()
		}
		require.Zero(t, told.Load())
		require.Len(t, s.entered, settlers)
		s.leave <- struct{}{}
		synctest.Wait()
		require.EqualValues(t, 1, told.Load(), "who came when the first sync had begun is not told of it")
		close(s.leave)
		synctest.Wait()
		require.EqualValues(t, 50, told.Load())
		require.Len(t, s.entered, settlers+1)

		// That one has served many steps, and the next ones as many eventual writes: each waits for others.
		for i, apart := range []time.Duration{3 * time.Millisecond, time.Millisecond} {
			for range 50 {
				r.SyncAsync(func(err error) { told.Add(1) })
			}
			time.Sleep(apart - time.Nanosecond)
			synctest.Wait()
			require.Len(t, s.entered, settlers+1+i)
			time.Sleep(time.Nanosecond)
			synctest.Wait()
			require.EqualValues(t, 100+50*i, told.Load())
			require.Len(t, s.entered, settlers+2+i)
		}
	})
}

// TestSettleFails: a device that fails is told of, and nothing counts as durable.
func TestSettleFails(t *testing.T) {
	s := &watched{Store: storetest.NewMem()}
	r := start(t, s, 1)
	accept := register.Request{Kind: register.Accept, Ballot: ballot(1, 1), Value: register.Promote(ballot(1, 1))}
	_, _, err := r.Step([]byte("k"), 1, 0, &accept)
	require.NoError(t, err)
	s.fails = errors.New("input/output error")
	told := make(chan error, 1)
	r.SyncAsync(func(err error) { told <- err })
	require.ErrorIs(t, <-told, s.fails)
	_, durable, err := r.Step([]byte("k"), 1, 0, &register.Request{Kind: register.Query, Ballot: ballot(1, 9)})
	require.NoError(t, err)
	require.False(t, durable)
}

// TestMinSyncInterval: who is alone waits for nobody, and nobody waits for long.
func TestMinSyncInterval(t *testing.T) {
	for served, ms := range map[int]int64{0: 0, 1: 0, 2: 1, 16: 1, 32: 2, 48: 3, 10000: 3} {
		require.Equal(t, ms, minSyncInterval(served, served, 0).Milliseconds(), "after a sync for %d steps", served)
		require.Equal(t, min(ms, 1), minSyncInterval(served, 0, 0).Milliseconds(), "after a sync for %d eventual writes", served)
	}
}

// TestSyncIntervalLimit checks that Options.SyncIntervalLimit caps or disables the spacing between
// fsyncs.
func TestSyncIntervalLimit(t *testing.T) {
	for limit, want := range map[time.Duration]time.Duration{
		0:                      DefaultSyncIntervalLimit,
		-1:                     0,
		200 * time.Microsecond: 200 * time.Microsecond,
		5 * time.Millisecond:   5 * time.Millisecond,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &slow{storetest.NewMem(), make(chan struct{}, 100), make(chan struct{})}
			r := New(Options{Store: s, Prefix: core.DataPrefix(), Node: 1, SyncIntervalLimit: limit})
			// The first fsyncs block, so the remaining waiters share a single one.
			for range 100 {
				r.SyncStepAsync(func(error) {})
				synctest.Wait()
			}
			close(s.leave)
			synctest.Wait()

			began, done := time.Now(), make(chan error, 1)
			r.SyncAsync(func(err error) { done <- err })
			require.NoError(t, <-done)
			require.Equal(t, want, time.Since(began), "limit %s", limit)
		})
	}
}
