package console

import (
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/history"
)

// TestEventsOfLargeCluster finds an outage that the serving node has not seen itself.
func TestEventsOfLargeCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 1000)
		require.NoError(t, c.nodes[899].history.Start(1, false, ""))
		for _, n := range c.nodes[1:899] {
			n.history.Observe(fakeNow, []health.Problem{health.New(health.NodeDown, "").On("n900")})
		}
		for _, endpoint := range []string{"events", "events?node=n900"} {
			events := get[eventsReport](t, c, endpoint).Events
			require.True(t, slices.ContainsFunc(events, func(e history.Event) bool { return e.Node == "n900" && e.Kind == history.Partitioned }), events)
		}
		require.EqualValues(t, maxObservers, c.queries.Load())
	})
}

func TestEventsHideKeys(t *testing.T) {
	c := newFakeCluster(t, 2)
	c.nodes[1].history.Observe(fakeNow, []health.Problem{health.New(health.ChangeBlocked, `merge "secret": failed`).On("n2")})
	for _, role := range []certs.Role{certs.Monitor, certs.Admin} {
		for _, endpoint := range []string{"events", "events?node=n2"} {
			ctx, w := certs.WithPeer(t.Context(), &certs.Identity{Kind: certs.Client, Access: certs.Access{Role: role}}), httptest.NewRecorder()
			c.nodes[0].console.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", apiPrefix+endpoint, nil))
			require.Contains(t, w.Body.String(), health.ChangeBlocked)
			require.Equal(t, role == certs.Admin, strings.Contains(w.Body.String(), "secret"), role)
		}
	}
}
