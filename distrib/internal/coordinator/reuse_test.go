package coordinator

import (
	"errors"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

type countedLender struct{ holds atomic.Int32 }

func (l *countedLender) Hold()    { l.holds.Add(1) }
func (l *countedLender) Release() { l.holds.Add(-1) }

// TestPutIsUsedAgain: not before its last node has the value; and who gives up too late does not end the next one.
func TestPutIsUsedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		c.slow[3] = 10 * time.Millisecond
		co := c.coordinator(1)
		spare := func() int {
			co.sparePuts.mu.Lock()
			defer co.sparePuts.mu.Unlock()
			return len(co.sparePuts.list)
		}
		var lender countedLender
		ended := make(chan error, 1)
		tell := func(_ *WriteResult, err error) { ended <- err }

		giveUp := co.StartPut(t.Context(), []byte("a"), value("x"), WriteOptions{Lender: &lender}, tell)
		require.NoError(t, <-ended)
		synctest.Wait()
		require.EqualValues(t, 1, lender.holds.Load())
		require.Zero(t, spare())
		co.Wait()
		synctest.Wait()
		require.Zero(t, lender.holds.Load())
		require.Equal(t, 1, spare())

		co.StartPut(t.Context(), []byte("b"), value("y"), WriteOptions{W: All}, tell)
		giveUp(errors.New("too late"))
		require.NoError(t, <-ended)
		co.Wait()
		synctest.Wait()
		require.Equal(t, 1, spare(), "it was the same")
	})
}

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
			data := make([]byte, 2*core.InlineBytes)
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
