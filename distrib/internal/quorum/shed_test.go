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

// unanswered is a transport whose node 3 leaves its answers to the test. Like a stream, it keeps no request that it has sent.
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

// TestAloneKeepsNoLongValue: a put that goes on beyond Limits.Behind is not counted, so its value is garbage before its last answer.
func TestShedPutReleasesValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		view := ring.Steady(newClusterOf(t, 1, 3).ring)
		nodes := unanswered{nil, make(chan func(error), 2)}
		co := New(coordinator.NewRuntime(coordinator.Options{Self: 1, View: func() (*ring.View, func()) { return view, func() {} }, Transport: nodes}), Options{MaxBackgroundWrites: 1})
		put := func(key string) weak.Pointer[byte] {
			data := make([]byte, 2*core.MaxInlineBytes)
			require.NoError(t, errOf(co.Put(t.Context(), []byte(key), distrib.Value{Data: data}, WriteOptions{})))
			return weak.Make(&data[0])
		}
		counted, shed := put("a"), put("b")
		synctest.Wait()
		runtime.GC()
		require.NotNil(t, counted.Value(), "a stand-in may need it")
		require.Nil(t, shed.Value())
		for range 2 {
			(<-nodes.answers)(nil)
		}
		co.Wait()
	})
}
