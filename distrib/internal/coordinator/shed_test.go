package coordinator

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// unanswered is a transport whose node 3 leaves its answers to the test. Like a stream, it keeps no request that it has sent.
type unanswered struct {
	*instant
	answers chan func(error)
}

func (u unanswered) StartMerge(_ time.Time, to uint64, _ *core.MergeRequest, done func(error)) {
	if to == 3 {
		u.answers <- done
		return
	}
	done(nil)
}

// TestAloneKeepsNoLongValue: a put that goes on beyond Limits.Behind is not counted, so its value is garbage before its last answer.
func TestAloneKeepsNoLongValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		view := ring.Steady(newClusterOf(t, 1, 3).ring)
		nodes := unanswered{new(instant), make(chan func(error), 2)}
		co := New(Options{Self: 1, View: func() (*ring.View, func()) { return view, func() {} }, Transport: nodes, Limits: Limits{Behind: 1}})
		put := func(key string) weak.Pointer[byte] {
			data := make([]byte, 2*core.MaxInlineBytes)
			require.NoError(t, second(co.Put(t.Context(), []byte(key), distrib.Value{Data: data}, WriteOptions{})))
			return weak.Make(&data[0])
		}
		counted, alone := put("a"), put("b")
		synctest.Wait()
		runtime.GC()
		require.NotNil(t, counted.Value(), "a stand-in may need it")
		require.Nil(t, alone.Value())
		for range 2 {
			(<-nodes.answers)(nil)
		}
		co.Wait()
	})
}
