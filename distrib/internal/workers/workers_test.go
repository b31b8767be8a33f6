package workers

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// TestEachBegins: tasks that wait hold up none of those that come with them, nor one that comes before the worker of the
// one before has woken up.
func TestEachBegins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var running atomic.Int64
		release := make(chan struct{})
		p := New(256, func(int) {
			running.Add(1)
			<-release
		})
		for round := 1; round <= 3; round++ {
			for range 2 { // in the later rounds some workers wait
				p.Submit([]int{0}, nil)
			}
			p.Submit(make([]int, 2), nil)
			synctest.Wait()
			require.EqualValues(t, 4*round, running.Load())
			if round == 1 {
				for range 2 {
					release <- struct{}{}
				}
				synctest.Wait()
			}
		}
		close(release)
		p.Close()
		require.EqualValues(t, 12, running.Load())
	})
}

// TestBacklogIsLetGo: as long as something waits, what is done is let go all the same.
func TestBacklogIsLetGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		next := make(chan struct{})
		p := New(1, func(int) { <-next })
		p.Submit(make([]int, 3), nil) // one is being done, two wait: from here on never none
		for range 10_000 {
			p.Submit([]int{0}, nil)
			next <- struct{}{}
		}
		require.Less(t, cap(p.tasks), 64)
		close(next)
		p.Close()
	})
}

// TestFewStay: after a burst no more than idleMax workers are left, and they do what comes next.
func TestFewStay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var done atomic.Int64
		release := make(chan struct{})
		p := New(1000, func(int) {
			<-release
			done.Add(1)
		})
		p.Submit(make([]int, 1000), nil)
		synctest.Wait()
		close(release)
		synctest.Wait()
		require.EqualValues(t, 1000, done.Load())
		require.Equal(t, idleMax, p.workers)
		p.Submit(make([]int, 5), nil)
		synctest.Wait()
		require.EqualValues(t, 1005, done.Load())
		p.Close()
		require.Zero(t, p.workers)
	})
}

// TestFewAreWoken: where a processor is busy with short tasks, one worker does them all.
func TestFewAreWoken(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		did := 0
		p := New(256, func(int) { did++ })
		p.Submit(make([]int, 200), nil)
		synctest.Wait()
		require.Equal(t, 200, did)
		require.Less(t, p.workers, 10)
		p.Close()
	})
}

// TestAdmit: who submits sees what waits, and is heard.
func TestAdmit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		next := make(chan struct{})
		var did []int
		p := New(1, func(i int) { <-next; did = append(did, i) })
		p.Submit([]int{0}, nil)
		synctest.Wait()
		p.Submit([]int{1, 2, 3, 4}, func(i *int, waiting []int) bool { return len(waiting) < 2 && *i != 2 })
		close(next)
		p.Close()
		require.Equal(t, []int{0, 1, 3}, did)
	})
}
