package coordinator

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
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
