package service

import (
	"bytes"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

func testNamespaces() core.Namespaces {
	return core.Namespaces{
		{Name: "always", Promote: distrib.PromoteAlways},
		{Name: "other", Promote: distrib.PromoteOnDemand},
		{Name: "plain", Promote: distrib.PromoteOnDemand},
	}
}

func TestNamespaceRefusals(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		for _, bad := range []struct{ namespace, key, want string }{
			{"nope", "k", `namespace "nope" does not exist; existing namespaces: always other plain; kvctl doctor reports`},
			{"", "\xffnamespace/other/k", "which is reserved"},
			{"plain", "", "key is empty"},
			{"plain", string(make([]byte, 1008)), "the limit in namespace plain is 1007"},
		} {
			ns, key := bad.namespace, []byte(bad.key)
			for _, q := range []*api.SessionRequest{
				get(&api.GetRequest{Namespace: ns, Key: key, Level: linearLevel}),
				put(&api.PutRequest{Namespace: ns, Key: key, Level: linearLevel}),
				del(&api.DeleteRequest{Namespace: ns, Key: key, Level: linearLevel}),
				swap(&api.CompareAndSwapRequest{Namespace: ns, Key: key, Expect: &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}}),
				statusRequest(&api.OpStatusRequest{Namespace: ns, Key: key, OpId: bytes.Repeat([]byte{7}, 16), Since: c.since()}),
				reserve(&api.ReserveRequest{Namespace: ns, Key: key, Delete: true}),
			} {
				f := do(q).GetFailure()
				require.Contains(t, f.GetMessage(), bad.want)
				require.Equal(t, uint32(codes.InvalidArgument), f.Code)
				require.Equal(t, api.Failure_FAILED, f.Outcome)
			}
		}
		require.Zero(t, c.stored(t))
		require.NotNil(t, do(put(&api.PutRequest{Namespace: "other", Key: make([]byte, 1007)})).GetPut())
	})
}

func TestNamespaceAlways(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key, one := []byte("k"), level(api.Consistency_ONE)
		write := func(value string, context []byte, l *api.Level) *api.SessionResponse {
			return do(put(&api.PutRequest{Namespace: "always", Key: key, Value: []byte(value), Context: context, Level: l}))
		}
		read := func() *api.SessionResponse {
			return do(get(&api.GetRequest{Namespace: "always", Key: key, Level: one}))
		}
		first := write("a", nil, one).GetPut()
		require.Positive(t, first.GetVersion())
		write("b", nil, one)
		require.Equal(t, []string{"b"}, values(read()), "a put without a context must replace all versions")
		for _, l := range []*api.Level{nil, one, linearLevel} {
			f := write("c", first.Context, l).GetFailure()
			require.Equal(t, api.ReasonMismatch, f.GetReason())
			require.Contains(t, f.Suggestion, "kvctl get --namespace always k,")
		}
		write("g", read().GetGet().GetContext(), one)
		require.Equal(t, []string{"g"}, values(read()))

		c.set(c.markedDown, 2, 3)
		require.Contains(t, write("h", nil, one).GetFailure().GetMessage(), "which is not a majority; outcome FAILED")
		f := read().GetFailure()
		require.Contains(t, f.GetMessage(), `get "k": needs 2`)
		require.NotContains(t, f.Suggestion, "--consistency one")
	})
}

func TestNamespaceScan(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	for ns, n := range map[string]int{"": 2 * pageKeys, "plain": 9} {
		for i := range n {
			_, err := c.client.Put(t.Context(), &api.PutRequest{Namespace: ns, Key: fmt.Append(nil, i), Value: []byte(ns)})
			require.NoError(t, err)
		}
	}
	scan := func(q *api.ScanRequest) (keys [][]byte, pages int) {
		stream, err := c.client.Scan(t.Context(), q)
		require.NoError(t, err)
		for ; ; pages++ {
			page, err := stream.Recv()
			if err == io.EOF {
				return keys, pages
			}
			require.NoError(t, err)
			for _, e := range page.Entries {
				got, err := c.client.Get(t.Context(), &api.GetRequest{Namespace: q.Namespace, Key: e.Key})
				require.NoError(t, err)
				require.Equal(t, got.Context, e.Context)
				require.Equal(t, q.Namespace, string(e.Siblings[0].Value))
				keys = append(keys, e.Key)
			}
		}
	}
	keys, _ := scan(&api.ScanRequest{})
	require.Len(t, keys, 2*pageKeys)
	keys, _ = scan(&api.ScanRequest{Namespace: "plain"})
	require.Len(t, keys, 9)
	for i := range 7 {
		next, _ := scan(&api.ScanRequest{Namespace: "plain", After: keys[i], Limit: 2})
		require.Equal(t, keys[i+1:i+3], next)
	}
	keys, _ = scan(&api.ScanRequest{Namespace: "other"})
	require.Empty(t, keys)
	keys, _ = scan(&api.ScanRequest{Namespace: "plain", Prefix: []byte("1")})
	require.Equal(t, [][]byte{[]byte("1")}, keys)
	keys, _ = scan(&api.ScanRequest{Prefix: []byte("\xff")})
	require.Empty(t, keys, "a prefix must not reach into the namespaces")
	keys, _ = scan(&api.ScanRequest{Prefix: []byte("10")})
	require.Len(t, keys, 11)
	next, _ := scan(&api.ScanRequest{Prefix: []byte("10"), After: keys[3], Limit: 4})
	require.Equal(t, keys[4:8], next)
	stream, err := c.client.Scan(t.Context(), &api.ScanRequest{Namespace: "nope"})
	require.NoError(t, err)
	_, err = stream.Recv()
	require.ErrorContains(t, err, `InvalidArgument desc = scan: namespace "nope" does not exist`)
}
