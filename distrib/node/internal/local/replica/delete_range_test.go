package replica

import (
	"fmt"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// slowRemoval is a store that runs a callback in the middle of deleting a range of records.
type slowRemoval struct {
	*storetest.Mem
	meanwhile func()
	removing  atomic.Bool
	changed   atomic.Int64 // writes applied during the deletion
}

func (s *slowRemoval) DeleteRange(lower, upper []byte, sync core.Sync) error {
	if core.Space(lower[0]) == core.SpaceData {
		s.removing.Store(true)
		s.meanwhile()
		s.removing.Store(false)
	}
	return s.Mem.DeleteRange(lower, upper, sync)
}

func (s *slowRemoval) Apply(ops []core.Op, sync core.Sync) error {
	if s.removing.Load() {
		s.changed.Add(1)
	}
	return s.Mem.Apply(ops, sync)
}

// During DeleteRange, writes outside the range proceed, and writes inside it wait until the
// deletion ends.
func TestDeleteRangeBlocksOnlyItsRange(t *testing.T) {
	s := &slowRemoval{Mem: storetest.NewMem()}
	r := start(t, s, 1)
	var inside, outside []byte
	for i := 0; inside == nil || outside == nil; i++ {
		if key := fmt.Appendf(nil, "%d", i); ring.TokenOf(key).Hi <= math.MaxUint64/2 {
			inside = key
		} else {
			outside = key
		}
	}
	large := distrib.Value{Data: make([]byte, 2*core.MaxInlineBytes)}
	_, err := r.put(inside, write{Value: large})
	require.NoError(t, err)
	var writers sync.WaitGroup
	s.meanwhile = func() {
		writers.Go(func() {
			_, err := r.put(inside, write{Value: data("new")})
			require.NoError(t, err)
		})
		done := make(chan error, 1)
		go func() {
			_, err := r.put(outside, write{Value: large})
			done <- err
		}()
		select {
		case err := <-done:
			require.NoError(t, err)
		case <-time.After(20 * time.Second):
			t.Error("a write outside the range was blocked")
		}
		for range 1000 {
			runtime.Gosched()
		}
	}
	require.NoError(t, r.DeleteRange(0, math.MaxUint64/2))
	writers.Wait()
	require.EqualValues(t, 1, s.changed.Load())
	require.Equal(t, []string{"new"}, texts(t, r, string(inside)))
	require.Equal(t, []string{string(large.Data)}, texts(t, r, string(outside)))
}

func TestDeleteRangeReadsNoRecords(t *testing.T) {
	r := New(Options{Store: storetest.NewMem(), Prefix: core.DataPrefix()})
	_, err := r.Merge([]byte("k"), core.Record{{Dot: vclock.Dot{Counter: 1}, Value: data("v")}}, core.SyncLater)
	require.NoError(t, err)
	require.NoError(t, r.DeleteRange(0, math.MaxUint64))
	require.Zero(t, r.ValuesLoaded())
}
