package client

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// fieldNamespace is the same in all requests.
const fieldNamespace protowire.Number = 15

// namespaceOf finds a namespace among those that a node tells; nil for the empty name.
func namespaceOf(m *api.RingResponse, name string) (*core.Namespace, error) {
	var all core.Namespaces
	for _, n := range m.GetNamespaces() {
		all = append(all, core.Namespace{Name: n.GetName(), Resolver: n.GetResolver(), Promote: distrib.Promote(n.GetPromote())})
	}
	ns, err := all.Find(name)
	if err != nil {
		return nil, &Error{Op: "open", Outcome: Failed, Reason: reasonInvalid, Message: err.Error(), Suggestion: "kvctl namespace list", Cause: err}
	}
	return ns, nil
}

// IsLinearizable reports whether operations on a key at that level are: since it says so, or the client's namespace does.
func (c *Client) IsLinearizable(l Level) bool {
	return l.Consistency == Linearizable || c.namespace.Promotes() == distrib.PromoteAlways
}

// token is where a key of the client's namespace lies.
func (c *Client) token(key []byte) ring.Token { return ring.TokenOf(c.namespace.Stored(key)) }
