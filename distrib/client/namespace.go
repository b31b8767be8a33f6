package client

import (
	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// findNamespace looks up a namespace in a ring response. It returns nil if name is empty.
func findNamespace(m *api.RingResponse, name string) (*core.Namespace, error) {
	var all core.Namespaces
	for _, n := range m.GetNamespaces() {
		all = append(all, core.Namespace{Name: n.GetName(), Resolver: n.GetResolver(), Promote: distrib.Promote(n.GetPromote())})
	}
	ns, err := all.Find(name)
	if err != nil {
		return nil, &Error{Op: "open", Outcome: Failed, Reason: api.ReasonInvalidArgument, Message: err.Error(), Suggestion: "kvctl namespace list", Cause: err}
	}
	return ns, nil
}

// IsLinearizable reports whether operations at level l are linearizable. They are if l asks for it,
// or if the client's namespace has distrib.PromoteAlways.
func (c *Client) IsLinearizable(l Level) bool {
	return l.Consistency == Linearizable || c.namespace.Promotes() == distrib.PromoteAlways
}

// token returns the ring position of a key in the client's namespace.
func (c *Client) token(key []byte) ring.Token { return ring.TokenOf(c.namespace.Stored(key)) }
