package httpapi

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// The response headers that are specific to this API.
const (
	contextHeader  = "Cambium-Context"
	versionHeader  = "Cambium-Version"
	expiresHeader  = "Cambium-Expires-Ms"
	siblingsHeader = "Cambium-Siblings"
	typeHeader     = "Cambium-Type"
)

func (x *requestState) get() error {
	read := x.read
	if x.wait > 0 {
		read = x.readChanged
	}
	g, err := read()
	if err != nil {
		return err
	}
	x.setFallbacksHeader(g.Answered)
	tag := entityTag(g.Siblings)
	x.setVersionHeaders(cmp.Or(tag, absentTag), g.Context, g.Version)
	if len(g.Siblings) == 1 {
		x.w.Header().Set(typeHeader, distrib.Type(g.Siblings[0].Type).String())
	}
	wrongType := x.checkTypes(x.key, g)
	switch {
	case x.condition.matchHolds(tag) && !x.condition.noneMatchHolds(tag):
		x.w.WriteHeader(http.StatusNotModified)
	case len(g.Siblings) == 0:
		return Refusal(http.StatusNotFound, api.ReasonNotFound, fmt.Sprintf("get %q: the key has no value", x.key))
	case wrongType != nil:
		return wrongType
	case len(g.Siblings) > 1:
		x.sendJSON(http.StatusMultipleChoices, func(w jsonWriter) {
			w.bytes("key", x.key)
			w.raw(",")
			w.contents(g, x.decodes)
		})
	case !x.condition.matchHolds(tag):
		return x.mismatch()
	default:
		x.sendValue(g.Siblings[0])
	}
	return nil
}

// sendValue answers the get of a key without conflicts.
func (x *requestState) sendValue(s *api.Sibling) {
	x.setNumberHeader(expiresHeader, uint64(s.ExpiresMs))
	if !x.decodes(s) {
		x.send(http.StatusOK, "application/octet-stream", s.Value)
		return
	}
	x.sendJSON(http.StatusOK, func(w jsonWriter) {
		w.bytesWithSuffix("key", kvctlSuffix, x.key)
		w.raw(`,"type":"` + distrib.Type(s.Type).String() + `",`)
		w.members(s)
		if s.ExpiresMs != 0 {
			w.raw(`,"expires":"` + formatExpiry(s.ExpiresMs) + `"`)
		}
	})
}

func (x *requestState) read() (*api.GetResponse, error) {
	ctx, cancel := x.operationContext()
	defer cancel()
	return x.KV.Get(ctx, &api.GetRequest{Namespace: x.namespace, Key: x.key, Level: x.level})
}

func (x *requestState) put() error {
	value, err := x.readBody(distrib.MaxValueBytes)
	if err != nil {
		return err
	}
	if x.condition.isSet() {
		return x.swap(&api.CompareAndSwapRequest{Value: value, TtlMs: x.ttlMs})
	}
	ctx, cancel := x.operationContext()
	defer cancel()
	id := x.retryID // the client does not say which attempt is the first, so each counts as retried
	p, err := x.KV.Put(ctx, &api.PutRequest{
		Namespace: x.namespace, Key: x.key, Value: value, Level: x.writeLevel(id), Context: x.context, TtlMs: x.ttlMs,
		OpId: id, Since: id.since(), Retried: id != nil,
	})
	if err != nil {
		return x.writeFailure(err)
	}
	x.sendWritten(versionTag(p.OpId, p.Dot), p)
	return nil
}

func (x *requestState) delete() error {
	if x.condition.isSet() {
		return x.swap(&api.CompareAndSwapRequest{Delete: true})
	}
	ctx, cancel := x.operationContext()
	defer cancel()
	id := x.retryID
	p, err := x.KV.Delete(ctx, &api.DeleteRequest{
		Namespace: x.namespace, Key: x.key, Level: x.writeLevel(id), Context: x.context,
		OpId: id, Since: id.since(), Retried: id != nil,
	})
	if err != nil {
		return x.writeFailure(err)
	}
	x.sendWritten("", p)
	return nil
}

// sendWritten answers a successful write. tag is empty for a delete.
func (x *requestState) sendWritten(tag string, p *api.PutResponse) {
	x.setVersionHeaders(tag, p.Context, p.Version)
	x.setFallbacksHeader(p.Acknowledged)
	if p.Siblings > 1 {
		x.setNumberHeader(siblingsHeader, uint64(p.Siblings))
	}
	x.w.WriteHeader(http.StatusNoContent)
}

// setVersionHeaders sets the headers for those arguments that are not zero.
func (x *requestState) setVersionHeaders(tag string, context []byte, version uint64) {
	if tag != "" {
		x.w.Header().Set("ETag", tag)
	}
	if len(context) > 0 {
		x.w.Header().Set(contextHeader, urlBase64.EncodeToString(context))
	}
	x.setNumberHeader(versionHeader, version)
}

// setNumberHeader sets a header unless n is 0.
func (x *requestState) setNumberHeader(name string, n uint64) {
	if n != 0 {
		x.w.Header().Set(name, strconv.FormatUint(n, 10))
	}
}
