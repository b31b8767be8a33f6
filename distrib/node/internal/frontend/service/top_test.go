package service

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestHotKeyLeavesRoom floods one key whose replicas hang, with each kind of operation and under
// each limit. The key gets half of the limit, and another key is still served.
func TestHotKeyLeavesRoom(t *testing.T) {
	const limit, flood = 20, 50
	hot := []byte("hot")
	requests := map[string]*api.SessionRequest{
		"get":              get(&api.GetRequest{Key: hot}),
		"put":              put(&api.PutRequest{Key: hot}),
		"reserve":          reserve(&api.ReserveRequest{Key: hot, Delete: true}),
		"linearizable put": put(&api.PutRequest{Key: hot, Level: linearizableLevel}),
	}
	for name, q := range requests {
		for scope, limits := range map[string]Limits{"session": {SessionOperations: limit}, "node": {Operations: limit}} {
			t.Run(name+" "+scope, func(t *testing.T) {
				limits.Timeout = time.Minute
				c := newCluster(t, 3, limits)
				release := c.hold("hot")
				defer release()
				s := c.session(t)
				for range flood {
					require.NoError(t, s.Send(q))
				}
				for range flood - limit/2 {
					f := s.next(t).GetFailure()
					require.True(t, f.GetHotKey(), "%v", f)
					require.Equal(t, []any{codes.ResourceExhausted, api.ReasonOverloaded, api.Failure_FAILED}, []any{codes.Code(f.Code), f.Reason, f.Outcome})
					require.Positive(t, f.RetryAfterMs)
				}
				require.NoError(t, s.Send(putOf(1, "other")))
				require.NotNil(t, s.next(t).GetPut())
				release()
				for range limit / 2 {
					require.Nil(t, s.next(t).GetFailure())
				}
				c.requireIdle(t)

				top, err := c.server.Top(t.Context(), &api.TopRequest{Limit: 1})
				require.NoError(t, err)
				hottest := append(top.Reads, top.Writes...)[0]
				require.Equal(t, hot, hottest.Key)
				counted := float64(flood)
				if name == "reserve" { // an admitted reservation counts when it is stored
					counted -= limit / 2
				}
				require.InDelta(t, counted/3, hottest.OperationsPerSecond, 0.01, "rejected requests count too")
			})
		}
	}
}

func TestTopOf(t *testing.T) {
	orders := &core.Namespace{Name: "orders"}
	entries := []hotkey.Entry{
		{Key: []byte("a"), Operations: 9, Bytes: 1}, {Key: orders.Stored([]byte("b/c")), Operations: 8, Bytes: 2},
		{Key: []byte("d"), Operations: 7, Bytes: 3}, {Key: orders.Stored([]byte("e")), Operations: 6, Bytes: 4},
	}
	top := func(access certs.Access, q *api.TopRequest) string {
		var words []string
		for _, k := range topOf(entries, &certs.Identity{Kind: certs.Client, Access: access}, q) {
			words = append(words, fmt.Sprintf("%s:%s=%g", k.Namespace, k.Key, k.OperationsPerSecond))
		}
		return strings.Join(words, " ")
	}
	reader := certs.Access{Role: certs.ReadOnly}
	require.Equal(t, ":a=9 orders:b/c=8 :d=7 orders:e=6", top(reader, nil))
	require.Equal(t, ":a=9 orders:e=6", top(reader, &api.TopRequest{Limit: 1}), "the most operations, and the most bytes")
	require.Equal(t, "orders:b/c=8 orders:e=6", top(reader, &api.TopRequest{Namespace: "orders"}))
	require.Equal(t, "orders:b/c=8 orders:e=6", top(certs.Access{Namespaces: map[string]certs.Role{"orders": certs.ReadOnly}}, nil))
	require.Equal(t, ":=9 orders:=8 :=7 orders:=6", top(certs.Access{Role: certs.Monitor}, nil))
}

func TestUnauthorizedRequestsHaveNoKey(t *testing.T) {
	caller := &certs.Identity{Kind: certs.Client, Access: certs.Access{Namespaces: map[string]certs.Role{"orders": certs.ReadOnly}}}
	for namespace, allowed := range map[string]bool{"orders": true, "prices": false} {
		_, id := keyRequestOf(caller, get(&api.GetRequest{Namespace: namespace, Key: []byte("k")}))
		require.Equal(t, allowed, id != 0, namespace)
	}
}
