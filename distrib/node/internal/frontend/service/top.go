package service

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// defaultTopKeys is the default of api.TopRequest.Limit.
const defaultTopKeys = 10

// Top serves the method of api.HotKeysServer.
func (s *Server) Top(ctx context.Context, q *api.TopRequest) (*api.TopResponse, error) {
	caller := certs.PeerOf(ctx)
	if name := q.GetNamespace(); name != "" {
		if err := authorize(ctx, name, false); err != nil && !caller.CanMonitor() {
			return nil, Denied(codes.PermissionDenied, err)
		}
		if _, err := s.opts.Node.Topology().Namespaces.Find(name); err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
	}
	d := s.opts.HotKeys
	return &api.TopResponse{
		Reads: topOf(d.Top(hotkey.Read), caller, q), Writes: topOf(d.Top(hotkey.Write), caller, q),
	}, nil
}

// topOf returns the entries that the caller has asked for and may see, in their original order.
func topOf(entries []hotkey.Entry, caller *certs.Identity, q *api.TopRequest) (list []*api.KeyTraffic) {
	for _, e := range entries {
		t := &api.KeyTraffic{OperationsPerSecond: e.Operations, BytesPerSecond: e.Bytes}
		t.Namespace, t.Key = core.SplitStored(e.Key)
		if !caller.CanRead(t.Namespace) {
			t.Key = nil
		}
		if (t.Key != nil || caller.CanMonitor()) && (q.GetNamespace() == "" || q.GetNamespace() == t.Namespace) {
			list = append(list, t)
		}
	}
	limit := int(min(cmp.Or(q.GetLimit(), defaultTopKeys), uint32(len(list))))
	byBytes := slices.SortedStableFunc(slices.Values(list), func(a, b *api.KeyTraffic) int {
		return cmp.Compare(b.BytesPerSecond, a.BytesPerSecond)
	})
	// Keep the first limit entries, which have the most operations, and those with the most bytes.
	others := slices.DeleteFunc(list[limit:], func(t *api.KeyTraffic) bool { return !slices.Contains(byBytes[:limit], t) })
	return append(list[:limit], others...)
}

// recordTraffic passes a call that carries values of the given size to the detector.
func (c *call) recordTraffic(kind hotkey.Kind, valueBytes int) {
	if c.key != nil { // the caller is authorized, and the key is valid
		size := len(c.userKey()) + valueBytes
		c.server.opts.HotKeys.Record(kind, c.key, size)
		c.server.recordPartitionTraffic(kind, c.key, size)
	}
}

// recordPartitionTraffic counts an operation on a stored key of an ordered namespace towards the
// entry "PARTITION/*".
func (s *Server) recordPartitionTraffic(kind hotkey.Kind, key []byte, bytes int) {
	if ring.IsOrdered(key) {
		s.opts.HotKeys.Record(kind, slices.Concat(ring.PartitionOf(key), []byte("/*")), bytes)
	}
}

// recordRejected passes a request that was not admitted to the detector.
func (s *Server) recordRejected(ctx context.Context, q keyRequest) {
	if q == nil || s.opts.HotKeys == nil {
		return
	}
	c := &call{server: s}
	c.opInfo, _ = s.newOpInfo(ctx, "", q, nil, c.began) // an invalid request gets no key
	switch q := q.(type) {
	case *api.GetRequest:
		c.recordTraffic(hotkey.Read, 0)
	case *api.DeleteRequest, *api.ReserveRequest: // no store follows a rejected reservation
		c.recordTraffic(hotkey.Write, 0)
	case valueRequest:
		c.recordTraffic(hotkey.Write, len(q.GetValue()))
	}
}
