package quorum

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

func errOf[T any](_ T, err error) error { return err }

// ownedBy returns a key whose owners include the given nodes.
func (c *cluster) ownedBy(ids ...uint64) []byte {
	for i := 0; ; i++ {
		key := fmt.Appendf(nil, "k%d", i)
		if c.owns(key, ids...) {
			return key
		}
	}
}

func (c *cluster) owns(key []byte, ids ...uint64) bool {
	owners := c.ring.Replicas(ring.TokenOf(key))
	return !slices.ContainsFunc(ids, func(id uint64) bool {
		return !slices.ContainsFunc(owners, func(n int32) bool { return c.ring.Node(n).ID == id })
	})
}

// requireFailure checks that err is a *coordinator.Error with outcome o whose message contains
// text, and returns it.
func requireFailure(t *testing.T, err error, o coordinator.Outcome, text string) *coordinator.Error {
	var e *coordinator.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, o, e.Outcome)
	require.ErrorContains(t, err, text)
	return e
}

func TestBadInput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		co := newCluster(t, 1).coordinator(1)
		for want, err := range map[string]error{
			"key is empty":         errOf(co.Put(t.Context(), nil, value("v"), WriteOptions{})),
			"value of":             errOf(co.Put(t.Context(), []byte("k"), distrib.Value{Data: make([]byte, distrib.MaxValueBytes+1)}, WriteOptions{})),
			"W is 4, want 1 to 3":  errOf(co.Put(t.Context(), []byte("k"), value("v"), WriteOptions{W: 4})),
			"R is -1, want 1 to 3": errOf(co.Get(t.Context(), []byte("k"), ReadOptions{R: -1})),
			"get: key is empty":    errOf(co.Get(t.Context(), nil, ReadOptions{})),
		} {
			require.ErrorContains(t, err, want)
		}
	})
}

// TestTooFewNodes checks that an operation without a possible quorum fails after sending only
// probes.
func TestTooFewNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(1), c.ownedBy(1, 2, 3)
		c.down[2], c.down[3] = true, true
		_, err := co.Put(t.Context(), key, value("v"), WriteOptions{Strict: true})
		e := requireFailure(t, err, coordinator.Failed, ": FAILED: 0 of 2 required replicas acknowledged: n")
		require.ErrorContains(t, err, "n3 down")
		require.ErrorIs(t, err, core.ErrRefused)
		require.ElementsMatch(t, []coordinator.ReplicaState{
			{Node: 2, State: coordinator.Down, Err: coordinator.ErrDown},
			{Node: 3, State: coordinator.Down, Err: coordinator.ErrDown},
		}, e.Replicas)
		_, err = co.Get(t.Context(), key, ReadOptions{Strict: true})
		requireFailure(t, err, coordinator.Failed, "0 of 2 required replicas acknowledged: n")
		_, err = co.Put(t.Context(), key, value("v"), WriteOptions{})
		require.NoError(t, err, "fallbacks must replace the owners")
		co.Wait()
		c.writes = 0

		c.down[4], c.down[5] = true, true
		key = c.ownedBy(3, 4, 5) // node 1 is not an owner
		require.False(t, c.owns(key, 1))
		_, err = co.Put(t.Context(), key, value("v"), WriteOptions{})
		requireFailure(t, err, coordinator.Failed, "n4 down")
		_, err = co.Get(t.Context(), key, ReadOptions{R: 3})
		requireFailure(t, err, coordinator.Failed, "0 of 3 required replicas acknowledged")
		require.Zero(t, c.writes)
		_, err = co.Put(t.Context(), key, value("v"), WriteOptions{W: 1})
		require.NoError(t, err, "node 1 must serve as a fallback")
		co.Wait()
	})
}

// TestErrorListsReplicaStates checks the error when one replica acknowledges, one rejects and one
// does not reply.
func TestErrorListsReplicaStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		co, key := c.coordinator(1), []byte("k")
		c.overloaded[2], c.cut[[2]uint64{1, 3}] = true, true
		_, err := co.Put(t.Context(), key, value("v"), WriteOptions{})
		e := requireFailure(t, err, coordinator.Unknown, "1 of 2 required replicas acknowledged: n1 acknowledged; n2 refused: full: overloaded")
		require.ErrorContains(t, err, "n3 no answer; the operation may still take effect")
		require.ErrorIs(t, err, core.ErrOverloaded)
		states := map[uint64]coordinator.State{}
		for _, r := range e.Replicas {
			states[r.Node] = r.State
		}
		require.Equal(t, map[uint64]coordinator.State{1: coordinator.Acknowledged, 2: coordinator.Refused, 3: coordinator.NoAnswer}, states)

		ended, cancel := context.WithCancelCause(t.Context())
		cancel(errLost)
		_, err = co.Get(ended, key, ReadOptions{R: 3})
		e = requireFailure(t, err, coordinator.Failed, "n3 no answer")
		require.Equal(t, errLost, e.Err)
		require.ErrorIs(t, err, errLost)
		_, err = co.Get(t.Context(), key, ReadOptions{R: 1, Strict: true})
		require.NoError(t, err)
		co.Wait()
	})
}

// TestSuspectsAreAskedLast checks the order of suspect nodes, and the results that are reported to
// the failure detector.
func TestSuspectsAreAskedLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(4), c.ownedBy(1, 2, 3)
		c.peerStatus[1], c.peerStatus[2] = core.Suspect, core.Suspect
		put, err := co.Put(t.Context(), key, value("v"), WriteOptions{W: 3})
		require.NoError(t, err)
		require.EqualValues(t, 3, put.Dot.Node, "the only owner that is not suspect must reserve the dot")
		require.ElementsMatch(t, []Ack{{Node: 1}, {Node: 2}, {Node: 3}}, put.Acks, "suspect owners must be preferred to fallbacks")
		co.Wait()
		require.ElementsMatch(t, []observed{{1, nil}, {2, nil}, {3, nil}, {3, nil}}, c.observed)
		got, err := co.Get(t.Context(), key, ReadOptions{R: 1})
		require.NoError(t, err)
		require.Equal(t, []Ack{{Node: 3}}, got.Acks)

		co.Wait()
		c.observed, c.overloaded[3], c.cut[[2]uint64{4, 1}], c.unreachable[2] = nil, true, true, true
		_, err = co.Get(t.Context(), key, ReadOptions{})
		// An empty fallback does not count.
		requireFailure(t, err, coordinator.Failed, "has no hint for the key")
		co.Wait()
		require.Contains(t, c.observed, observed{3, nil}, "a rejection must count as a reply")
		require.Contains(t, c.observed, observed{2, core.ErrUnreachable})
		require.Contains(t, c.observed, observed{1, coordinator.ErrNoResponse})
		for _, o := range c.observed {
			require.NotEqualValues(t, 4, o.node, "the local node must not be observed")
		}
	})
}
