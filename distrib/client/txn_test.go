package client

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// fakeTxnResponse returns the response to a transaction for the script word "applied",
// "unapplied", "short", "no-quorum" or "old-node".
func fakeTxnResponse(r *api.SessionRequest, word string) *api.SessionResponse {
	if word == "old-node" {
		f := &api.Failure{Outcome: api.Failure_FAILED, Reason: api.ReasonInvalidArgument,
			Message: "session: op is not set, or is not supported by this server version"}
		return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_Failure{Failure: f}}
	}
	if word == "no-quorum" {
		f := &api.Failure{Outcome: api.Failure_FAILED, Reason: api.ReasonUnavailable, Message: "no quorum; outcome FAILED"}
		return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_Failure{Failure: f}}
	}
	m := &api.TxnResponse{Applied: word != "unapplied"}
	if word != "short" {
		m.Results = []*api.TxnResult{{Mismatch: !m.Applied}}
	}
	return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_Txn{Txn: m}}
}

// TestTxnOutcomes is like TestConditions, for transactions.
func TestTxnOutcomes(t *testing.T) {
	for _, c := range []struct {
		name, nodes string
		value       []byte
		want        string
	}{
		{"mismatch", "unapplied applied applied", []byte{}, "mismatch"},
		{"mismatch of a retry", "break unapplied applied", []byte{}, "mismatch"},
		{"mismatch while hedged attempts are pending", "600ms|unapplied hang hang", []byte{}, "UNKNOWN TIMEOUT"},
		{"mismatch, but a hedged attempt is applied", "500ms|unapplied hang 100ms|applied", []byte{}, "applied"},
		{"too few results", "short short short", []byte{}, "UNKNOWN UNAVAILABLE"},
		{"the mismatch of a read is final", "600ms|unapplied hang hang", nil, "mismatch"},
		{"a read has no unknown outcome", "break hang hang", nil, "FAILED TIMEOUT"},
		{"version 0.3.0", "old-node applied applied", []byte{}, "FAILED UPGRADE_REQUIRED"},
	} {
		runSimulated(t, c.name, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			cl := f.open(t, Options{Timeout: time.Second})
			items := []TxnItem{{Key: []byte("k"), If: &Expected{Absent: true}, Value: c.value}}
			f.ignoreGets.Store(true)
			for i, n := range f.order(cl, items[0].Key) {
				n.setScript(strings.Fields(c.nodes)[i])
			}
			r, err := cl.Txn(ctx, items, TxnOptions{})
			got := "applied"
			if e, ok := errors.AsType[*Error](err); ok {
				got = e.Outcome.String() + " " + e.Reason
				require.Equal(t, e.Outcome == Unknown, e.Items != nil)
			} else if !r.Applied {
				got = "mismatch"
			}
			require.Equal(t, c.want, got, "%v", err)
		})
	}
}

func TestErrorHasOneOutcome(t *testing.T) {
	runSimulated(t, "a failed attempt and a lost one", func(t *testing.T) {
		f := newFakeCluster(t, 2)
		cl, key := f.open(t, Options{Timeout: time.Second}), []byte("k")
		nodes := f.order(cl, key)
		nodes[0].setScript("no-quorum")
		nodes[1].setScript("hang")
		_, err := cl.Txn(ctx, []TxnItem{{Key: key, Delete: true}}, TxnOptions{})
		require.Regexp(t, "no quorum.*; outcome UNKNOWN$", err.Error())
		require.NotContains(t, err.Error(), "FAILED")
	})
}

func TestTransactionsShareSequences(t *testing.T) {
	runSimulated(t, "one node", func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.nodes[0].setScript("applied")
		cl := f.open(t, Options{})
		a, err := cl.Txn(ctx, []TxnItem{{Key: []byte("a"), Delete: true}}, TxnOptions{})
		require.NoError(t, err)
		b, err := cl.Txn(ctx, []TxnItem{{Key: []byte("b"), Delete: true}}, TxnOptions{})
		require.NoError(t, err)
		require.True(t, core.Follows(b.OpID, a.OpID))
	})
}
