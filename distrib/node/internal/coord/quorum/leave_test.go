package quorum

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// TestMarkDirtyPrecedesViewRelease checks that an incomplete store marks its key dirty before it
// releases its view.
func TestMarkDirtyPrecedesViewRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co := c.coordinator(4)
		noted, released := false, false
		view, _ := co.View()
		co.View = func() (*ring.View, func()) { return view, func() { released = true } }
		co.MarkDirty = func([]byte) {
			time.Sleep(time.Second) // simulate a slow store
			require.False(t, released)
			noted = true
		}
		key := c.ownedBy(1, 2, 3)
		ticket, err := c.reserve(c.coordinator(4), key, WriteOptions{})
		require.NoError(t, err)
		for id := uint64(1); id <= 3; id++ {
			c.cut[[2]uint64{4, id}] = true
		}
		require.Error(t, errOf(c.store(co, key, ticket, "v", WriteOptions{Strict: true})))
		co.Wait()
		require.True(t, noted && released)
	})
}

// TestLeavingNodeRejectsPuts checks that CanAcceptWrites blocks puts but not gets.
func TestLeavingNodeRejectsPuts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		co := newCluster(t, 1).coordinator(1)
		co.opts.CanAcceptWrites = func() error { return core.ErrRefused }
		err := errOf(co.Put(t.Context(), []byte("k"), value("v"), WriteOptions{}))
		require.ErrorIs(t, err, core.ErrRefused)
		require.EqualError(t, err, `put "k": refused`)
		require.Equal(t, Load{}, co.Load())
		require.NoError(t, errOf(co.Get(t.Context(), []byte("k"), ReadOptions{})))
	})
}
