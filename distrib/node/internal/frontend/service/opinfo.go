package service

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// opInfo holds an operation's key and mode after its namespace has been applied, and the details
// that error messages need.
type opInfo struct {
	op           string // the name in messages, such as "get" or "compare and swap"
	namespace    *core.Namespace
	key          []byte            // the stored key, including the namespace prefix
	id           distrib.OpID      // set if the client has sent one
	since        distrib.Timestamp // set together with id
	strict       bool
	linearizable bool // the operation goes through the key's register
	began        time.Time
}

// keyRequest is any request that refers to one key.
type keyRequest interface {
	GetNamespace() string
	GetKey() []byte
}

// keyRequestOf returns the single-key request that q is or contains, or nil, and the ID of its key.
// It also returns nil if the caller may not read the key. Such a caller must neither use the key's
// share of a limit nor learn that the key is hot.
func keyRequestOf(caller *certs.Identity, q any) (keyRequest, hotkey.ID) {
	switch q := q.(type) {
	case keyRequest:
		if caller.CanRead(q.GetNamespace()) {
			return q, hotkey.IDOf(q.GetNamespace(), q.GetKey())
		}
	case *api.SessionRequest:
		return keyRequestOf(caller, operationOf(q))
	}
	return nil, 0
}

// operationOf returns the request of the operation in q, or nil if q is empty or a batch.
func operationOf(q *api.SessionRequest) any {
	switch op := q.GetOp().(type) {
	case *api.SessionRequest_Get:
		return op.Get
	case *api.SessionRequest_Reserve:
		return op.Reserve
	case *api.SessionRequest_Put:
		return op.Put
	case *api.SessionRequest_Delete:
		return op.Delete
	case *api.SessionRequest_CompareAndSwap:
		return op.CompareAndSwap
	case *api.SessionRequest_OpStatus:
		return op.OpStatus
	case *api.SessionRequest_Txn:
		return op.Txn
	}
	return nil
}

// linearizableLevel is the level of linearizable requests that have no level field.
var linearizableLevel = &api.Level{Consistency: api.Consistency_LINEARIZABLE}

// newOpInfo authorizes a request, validates its key, and applies its namespace to the key and the
// consistency level. Every single-key operation starts here.
func (s *Server) newOpInfo(ctx context.Context, op string, q keyRequest, l *api.Level, began time.Time) (opInfo, error) {
	_, read := q.(*api.GetRequest) // a status query counts as a write, because it can abort one
	ns, err := s.namespace(ctx, q.GetNamespace(), !read)
	if err != nil {
		return opInfo{op: op}, err
	}
	if err := ns.CheckKey(q.GetKey()); err != nil {
		return opInfo{op: op}, invalid("%s", err)
	}
	a := opInfo{op: op, namespace: ns, key: ns.Stored(q.GetKey()), strict: l.GetStrict(), linearizable: linearizable(l), began: began}
	if ns.Promotes() == distrib.PromoteAlways {
		a.linearizable, a.strict = true, false
	}
	return a, nil
}

// namespace looks up a namespace that the caller wants to read or write. It returns nil for the
// empty name. Every operation calls it, so it also checks permissions and Node.CanServe.
func (s *Server) namespace(ctx context.Context, name string, write bool) (*core.Namespace, error) {
	if err := authorize(ctx, name, write); err != nil {
		return nil, err
	}
	if err := s.opts.Node.CanServe(); err != nil {
		return nil, err
	}
	if name == "" {
		return nil, nil
	}
	ns, err := s.opts.Node.Topology().Namespaces.Find(name)
	if err != nil {
		return nil, invalid("%s", err)
	}
	return ns, nil
}

// userKey returns the key without its namespace prefix.
func (a opInfo) userKey() []byte {
	key, _ := a.namespace.Cut(a.key)
	return key
}

// cliArgs returns the kvctl arguments that identify the key.
func (a opInfo) cliArgs() string {
	if a.namespace == nil {
		return quoteKey(a.key)
	}
	return "--namespace " + a.namespace.Name + " " + quoteKey(a.userKey())
}
