package linear

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// TestConfirmRead checks that one request confirms reads of many keys, and that a read is not
// confirmed after another proposer has taken its key over.
func TestConfirmRead(t *testing.T) {
	s := newCluster(t, 1, 3)
	first := s.node(1)
	var keys []string
	for i := 0; len(keys) < 20; i++ {
		if key := fmt.Sprint(i); s.owners(key)[0] == first {
			keys = append(keys, key)
			require.NoError(t, first.operate(key, putOp("red")).err)
		}
	}
	s.run(time.Second)
	readAll := func(within time.Duration) (list []*opResult) {
		clear(s.kinds)
		for _, key := range keys {
			r, _ := first.begin(key, register.Operation{})
			list = append(list, r)
		}
		s.run(within)
		for _, r := range list {
			require.True(t, r.done)
			require.NoError(t, r.err)
		}
		return list
	}
	for _, r := range readAll(20 * time.Millisecond) {
		require.Equal(t, "red", texts(r.Record))
	}
	require.Zero(t, s.kinds[register.Query])
	require.LessOrEqual(t, s.kinds[register.ConfirmRead], len(keys)+4, "want at most one local request per key, and a few to peers")

	second := s.owners(keys[0])[1]
	second.peerStatus[first.id] = core.Down
	require.NoError(t, second.operate(keys[0], putOp("blue")).err)
	require.Equal(t, "blue", texts(readAll(50 * time.Millisecond)[0].Record))
	require.NotZero(t, s.kinds[register.Query]+s.kinds[register.Prepare])

	keys = keys[1:]
	for _, n := range s.nodes[1:] { // lose the replies of each peer in turn
		s.cut[[2]uint64{n.id, first.id}] = true
		for range 3 {
			for _, r := range readAll(200 * time.Millisecond) {
				require.NotEmpty(t, texts(r.Record))
			}
		}
		clear(s.cut)
		s.run(5 * time.Second)
	}
	concurrent, _ := first.begin(keys[1], register.Operation{})
	put, _ := first.begin(keys[1], putOp("green"))
	s.run(time.Second)
	require.NoError(t, errors.Join(concurrent.err, put.err))
	require.Contains(t, []string{"red", "green"}, texts(concurrent.Record))
	require.Equal(t, "green", texts(first.operate(keys[1], register.Operation{}).Record))

	r, cancel := first.begin(keys[0], register.Operation{})
	cancel(errCanceledByTest)
	s.run(time.Second)
	require.ErrorIs(t, r.err, errCanceledByTest)
	require.Equal(t, coordinator.Failed, r.outcome(t))
	for _, n := range s.nodes {
		n.c.Wait()
		require.Zero(t, n.admitted())
	}
}

// TestConfirmReadAfterLostReply checks that a new read does not wait for the lost reply to an
// earlier confirmation.
func TestConfirmReadAfterLostReply(t *testing.T) {
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	first := owners[0]
	keys := []string{"k"}
	for i := 0; len(keys) < 2; i++ {
		if key := fmt.Sprint(i); slices.Equal(s.owners(key), owners) {
			keys = append(keys, key)
		}
	}
	for _, key := range keys {
		require.NoError(t, first.operate(key, putOp("red")).err)
	}
	s.run(time.Second)
	for _, n := range owners[1:] {
		s.cut[[2]uint64{n.id, first.id}] = true
	}
	lost, _ := first.begin(keys[0], register.Operation{})
	s.run(2 * s.maxDelay)
	clear(s.cut)
	next, _ := first.begin(keys[1], register.Operation{})
	s.run(3 * s.maxDelay)
	require.True(t, next.done)
	require.Equal(t, "red", texts(next.Record))
	s.run(time.Second)
	require.True(t, lost.done)
	require.Equal(t, "red", texts(lost.Record))
}

// TestConfirmReadIsHedged checks that another peer confirms a read before the slow peer times out.
func TestConfirmReadIsHedged(t *testing.T) {
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	first := owners[0]
	require.NoError(t, first.operate("k", putOp("red")).err)
	s.run(time.Second)
	for _, n := range owners[1:] {
		clear(s.kinds)
		s.cut[[2]uint64{n.id, first.id}] = true
		r, _ := first.begin("k", register.Operation{})
		s.run(peerstats.MaxHedgeDelay + 3*s.maxDelay)
		require.True(t, r.done)
		require.Equal(t, "red", texts(r.Record))
		s.run(peerstats.SlowThreshold(peerstats.InitialEstimate, 0, time.Second)) // the slow peer times out
		again, _ := first.begin("k", register.Operation{})
		s.run(3 * s.maxDelay)
		require.True(t, again.done)
		require.Equal(t, "red", texts(again.Record))
		require.Zero(t, s.kinds[register.Query]+s.kinds[register.Prepare])
		clear(s.cut)
		s.run(time.Second)
	}
}

// TestConfirmReadOnNonOwner checks that a proposer on a node that does not own the key can also
// confirm reads.
func TestConfirmReadOnNonOwner(t *testing.T) {
	s := newCluster(t, 1, 4)
	owners := s.owners("k")
	i := slices.IndexFunc(s.nodes, func(n *node) bool { return !slices.Contains(owners, n) })
	var record core.Record
	for _, op := range []register.Operation{putOp("red"), {}} {
		clear(s.kinds)
		ended := false
		s.nodes[i].c.startOperate([]byte("k"), op, fromPeer, func(o *Result, err error) {
			require.NoError(t, err)
			record, ended = o.Record, true
		})
		s.await(func() bool { return ended })
		s.run(time.Second)
	}
	require.Equal(t, "red", texts(record))
	require.Zero(t, s.kinds[register.Query])
	require.NotZero(t, s.kinds[register.ConfirmRead])
}
