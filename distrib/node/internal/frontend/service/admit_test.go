package service

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// TestAllowanceIsBounded sends renewals to a node that the contenders for one lock have filled.
func TestAllowanceIsBounded(t *testing.T) {
	s := newCluster(t, 3, Limits{Operations: 4}).server
	flood := func(keys int, q *api.CompareAndSwapRequest) (admitted int) {
		for i := range 200 {
			q.Key = fmt.Append(nil, "lock", i%keys)
			if p, f := s.admit(t.Context(), q, limits{node: s.limit}); f == nil {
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
	require.Equal(t, 32, flood(1, &api.CompareAndSwapRequest{Expect: holder}), "one key gets half of the allowance")
	require.Equal(t, 32, flood(200, &api.CompareAndSwapRequest{Expect: holder}))
}
