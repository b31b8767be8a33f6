package gather_test

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/base/gather"
)

func TestMoreWaitsWhileQueueGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the time limit does not expire in virtual time
		var mu sync.Mutex
		calls := 0
		mu.Lock()
		defer mu.Unlock()
		gather.More(&mu, func() int {
			calls++
			return min(calls, 21)
		})
		require.Equal(t, 22, calls)
	})
}

// The scheduler may resume a goroutine that yields before it runs any other. The queue therefore
// also grows by itself for a few rounds.
func TestMoreLetsProducersRun(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // with more CPUs, the producers might run later
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		mu.Lock()
		defer mu.Unlock()
		produced, rounds := 0, 0
		for range 20 {
			go func() {
				mu.Lock()
				defer mu.Unlock()
				produced++
			}()
		}
		gather.More(&mu, func() int {
			rounds++
			return produced + min(rounds, 100)
		})
		require.Equal(t, 20, produced)
	})
}

// More does not yield if the queue is empty, and it returns even if the queue never stops growing.
func TestMoreReturns(t *testing.T) {
	never := mustStayLocked{t}
	gather.More(never, func() int { return 0 })
	var mu sync.Mutex
	n := 0
	mu.Lock()
	gather.More(&mu, func() int {
		n++
		return n
	})
	mu.Unlock()
	require.Greater(t, n, 1)
}

// mustStayLocked is a sync.Locker that fails the test if it is unlocked.
type mustStayLocked struct{ t *testing.T }

func (mustStayLocked) Lock()     {}
func (u mustStayLocked) Unlock() { u.t.Error("the lock was released") }
