package httpapi

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// sloppyKV counts two fallbacks towards each quorum that is not strict.
type sloppyKV struct{ stubKV }

func acksAt(l *api.Level) []*api.Ack {
	if l.GetStrict() {
		return []*api.Ack{{Node: "n1"}, {Node: "n2"}}
	}
	return []*api.Ack{{Node: "n5", FallbackFor: "n3"}, {Node: "n1"}, {Node: "n4", FallbackFor: "n2"}}
}

func (s *sloppyKV) Get(ctx context.Context, q *api.GetRequest) (*api.GetResponse, error) {
	r, err := s.stubKV.Get(ctx, q)
	r.Answered = acksAt(q.Level)
	return r, err
}

func (*sloppyKV) Put(_ context.Context, q *api.PutRequest) (*api.PutResponse, error) {
	return &api.PutResponse{Acknowledged: acksAt(q.Level)}, nil
}

func (*sloppyKV) Delete(_ context.Context, q *api.DeleteRequest) (*api.PutResponse, error) {
	return &api.PutResponse{Acknowledged: acksAt(q.Level)}, nil
}

func (*sloppyKV) BatchGet(_ context.Context, q *api.BatchGetRequest) (*api.BatchGetResponse, error) {
	r := &api.BatchGetResponse{}
	for _, get := range q.Gets {
		r.Results = append(r.Results, &api.SessionResponse{Result: &api.SessionResponse_Get{Get: &api.GetResponse{Answered: acksAt(get.Level)}}})
	}
	return r, nil
}

func (*sloppyKV) BatchPut(_ context.Context, q *api.BatchPutRequest) (*api.BatchPutResponse, error) {
	r := &api.BatchPutResponse{}
	for _, put := range q.Puts {
		r.Results = append(r.Results, &api.SessionResponse{Result: &api.SessionResponse_Put{Put: &api.PutResponse{Acknowledged: acksAt(put.Level)}}})
	}
	return r, nil
}

func TestFallbacksHeader(t *testing.T) {
	f := newFixture()
	f.Handler = New(Options{KV: &sloppyKV{}, Memory: f.memory, Now: time.Now, Logger: slog.New(slog.DiscardHandler)})
	const both = "n4;for=n2, n5;for=n3"
	for _, c := range []struct {
		method, path, body string
		status             int
	}{
		{"GET", "/v1/kv/k", "", 200},
		{"HEAD", "/v1/kv/k", "", 200},
		{"GET", "/v1/kv/siblings", "", 300},
		{"GET", "/v1/kv/absent", "", 404},
		{"PUT", "/v1/kv/k", "v", 204},
		{"DELETE", "/v1/kv/k", "", 204},
		{"POST", "/v1/batch/get", `[{"key": "a"}, {"key": "b"}]`, 200},
		{"POST", "/v1/batch/put", `[{"key": "a", "value": ""}, {"key": "b", "value": ""}]`, 200},
	} {
		for query, want := range map[string][]string{"": {both}, "?strict=false": {both}, "?strict=true": nil, "?strict=true&consistency=all": nil} {
			w := f.serve(t, httptest.NewRequest(c.method, c.path+query, strings.NewReader(c.body)))
			require.Equal(t, c.status, w.Code, "%+v %s", c, query)
			require.Equal(t, want, w.Header().Values(fallbacksHeader), "%+v %s", c, query)
		}
	}
}

func TestStrictParameter(t *testing.T) {
	f := newFixture()
	f.serve(t, httptest.NewRequest("PUT", "/v1/kv/k?strict=true&consistency=all", nil))
	require.Equal(t, &api.Level{Consistency: api.Consistency_ALL, Strict: true}, f.kv.put.Level)

	swap := httptest.NewRequest("PUT", "/v1/kv/k?strict=true", nil)
	swap.Header.Set("If-None-Match", "*")
	require.Equal(t, 204, f.serve(t, swap).Code, "a conditional write is always strict")

	e := failureError(&api.Failure{Suggestion: "--consistency quorum, or without --strict"})
	require.Equal(t, "consistency=quorum, or without strict=true", e.Suggestion)
}
