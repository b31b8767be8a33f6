package gather_test

import (
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/gather"
)

func TestMore(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // with more CPUs, the goroutines might run later
	var mu sync.Mutex
	queue := []int{0}
	var others sync.WaitGroup
	for i := range 20 {
		others.Go(func() {
			mu.Lock()
			defer mu.Unlock()
			queue = append(queue, i)
		})
	}
	mu.Lock()
	gather.More(&mu, func() int { return len(queue) })
	got := len(queue)
	mu.Unlock()
	others.Wait()
	require.Equal(t, 21, got)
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
