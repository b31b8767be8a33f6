package client

import (
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// adoptNamespace looks up the client's namespace in a ring response. A namespace that has been
// dropped and created again has other tokens, and may have other settings.
func (c *Client) adoptNamespace(m *api.RingResponse) error {
	var all core.Namespaces
	for _, n := range m.GetNamespaces() {
		all = append(all, core.Namespace{
			Name: n.GetName(), Resolver: n.GetResolver(), Promote: distrib.Promote(n.GetPromote()), Ordered: n.GetOrdered(), Generation: n.GetGeneration(),
		})
	}
	ns, err := all.Find(c.opts.Namespace)
	if err != nil {
		return &Error{Op: "open", Outcome: Failed, Reason: api.ReasonInvalidArgument, Message: err.Error(), Suggestion: "kvctl namespace list", Cause: err}
	}
	old := c.namespace.Swap(ns)
	if old != nil && old.Generation != ns.Generation && c.stale.cache != nil {
		c.stale.cache.Trim(time.Now(), 0)
	}
	return nil
}

// IsLinearizable reports whether operations at level l are linearizable. They are if l asks for it,
// or if the client's namespace has distrib.PromoteAlways.
func (c *Client) IsLinearizable(l Level) bool {
	return l.Consistency == Linearizable || c.namespace.Load().Promotes() == distrib.PromoteAlways
}

// token returns the ring position of a key in the client's namespace.
func (c *Client) token(key []byte) ring.Token { return ring.TokenOf(c.namespace.Load().Stored(key)) }
