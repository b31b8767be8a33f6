package gather_test

import (
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/gather"
)

func TestMore(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // else others need not have run when More returns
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

// TestMoreEnds: it lets nobody run where there is nothing to send, and ends where more comes all the time.
func TestMoreEnds(t *testing.T) {
	never := unlocked{t}
	gather.More(never, func() int { return 0 })
	var mu sync.Mutex
	n := 0
	mu.Lock()
	gather.More(&mu, func() int { n++; return n })
	mu.Unlock()
	require.Greater(t, n, 1)
}

// unlocked is a lock that must not be given up.
type unlocked struct{ t *testing.T }

func (unlocked) Lock()     {}
func (u unlocked) Unlock() { u.t.Error("the lock was released") }
