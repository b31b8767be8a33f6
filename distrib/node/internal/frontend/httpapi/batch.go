package httpapi

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/cambiumdb/cambium/distrib/api"
)

type failedFields struct {
	Error *Error `json:"error"`
}

// sendResults answers a batch. writeFields writes the fields that follow the key of a result.
func sendResults[Request interface{ GetKey() []byte }](
	x *requestState, requests []Request, results []*api.SessionResponse, writeFields func(jsonWriter, Request, *api.SessionResponse),
) {
	failures := 0
	var acks []*api.Ack
	for i, r := range results {
		if r.GetFailure() != nil || x.checkTypes(requests[i].GetKey(), r.GetGet()) != nil {
			failures++
		}
		acks = append(acks, r.GetGet().GetAnswered()...)
		acks = append(acks, r.GetPut().GetAcknowledged()...)
	}
	x.setFallbacksHeader(acks)
	x.sendJSON(http.StatusOK, func(w jsonWriter) {
		w.raw(fmt.Sprintf(`"failures":%d,`, failures))
		w.objects("results", len(results), func(i int) {
			w.bytes("key", requests[i].GetKey())
			w.raw(",")
			writeFields(w, requests[i], results[i])
		})
	})
}

// readItems decodes a JSON array, and converts each item into a request. A decoded item can be a
// hundred times larger than its text, so it decodes them one by one and stops at the limit. name
// describes the array in errors.
func readItems[Item, Request any](x *requestState, name string, limit int, convert func(Item) (Request, error)) (requests []Request, err error) {
	body, err := x.readBody(api.MaxRequestBytes)
	if err != nil {
		return nil, err
	}
	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	if first, _ := d.Token(); first != json.Delim('[') {
		return nil, Invalid(`the body must be a JSON array of objects, such as [{"key": "a"}]`)
	}
	for d.More() {
		if len(requests) == limit {
			return nil, Invalid("the %s exceeds the limit of %d items", name, limit)
		}
		var item Item
		var request Request
		if err = decodeItem(d, body, &item); err == nil {
			request, err = convert(item)
		}
		if err != nil {
			return nil, Invalid("item %d of the %s: %.200s", len(requests), name, err)
		}
		requests = append(requests, request)
	}
	last, _ := d.Token()
	if _, err := d.Token(); last != json.Delim(']') || err != io.EOF {
		return nil, Invalid("the body must end with the closing bracket of its array")
	}
	return requests, nil
}

func (x *requestState) batchGet() error {
	gets, err := readItems(x, "batch", api.MaxBatchKeys, func(item jsonKey) (*api.GetRequest, error) {
		key, err := decodeBytes("key", item.Key, item.KeyBase64)
		return &api.GetRequest{Namespace: x.namespace, Key: key, Level: x.level}, err
	})
	if err != nil {
		return err
	}
	ctx, cancel := x.operationContext()
	defer cancel()
	r, err := x.KV.BatchGet(ctx, &api.BatchGetRequest{Gets: gets})
	if err != nil {
		return err
	}
	sendResults(x, gets, r.Results, func(w jsonWriter, q *api.GetRequest, result *api.SessionResponse) {
		if f := result.GetFailure(); f != nil {
			w.fields(failedFields{failureError(f)})
		} else if err := x.checkTypes(q.Key, result.GetGet()); err != nil {
			w.fields(failedFields{errorOf(err)})
		} else {
			w.contents(result.GetGet(), x.decodes)
		}
	})
	return nil
}

type putItem struct {
	jsonKey
	jsonValue
	TTL     *string `json:"ttl"`
	Context *string `json:"context"`
	OpID    *string `json:"op_id"`
}

type writtenFields struct {
	ETag     string `json:"etag"`
	Context  string `json:"context,omitzero"`
	Version  uint64 `json:"version,string,omitzero"`
	Siblings uint32 `json:"sibling_count"`
}

func (x *requestState) putRequest(item putItem) (q *api.PutRequest, err error) {
	q = &api.PutRequest{Namespace: x.namespace, Level: x.level, TtlMs: x.ttlMs}
	if q.Key, err = decodeBytes("key", item.Key, item.KeyBase64); err != nil {
		return nil, err
	}
	if q.Value, err = decodeBytes("value", item.Value, item.ValueBase64); err != nil {
		return nil, err
	}
	if err := parseField("ttl", item.TTL, parseTTL, &q.TtlMs); err != nil {
		return nil, err
	}
	if err := parseField("context", item.Context, parseContext, &q.Context); err != nil {
		return nil, err
	}
	var id operationID
	if err := parseField("op_id", item.OpID, parseOperationID, &id); err != nil {
		return nil, err
	}
	if err := x.checkID("op_id", id); err != nil {
		return nil, err
	}
	q.Level, q.OpId, q.Since, q.Retried = x.writeLevel(id), id, id.since(), id != nil
	return q, nil
}

// parseField parses an optional field of an item into *to.
func parseField[T any](name string, text *string, parse func(string) (T, error), to *T) (err error) {
	if text == nil {
		return nil
	}
	if *to, err = parse(*text); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

func (x *requestState) batchPut() error {
	puts, err := readItems(x, "batch", api.MaxBatchKeys, x.putRequest)
	if err != nil {
		return err
	}
	ctx, cancel := x.operationContext()
	defer cancel()
	r, err := x.KV.BatchPut(ctx, &api.BatchPutRequest{Puts: puts})
	if err != nil {
		return err
	}
	sendResults(x, puts, r.Results, func(w jsonWriter, q *api.PutRequest, result *api.SessionResponse) {
		if p := result.GetPut(); p != nil {
			w.fields(writtenFields{versionTag(p.OpId, p.Dot), urlBase64.EncodeToString(p.Context), p.Version, p.Siblings})
		} else {
			w.fields(failedFields{suggestRetry(failureError(result.GetFailure()), "GET the key", "op_id", q.Retried)})
		}
	})
	return nil
}
