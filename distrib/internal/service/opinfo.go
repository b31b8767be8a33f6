package service

import (
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// opInfo is an operation: where and how it is carried out, and what its failure says of it.
type opInfo struct {
	op           string // "get", "put", "delete", "compare and swap", "resolve"
	namespace    *core.Namespace
	key          []byte       // as it is stored
	id           distrib.OpID // of a write
	strict       bool
	linearizable bool // the register of the key is asked
	began        time.Time
}

// keyRequest is any request about one key.
type keyRequest interface {
	GetNamespace() string
	GetKey() []byte
}

// linearizableLevel is the level of requests that are linearizable without naming one.
var linearizableLevel = &api.Level{Consistency: api.Consistency_LINEARIZABLE}

// newOpInfo applies the namespace of a request to its key and its level. Every operation on a key begins here.
func (s *Server) newOpInfo(op string, q keyRequest, l *api.Level, began time.Time) (opInfo, error) {
	ns, err := s.namespace(q.GetNamespace())
	if err != nil {
		return opInfo{op: op}, err
	}
	if err := ns.CheckKey(q.GetKey()); err != nil {
		return opInfo{op: op}, invalid("%s", err)
	}
	a := opInfo{op: op, namespace: ns, key: ns.Stored(q.GetKey()), strict: l.GetStrict(), linearizable: linearizable(l), began: began}
	switch promote := ns.Promotes(); {
	case promote == distrib.PromoteAlways:
		a.linearizable, a.strict = true, false
	case promote == distrib.PromoteNever && a.linearizable:
		return a, invalid("namespace %s has promote never and takes no linearizable operations: want ONE, QUORUM or ALL, or another namespace", ns.Name)
	}
	return a, nil
}

// namespace is the one that a request names, nil where it names none.
func (s *Server) namespace(name string) (*core.Namespace, error) {
	if name == "" {
		return nil, nil
	}
	ns, err := s.opts.Namespaces().Find(name)
	if err != nil {
		return nil, invalid("%s", err)
	}
	return ns, nil
}

// userKey is the key as the client knows it.
func (a opInfo) userKey() []byte {
	key, _ := a.namespace.Cut(a.key)
	return key
}

// cliArgs is how kvctl is told of the key.
func (a opInfo) cliArgs() string {
	if a.namespace == nil {
		return quoteKey(a.key)
	}
	return "--namespace " + a.namespace.Name + " " + quoteKey(a.userKey())
}
