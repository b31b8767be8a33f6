package httpapi

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"math"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

// slowRing has a key at each of its tokens. A scan takes time in proportion to its range.
type slowRing struct {
	api.UnimplementedKVServer
	tokens  []uint64
	seconds float64 // for the whole ring
}

func (s slowRing) Scan(q *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse]) error {
	for _, token := range s.tokens {
		if key := fmt.Sprint(token); q.First <= token && token <= q.Last && key != string(q.After) {
			_ = stream.Send(&api.ScanResponse{Entries: []*api.ScanEntry{{Key: []byte(key), Token: token}}})
		}
	}
	select {
	case <-time.After(time.Duration(float64(q.Last-q.First) / math.MaxUint64 * s.seconds * float64(time.Second))):
		return nil
	case <-stream.Context().Done():
		return Refusal(503, api.ReasonTimeout, "the scan timed out")
	}
}

// listAll follows the cursors until the end or an error, and returns the last status.
func listAll(t *testing.T, kv api.KVServer) (keys []string, status int) {
	h, next := handlerOf(kv), ""
	for range 5000 {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", "/v1/kv?limit=1&cursor="+next, nil))
		var page struct {
			Keys []struct{ Key string }
			Next string
		}
		require.NoError(t, json.Unmarshal(w.Body.Bytes(), &page))
		for _, k := range page.Keys {
			keys = append(keys, k.Key)
		}
		if next = page.Next; next == "" {
			return keys, w.Code
		}
	}
	require.FailNow(t, "the listing does not end")
	return nil, 0
}

func TestListingAdaptsToSlowScans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tokens := []uint64{0, 1, 1<<56 - 1, 1 << 56, 1 << 63, 1<<63 + 5, math.MaxUint64 - 1, math.MaxUint64}
		for _, seconds := range []float64{0, 100, 1000, 10_000} {
			keys, status := listAll(t, slowRing{tokens: tokens, seconds: seconds})
			require.Equal(t, 200, status, seconds)
			require.Equal(t, fmt.Sprint(tokens), fmt.Sprint(keys), seconds)
		}
		_, status := listAll(t, slowRing{seconds: 1e9})
		require.Equal(t, 503, status)
	})
}

// slowPartition has the keys "a" to "e" at token 0. Each scan returns one key, and then times out.
type slowPartition struct{ api.UnimplementedKVServer }

func (slowPartition) Scan(q *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse]) error {
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		if q.First == 0 && key > string(q.After) {
			_ = stream.Send(&api.ScanResponse{Entries: []*api.ScanEntry{{Key: []byte(key)}}})
			<-stream.Context().Done()
			return Refusal(503, api.ReasonTimeout, "the scan timed out")
		}
	}
	return nil
}

func TestPageKeepsKeysFoundBeforeTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keys, status := listAll(t, slowPartition{})
		require.Equal(t, 200, status)
		require.Equal(t, []string{"a", "b", "c", "d", "e"}, keys)
	})
}

// longKeys has 1000 keys of 4 KiB.
type longKeys struct{ api.UnimplementedKVServer }

func (longKeys) Scan(_ *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse]) error {
	for i := range 1000 {
		if stream.Send(&api.ScanResponse{Entries: []*api.ScanEntry{{Key: fmt.Appendf(nil, "%04096d", i)}}}) != nil {
			break
		}
	}
	return nil
}

func TestPageEndsWithoutMemory(t *testing.T) {
	budget := admission.NewBudget(1 << 20)
	others := budget.Reservation()
	others.Force(1 << 20)
	w := httptest.NewRecorder()
	h := New(Options{KV: longKeys{}, Memory: budget, Now: time.Now, Logger: slog.New(slog.DiscardHandler)})
	h.ServeHTTP(w, httptest.NewRequest("GET", "/v1/kv?limit=1000", nil))
	require.InDelta(t, admission.LargeBytes>>12, strings.Count(w.Body.String(), `"key"`), 5)
	require.Equal(t, 1, strings.Count(w.Body.String(), `"next"`))
}
