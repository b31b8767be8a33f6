package quorum

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// unanswered is a transport that lets the test decide when node 3 replies. Like a real stream, it
// does not retain a request after sending it.
type unanswered struct {
	core.AsyncTransport
	answers chan func(int, error)
}

func (u unanswered) Reserve(_ context.Context, to uint64, _ *core.ReserveRequest) (*core.Reservation, error) {
	return &core.Reservation{Dot: vclock.Dot{Actor: vclock.Actor{Node: to, ActorEpoch: 1}, Counter: 1}}, nil
}

func (u unanswered) Merge(context.Context, uint64, *core.MergeRequest) (int, error) { return 1, nil }

func (u unanswered) StartMerge(_ time.Time, to uint64, _ *core.MergeRequest, done func(int, error)) {
	if to == 3 {
		u.answers <- done
		return
	}
	done(1, nil)
}

// TestShedPutReleasesValue checks that the value of a shed put, which counts against no limit, can
// be garbage collected before the last reply arrives.
func TestShedPutReleasesValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		view := ring.Steady(newClusterOf(t, 1, 3).ring)
		nodes := unanswered{nil, make(chan func(int, error), 2)}
		co := New(coordinator.NewRuntime(coordinator.Options{Self: 1, View: func() (*ring.View, func()) { return view, func() {} }, Transport: nodes}),
			Options{MaxBackgroundWrites: 1})
		put := func(key string) weak.Pointer[byte] {
			data := make([]byte, 2*core.MaxInlineBytes)
			require.NoError(t, errOf(co.Put(t.Context(), []byte(key), distrib.Value{Data: data}, WriteOptions{})))
			return weak.Make(&data[0])
		}
		counted, shed := put("a"), put("b")
		synctest.Wait()
		runtime.GC()
		require.NotNil(t, counted.Value(), "a background put must keep its value for a fallback")
		require.Nil(t, shed.Value())
		for range 2 {
			(<-nodes.answers)(1, nil)
		}
		co.Wait()
	})
}

// TestUnansweredStepReleasesValue checks that a read or a reservation that another node has
// overtaken does not keep the value of a finished put, because no limit counts it.
func TestUnansweredStepReleasesValue(t *testing.T) {
	for _, overwrite := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
			first := c.writeOrder(co, key)[0]
			if overwrite {
				first = co.readCandidates(ring.Steady(c.ring), ring.TokenOf(key), true).owners[0].Node
			}
			c.cut[[2]uint64{4, first}] = true
			time.AfterFunc(time.Millisecond, func() { // only the first request hangs
				c.mu.Lock()
				defer c.mu.Unlock()
				clear(c.cut)
			})
			put := func() weak.Pointer[byte] {
				data := make([]byte, core.MaxInlineBytes)
				require.NoError(t, errOf(co.Put(t.Context(), key, distrib.Value{Data: data}, WriteOptions{Overwrite: overwrite})))
				return weak.Make(&data[0])
			}
			data := put()
			time.Sleep(time.Second)
			runtime.GC()
			require.Nil(t, data.Value(), "overwrite %v", overwrite)
			co.Wait()
		})
	}
}
