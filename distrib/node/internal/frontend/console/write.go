package console

import (
	"context"
	"net/http"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/httpapi"
)

// operationTimeout is the default timeout of a client's request.
const operationTimeout = 5 * time.Second

// writeRequest changes a key.
type writeRequest struct {
	// Action is "put", "delete" or "keep". Keep writes the value of the sibling Version again, with
	// its type and expiry time. The page cannot use a put, because it has only a preview.
	Action    string `json:"action"`
	Namespace string `json:"namespace"`
	Key       []byte `json:"key"`
	Value     []byte `json:"value"`
	TTLMillis uint64 `json:"ttlMs"`
	Expires   int64  `json:"expires,string"` // as in version; excludes TTLMillis
	Version   string `json:"version"`
	// Consistency is "one", "quorum" or "all". It may also be "unchanged" for a put or a delete,
	// which is then a compare-and-swap.
	Consistency string `json:"consistency"`
	// Context is from the keyReport whose versions the write replaces. Without it, a
	// compare-and-swap expects an absent key, and another write overwrites the key.
	Context []byte `json:"context"`
}

// writeReport is the result of a writeRequest.
type writeReport struct {
	Siblings     uint32   `json:"siblings"`
	Acknowledged []string `json:"acknowledged"` // empty for a linearizable write
}

var levels = map[string]api.Consistency{"one": api.Consistency_ONE, "quorum": api.Consistency_QUORUM, "all": api.Consistency_ALL}

func (c *Console) postKey(r *http.Request) (any, error) {
	var q writeRequest
	if err := decode(r, &q); err != nil {
		return nil, err
	}
	if !callerOf(r).CanWrite(q.Namespace) {
		return nil, denied(r, "write this key")
	}
	if q.Expires != 0 && q.Expires <= c.node.Now().UnixMilli() {
		return nil, conflict("the value has expired since it was loaded; choose a new TTL")
	}
	ctx, cancel := context.WithTimeout(r.Context(), operationTimeout)
	defer cancel()
	response, err := write(ctx, c.node.KV(), &q)
	report := writeReport{Siblings: response.GetSiblings(), Acknowledged: []string{}}
	for _, ack := range response.GetAcknowledged() {
		report.Acknowledged = append(report.Acknowledged, ack.GetNode())
	}
	return report, err
}

func write(ctx context.Context, kv api.KVServer, q *writeRequest) (*api.PutResponse, error) {
	if q.Consistency == "unchanged" && (q.Action == "put" || q.Action == "delete") {
		return nil, swap(ctx, kv, q)
	}
	consistency, known := levels[q.Consistency]
	if !known {
		return nil, httpapi.Invalid("invalid consistency %.20q: want one, quorum or all", q.Consistency)
	}
	put := &api.PutRequest{Namespace: q.Namespace, Key: q.Key, Level: &api.Level{Consistency: consistency}, Context: q.Context}
	switch {
	case q.Action == "put":
		put.Value, put.TtlMs, put.ExpiresMs = q.Value, q.TTLMillis, q.Expires
		return kv.Put(ctx, put)
	case q.Action == "delete":
		return kv.Delete(ctx, &api.DeleteRequest{Namespace: q.Namespace, Key: q.Key, Level: put.Level, Context: q.Context})
	case q.Action == "keep" && len(q.Context) > 0:
		return keep(ctx, kv, put, q.Version)
	}
	return nil, httpapi.Invalid("invalid action %.20q: want put, delete, or keep with a context", q.Action)
}

// keep completes put with the value of a current sibling, and sends it.
func keep(ctx context.Context, kv api.KVServer, put *api.PutRequest, version string) (*api.PutResponse, error) {
	s, err := readVersion(ctx, kv, &api.GetRequest{Namespace: put.Namespace, Key: put.Key, Level: put.Level}, version)
	if err != nil {
		return nil, err
	}
	put.Value = s.GetValue()
	put.Type = s.GetType()
	put.ExpiresMs = s.GetExpiresMs()
	return kv.Put(ctx, put)
}

// swap applies q unless the key has changed. An eventual write with a context would not do, because
// a last-write-wins namespace ignores the context.
func swap(ctx context.Context, kv api.KVServer, q *writeRequest) error {
	request := &api.CompareAndSwapRequest{
		Namespace: q.Namespace, Key: q.Key, Value: q.Value, Delete: q.Action == "delete", TtlMs: q.TTLMillis, ExpiresMs: q.Expires,
		Expect: &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true},
	}
	if len(q.Context) > 0 {
		request.Expect = &api.CompareAndSwapRequest_ExpectContext{ExpectContext: q.Context}
	}
	response, err := kv.CompareAndSwap(ctx, request)
	if err == nil && !response.GetSwapped() {
		return conflict("the key has changed since it was loaded, so nothing was written")
	}
	return err
}
