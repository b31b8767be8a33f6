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
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// unanswered is a transport that lets the test decide when node 3 replies. Like a real stream, it
// does not retain a request after sending it.
type unanswered struct {
	core.AsyncTransport
	answers chan func(error)
}

func (u unanswered) Put(_ context.Context, to uint64, r *core.PutRequest) (*core.PutReply, error) {
	dot := vclock.Dot{Actor: vclock.Actor{Node: to, ActorEpoch: 1}, Counter: 1}
	return &core.PutReply{Sibling: distrib.Sibling{Dot: dot, Op: r.Op, Value: r.Value}, Siblings: 1}, nil
}

func (u unanswered) StartMerge(_ time.Time, to uint64, _ *core.MergeRequest, done func(error)) {
	if to == 3 {
		u.answers <- done
		return
	}
	done(nil)
}

// TestShedPutReleasesValue checks that the value of a shed put, which counts against no limit, can
// be garbage collected before the last reply arrives.
func TestShedPutReleasesValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		view := ring.Steady(newClusterOf(t, 1, 3).ring)
		nodes := unanswered{nil, make(chan func(error), 2)}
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
			(<-nodes.answers)(nil)
		}
		co.Wait()
	})
}
