package service

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

type idleStream struct{ api.KV_SessionServer }

func (idleStream) Context() context.Context { return context.Background() }

// TestAllowanceIsBounded sends renewals to a node that the contenders for one lock have filled.
func TestAllowanceIsBounded(t *testing.T) {
	s := newCluster(t, 3, Limits{Operations: 4, SessionOperations: 4}).server
	ctx := t.Context()
	ss := s.newSession(idleStream{})
	l := limits{s.limit, &ss.limit, 0, ss.id}
	flood := func(keys int, q *api.CompareAndSwapRequest) (admitted int) {
		for i := range 200 {
			q.Key = fmt.Append(nil, "lock", i%keys)
			if p, f := s.admit(ctx, q, l); f == nil {
				t.Cleanup(p.release)
				admitted++
			}
		}
		return admitted
	}
	holder := &api.CompareAndSwapRequest_ExpectWrittenBy{ExpectWrittenBy: make([]byte, 16)}
	require.Equal(t, 4, flood(1, &api.CompareAndSwapRequest{}))
	require.Zero(t, flood(200, &api.CompareAndSwapRequest{Expect: holder, Attempt: 1}))
	require.Zero(t, flood(200, &api.CompareAndSwapRequest{Expect: holder, Value: make([]byte, 1<<20)}))
	renewal := &api.CompareAndSwapRequest{Expect: holder}
	ctx = certs.WithPeer(ctx, &certs.Identity{Access: certs.Access{Role: certs.ReadOnly}})
	require.Zero(t, flood(200, renewal))
	ctx = t.Context()
	require.Equal(t, 32, flood(200, renewal), "one session gets half of the allowance")
	l = limits{node: s.limit}
	require.Equal(t, 16, flood(1, renewal), "one key gets half of the rest")
	require.Equal(t, 16, flood(200, renewal))
}

func TestCommandsAndBatchesUnderOverload(t *testing.T) {
	s := newCluster(t, 3, Limits{Operations: 1}).server
	scan := func(ctx context.Context) error {
		return s.Scan(&api.ScanRequest{}, ScanStream(ctx, func(*api.ScanResponse) error { return nil }))
	}
	release, err := s.AdmitCommand(t.Context())
	require.NoError(t, err)
	require.ErrorContains(t, scan(t.Context()), "operations.limit")
	require.NoError(t, scan(admission.WithContinuation(t.Context())))
	release()

	// A growing queue starts an episode of shedding that ends far in the future.
	for i := range 1000 {
		now := s.opts.Now().Add(time.Duration(i) * time.Minute)
		p, _ := s.opts.Linear.Shedder.Admit(now, fmt.Append(nil, i), true)
		if i%2 == 0 {
			p.Release(now.Add(time.Minute), admission.Expired)
		}
	}
	_, err = s.AdmitCommand(t.Context())
	require.ErrorContains(t, err, "shedding load")
	r, err := s.BatchGet(t.Context(), &api.BatchGetRequest{Gets: []*api.GetRequest{{Key: []byte("k")}}})
	require.NoError(t, err)
	require.Contains(t, r.Results[0].GetFailure().GetMessage(), "shedding load")
}
