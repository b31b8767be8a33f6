package linear

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// txnOp returns a step of an attempt whose grace period never ends in a test. A higher attempt is
// younger.
func txnOp(kind register.Kind, attempt byte) register.Operation {
	intent := register.Intent{Attempt: distrib.OpID{attempt}, Priority: uint64(attempt), Grace: time.Hour}
	return register.Operation{Kind: kind, Txn: &register.TxnStep{Intent: intent}}
}

func TestReleaseResumesItsOwnRound(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	n := s.owners("k")[0]
	require.NoError(t, n.operate("k", txnOp(register.Intend, 1)).err)
	n.begin("k", register.Operation{IgnoreIntent: true}) // the next two operations share a round
	put, _ := n.begin("k", putOp("v"))
	n.begin("k", txnOp(register.Release, 1))
	s.run(time.Second)
	require.True(t, put.done)
	require.NoError(t, put.err)
}

// A put that has no verdict yet when the holder ends must not wait for the next holder too.
func TestPutInFlightPrecedesWaitingIntend(t *testing.T) {
	for _, isQueued := range []bool{false, true} {
		s := newDefaultCluster(t, 1, 3)
		n := s.owners("k")[0]
		require.NoError(t, n.operate("k", txnOp(register.Intend, 1)).err)
		intend, _ := n.begin("k", txnOp(register.Intend, 2))
		s.run(time.Second)
		if isQueued {
			n.begin("k", register.Operation{IgnoreIntent: true})
		}
		put, _ := n.begin("k", putOp("v"))
		n.begin("k", txnOp(register.Release, 1))
		s.run(time.Second)
		require.True(t, intend.done)
		require.True(t, put.done, "queued: %v", isQueued)
		require.NoError(t, put.err)
	}
}

func TestReleaseEndsWaitingIntend(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	n := s.owners("k")[0]
	require.NoError(t, n.operate("k", txnOp(register.Intend, 1)).err)
	intend, _ := n.begin("k", txnOp(register.Intend, 2))
	s.run(time.Second)
	require.False(t, intend.done)
	require.NoError(t, n.operate("k", txnOp(register.Release, 2)).err)
	require.True(t, intend.done)
	require.Equal(t, register.Mismatch, intend.Verdict)
}
