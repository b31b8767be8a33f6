package httpapi

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

func handlerOf(kv api.KVServer) http.Handler {
	return New(Options{KV: kv, Memory: admission.NewBudget(16 << 20), Now: time.Now, Logger: slog.New(slog.DiscardHandler)})
}

// fixedKV returns the same contents for every key.
type fixedKV struct {
	api.UnimplementedKVServer
	contents *api.GetResponse
}

func (s fixedKV) Get(context.Context, *api.GetRequest) (*api.GetResponse, error) {
	return s.contents, nil
}

func (s fixedKV) BatchGet(context.Context, *api.BatchGetRequest) (*api.BatchGetResponse, error) {
	return &api.BatchGetResponse{Results: []*api.SessionResponse{{Result: &api.SessionResponse_Get{Get: s.contents}}}}, nil
}

func TestResponsesDoNotCopyValues(t *testing.T) {
	const size, siblings = 2 << 20, 3
	for _, c := range []string{`"`, "a", "\x00"} {
		h := handlerOf(fixedKV{contents: &api.GetResponse{Siblings: slices.Repeat([]*api.Sibling{{Value: bytes.Repeat([]byte(c), size)}}, siblings)}})
		for _, r := range []*http.Request{
			httptest.NewRequest("GET", "/v1/kv/k", nil), httptest.NewRequest("POST", "/v1/batch/get", strings.NewReader(`[{"key": "k"}]`)),
		} {
			w := httptest.NewRecorder()
			w.Body.Grow(2 * siblings * size)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			h.ServeHTTP(w, r)
			runtime.ReadMemStats(&after)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(size/2))
			require.Greater(t, w.Body.Len(), siblings*size)
			require.Less(t, w.Body.Len(), siblings*size*4/3+1000)
		}
	}
}

func TestBytesRoundTrip(t *testing.T) {
	cases := map[string]bool{"": true, `{"a":"\\"}`: true, "é\u2028<\r\n\t": true, "\ufffd": false, strings.Repeat(`"`, 2*maxTextExcess): false}
	for c := range 256 {
		cases[string([]byte{byte(c)})] = (c >= ' ' && c < 128) || c == '\n' || c == '\r' || c == '\t'
	}
	for value, wantText := range cases {
		var out bytes.Buffer
		w := jsonWriter{bufio.NewWriter(&out)}
		w.bytes("value", []byte(value))
		require.NoError(t, w.out.Flush())
		var v jsonValue
		require.NoError(t, json.Unmarshal([]byte("{"+out.String()+"}"), &v))
		got, err := decodeBytes("value", v.Value, v.ValueBase64)
		require.NoError(t, err)
		require.Equal(t, value, string(got))
		require.Equal(t, wantText, v.Value != nil, "%.20q", value)
	}
}
