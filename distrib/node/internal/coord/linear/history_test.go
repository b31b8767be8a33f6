package linear

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// identifiedPut returns a put with the caller's own ID i. Like an HTTP request with an
// Idempotency-Key, it is marked as a retry from its first attempt.
func (s *cluster) identifiedPut(i int) register.Operation {
	o := putOp("v")
	o.Since, o.Retried = s.timestamp(), true
	binary.BigEndian.PutUint64(o.ID[8:], uint64(i)+1)
	return o
}

func statusOf(o register.Operation) register.Operation {
	return register.Operation{ID: o.ID, Kind: register.OpStatus, Since: o.Since}
}

// TestContendedCallerIDs checks that no write with an ID from within the history's window is
// UNKNOWN, however many writes have followed it, and that no older one is applied twice.
func TestContendedCallerIDs(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	var puts []register.Operation
	var first []*opResult
	for i := range 1000 {
		puts = append(puts, s.identifiedPut(i))
		r, _ := s.nodes[i%3].begin("k", puts[i])
		first = append(first, r)
		s.run(100 * time.Microsecond)
	}
	s.run(register.HistoryWindow - time.Second)
	require.NoError(t, s.node(1).operate("k", putOp("evicts")).err)
	versions := map[uint64]bool{}
	for i, r := range first {
		require.NoError(t, r.err)
		require.Equal(t, register.Done, r.Verdict)
		versions[r.Version] = true
		if i%100 != 0 {
			continue
		}
		for _, o := range []register.Operation{puts[i], statusOf(puts[i])} {
			again := s.nodes[i%3].operate("k", o)
			require.NoError(t, again.err)
			require.Equal(t, register.AlreadyApplied, again.Verdict)
			require.Equal(t, r.Version, again.Version)
		}
	}
	require.Len(t, versions, len(puts))

	s.run(2 * time.Second)
	last := s.node(1).operate("k", putOp("last"))
	delayed, withoutSince := puts[0], puts[0]
	delayed.Retried = false
	withoutSince.Retried, withoutSince.Since = false, 0
	for _, n := range s.nodes {
		for _, o := range []register.Operation{puts[0], delayed, withoutSince} {
			r := n.operate("k", o)
			require.Equal(t, coordinator.Unknown, r.outcome(t))
			require.ErrorIs(t, r.err, ErrHistoryExpired)
		}
		require.Equal(t, register.HistoryExpired, n.operate("k", statusOf(puts[0])).Verdict)
	}
	require.Equal(t, last.Version, s.node(1).operate("k", register.Operation{}).Version)
}

// TestAbortedStatusIsFinal checks that a write is never applied after a status query has reported
// it as aborted, even if the proposer of that query has failed.
func TestAbortedStatusIsFinal(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	owners, o := s.owners("k"), s.identifiedPut(0)
	o.Retried = false
	require.Equal(t, register.Aborted, owners[1].operate("k", statusOf(o)).Verdict)
	for _, n := range owners {
		n.crash()
	}
	owners[0].kill()
	r := owners[2].operate("k", o)
	require.Equal(t, coordinator.Failed, r.outcome(t))
	require.ErrorIs(t, r.err, ErrCancelled)
}

// TestFullHistoryRefusesWrites checks that a key with a full history fails writes as overloaded
// through every node, serves reads, and recovers after the window.
func TestFullHistoryRefusesWrites(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	b := register.Ballot{Epoch: 1, Node: 9}
	full := register.State{Promised: b, Accepted: b, Value: register.Value{ActorEpoch: 1}}
	for i := range register.MaxHistory {
		full.Value.History = append(full.Value.History, register.HistoryEntry{Op: distrib.OpID{1, byte(i), byte(i >> 8)}, Time: s.timestamp()})
	}
	for _, n := range s.nodes {
		require.NoError(t, n.handler.Data.Copier.AdoptPage([]core.PageEntry{{Key: []byte("k"), Register: register.AppendState(nil, &full)}}))
	}
	for i, n := range s.nodes {
		for _, o := range []register.Operation{putOp("v"), s.identifiedPut(i), statusOf(s.identifiedPut(i))} {
			r := n.operate("k", o)
			require.Equal(t, coordinator.Failed, r.outcome(t))
			require.ErrorIs(t, r.err, core.ErrOverloaded)
		}
		require.Empty(t, n.operate("k", register.Operation{}).Record)
	}
	s.run(register.HistoryWindow)
	require.Equal(t, register.Done, s.node(1).operate("k", s.identifiedPut(0)).Verdict)
}

// TestGeneratedIDsShareHistoryEntry checks that consecutive writes without an ID do not fill the
// history.
func TestGeneratedIDsShareHistoryEntry(t *testing.T) {
	n := newDefaultCluster(t, 1, 3).node(1)
	first := n.operate("k", putOp("a"))
	require.True(t, core.Follows(n.operate("k", putOp("b")).Op, first.Op))
}
