package httpapi

import (
	"context"
	"fmt"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// racingKV loses the race for its first swap, and times out in the second.
type racingKV struct {
	fixedKV
	ids []string
}

func (s *racingKV) CompareAndSwap(_ context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	if s.ids = append(s.ids, string(q.OpId)); len(s.ids) == 1 {
		return &api.CompareAndSwapResponse{Current: s.contents}, nil
	}
	return nil, failureError(&api.Failure{Reason: api.ReasonTimeout, Outcome: api.Failure_UNKNOWN, OpId: q.OpId})
}

func TestUnknownOutcomeNamesTheClientsID(t *testing.T) {
	kv := &racingKV{fixedKV: fixedKV{contents: &api.GetResponse{Siblings: []*api.Sibling{{}}}}}
	id := newOperationID(time.Now())
	r, w := httptest.NewRequest("PUT", "/v1/kv/k", nil), httptest.NewRecorder()
	setHeader(r, "If-Match: *")
	setHeader(r, fmt.Sprintf("Idempotency-Key: %x", id))
	handlerOf(kv).ServeHTTP(w, r)
	require.Equal(t, []string{string(id), string(id.next())}, kv.ids)
	require.Equal(t, 424, w.Code)
	require.Contains(t, w.Body.String(), fmt.Sprintf(`"op_id":"%x"`, id))
}
