package console

import (
	"context"
	"net/http"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/httpapi"
)

// writeTimeout is the default timeout of a client's request.
const writeTimeout = 5 * time.Second

// writeRequest changes a key.
type writeRequest struct {
	// Action is "put", "delete" or "keep". Keep writes the value of the sibling Version again, with
	// its expiry time. The page cannot use a put for that, because it has only a preview.
	Action      string `json:"action"`
	Namespace   string `json:"namespace"`
	Key         []byte `json:"key"`
	Value       []byte `json:"value"`
	TTLMillis   uint64 `json:"ttlMs"`
	Version     string `json:"version"`
	Consistency string `json:"consistency"` // "one", "quorum" or "all"
	// Context is from the keyReport whose versions the write replaces. Without it, the write
	// overwrites the key.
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
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	response, err := write(ctx, c.node.KV(), &q)
	report := writeReport{Siblings: response.GetSiblings(), Acknowledged: []string{}}
	for _, ack := range response.GetAcknowledged() {
		report.Acknowledged = append(report.Acknowledged, ack.GetNode())
	}
	return report, err
}

func write(ctx context.Context, kv api.KVServer, q *writeRequest) (*api.PutResponse, error) {
	consistency, known := levels[q.Consistency]
	if !known {
		return nil, httpapi.Invalid("invalid consistency %.20q: want one, quorum or all", q.Consistency)
	}
	put := &api.PutRequest{Namespace: q.Namespace, Key: q.Key, Level: &api.Level{Consistency: consistency}, Context: q.Context}
	switch {
	case q.Action == "put":
		put.Value, put.TtlMs = q.Value, q.TTLMillis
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
	current, err := kv.Get(ctx, &api.GetRequest{Namespace: put.Namespace, Key: put.Key, Level: put.Level})
	if err != nil {
		return nil, err
	}
	for _, s := range current.GetSiblings() {
		if d := s.GetDot(); !s.GetDeleted() && versionID(d.GetNode(), d.GetActorEpoch(), d.GetCounter()) == version {
			put.Value, put.ExpiresMs = s.GetValue(), s.GetExpiresMs()
			return kv.Put(ctx, put)
		}
	}
	return nil, conflict("the read did not return this version: it has been replaced or has expired, or its replicas were not reached")
}
