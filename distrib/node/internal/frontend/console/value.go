package console

import (
	"context"
	"net/http"

	"github.com/cambiumdb/cambium/distrib/api"
)

// download is a response that a browser must save, and never render.
type download []byte

// getValue returns the whole value of one version of a key. It reads as few replicas as possible,
// because any copy of a version will do, and a read of several repairs them.
func (c *Console) getValue(r *http.Request) (any, error) {
	q := r.URL.Query()
	if !callerOf(r).CanRead(q.Get("namespace")) {
		return nil, denied(r, "read this key")
	}
	ctx, cancel := context.WithTimeout(r.Context(), operationTimeout)
	defer cancel()
	for _, level := range []api.Consistency{api.Consistency_ONE, api.Consistency_QUORUM, api.Consistency_ALL} {
		get := &api.GetRequest{Namespace: q.Get("namespace"), Key: []byte(q.Get("key")), Level: &api.Level{Consistency: level}}
		if s, err := readVersion(ctx, c.node.KV(), get, q.Get("version")); err != errVersionGone {
			return download(s.GetValue()), err
		}
	}
	return nil, errVersionGone
}

var errVersionGone = conflict("the read did not return this version: it has been replaced or has expired, or its replicas were not reached")

// readVersion returns the live sibling with the given versionID.
func readVersion(ctx context.Context, kv api.KVServer, get *api.GetRequest, version string) (*api.Sibling, error) {
	current, err := kv.Get(ctx, get)
	if err != nil {
		return nil, err
	}
	for _, s := range current.GetSiblings() {
		if d := s.GetDot(); !s.GetDeleted() && versionID(d.GetNode(), d.GetActorEpoch(), d.GetCounter()) == version {
			return s, nil
		}
	}
	return nil, errVersionGone
}
