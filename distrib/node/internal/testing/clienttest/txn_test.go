package clienttest

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// txnPuts returns the items that write the pairs of a key and a value.
func txnPuts(pairs ...string) (items []client.TxnItem) {
	for i := 0; i < len(pairs); i += 2 {
		items = append(items, client.TxnItem{Key: []byte(pairs[i]), Value: []byte(pairs[i+1])})
	}
	return items
}

func mustTxn(t *testing.T, c *client.Client, items ...client.TxnItem) *client.TxnResult {
	t.Helper()
	r, err := c.Txn(t.Context(), items, client.TxnOptions{})
	require.NoError(t, err)
	return r
}

// snapshot reads keys in one transaction. It returns "-" for a key without a value.
func snapshot(t *testing.T, c *client.Client, keys ...string) (values []string) {
	t.Helper()
	items := make([]client.TxnItem, len(keys))
	for i, key := range keys {
		items[i].Key = []byte(key)
	}
	for _, item := range mustTxn(t, c, items...).Items {
		value, err := item.Current.Value()
		if errors.Is(err, client.ErrNotFound) {
			value, err = []byte("-"), nil
		}
		require.NoError(t, err)
		values = append(values, string(value))
	}
	return values
}

func TestTxnConditions(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		c, a := s.open(), []byte("a")
		mustTxn(t, c, txnPuts("a", "old")...)
		old := mustTxn(t, c, client.TxnItem{Key: a}).Items[0].Current
		written := mustTxn(t, c, txnPuts("a", "1", "empty", "")...)
		require.Nil(t, written.Items[0].Current)
		current := mustTxn(t, c, client.TxnItem{Key: a}).Items[0].Current
		require.Greater(t, current.Version, old.Version)
		require.Equal(t, current.Version, written.Items[0].Version)

		for i, test := range []struct {
			key   string
			cond  client.Expected
			holds bool
		}{
			{"a", client.Expected{Value: []byte("1")}, true}, {"a", client.Expected{Value: []byte("2")}, false},
			{"empty", client.Expected{Value: []byte{}}, true}, {"none", client.Expected{Value: []byte{}}, false},
			{"none", client.Expected{Absent: true}, true}, {"empty", client.Expected{Absent: true}, false},
			{"empty", client.Expected{Exists: true}, true}, {"none", client.Expected{Exists: true}, false},
			{"a", client.Expected{Context: current.Context}, true}, {"a", client.Expected{Context: old.Context}, false},
			{"none", client.Expected{}, true}, {"a", client.Expected{}, false},
		} {
			condition, out := client.TxnItem{Key: []byte(test.key), If: &test.cond}, fmt.Sprint("out", i)
			for _, items := range [][]client.TxnItem{{condition, {Key: []byte(out)}}, {condition, txnPuts(out, "v")[0]}} {
				r := mustTxn(t, c, items...)
				require.Equal(t, []bool{test.holds, !test.holds, false}, []bool{r.Applied, r.Items[0].Mismatch, r.Items[1].Mismatch}, i)
				require.Equal(t, test.holds && items[1].Value != nil, r.Items[0].Current == nil, i)
			}
			require.Equal(t, test.holds, snapshot(t, c, out)[0] == "v", i)
		}

		mustTxn(t, c, client.TxnItem{Key: a, Delete: true}, client.TxnItem{Key: []byte("ttl"), Value: a, TTL: time.Minute})
		require.Equal(t, []string{"-", "a", ""}, snapshot(t, c, "a", "ttl", "empty"))
		require.Equal(t, []string{"-"}, snapshot(t, s.openWith(client.Options{Namespace: promotedNamespace}), "ttl"))
		time.Sleep(2 * time.Minute)
		require.Equal(t, []string{"-", ""}, snapshot(t, c, "ttl", "empty"))
	})
}

func TestTxnInvalidatesCachedReads(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		c := s.openWith(client.Options{CacheBytes: 1 << 20})
		for _, value := range []string{"1", "2"} {
			mustTxn(t, c, txnPuts("a", value, "b", value)...)
			time.Sleep(time.Second)
			item, err := c.Get(t.Context(), []byte("b"), client.GetOptions{MaxStaleness: time.Minute})
			require.NoError(t, err)
			require.Equal(t, value, string(item.Live()[0].Data))
		}
	})
}

func TestTxnValidation(t *testing.T) {
	simulate(t, 1, func(t *testing.T, s *simulatedCluster) {
		c, k, large := s.open(), []byte("k"), make([]byte, 9<<20)
		var many []client.TxnItem
		var manyMessages []*api.TxnItem
		for i := range distrib.MaxTxnKeys + 1 {
			many = append(many, client.TxnItem{Key: fmt.Append(nil, i)})
			manyMessages = append(manyMessages, &api.TxnItem{Key: many[i].Key})
		}
		for message, items := range map[string][]client.TxnItem{
			"transaction: 0 keys": nil, "transaction: 257 keys": many, "occurs twice": {{Key: k}, {Key: k}}, "item 1": {{Key: k}, {}},
			"Value and Delete": {{Key: k, Value: k, Delete: true}},
			"need a Value":     {{Key: k, Delete: true, TTL: time.Second}},
			"WrittenBy":        {{Key: k, If: &client.Expected{WrittenBy: distrib.OpID{1}}}},
			"values total":     {{Key: k, Value: large}, {Key: many[0].Key, Value: large}},
			"items total":      {{Key: k, If: &client.Expected{Value: make([]byte, api.MaxRequestBytes)}}},
		} {
			_, err := c.Txn(t.Context(), items, client.TxnOptions{})
			require.ErrorIs(t, err, client.ErrInvalid, message)
			require.ErrorContains(t, err, message)
		}

		require.ErrorContains(t, c.UpdateMany(t.Context(), [][]byte{k, k}, nil, client.TxnOptions{}), "list each key once")

		// A session must not shorten a transaction to a valid one.
		conn, err := grpc.NewClient("passthrough:///1", grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(s.dial))
		require.NoError(t, err)
		defer conn.Close()
		session, err := api.NewKVClient(conn).Session(t.Context())
		require.NoError(t, err)
		require.NoError(t, session.Send(&api.SessionRequest{Op: &api.SessionRequest_Txn{Txn: &api.TxnRequest{Items: slices.Repeat(manyMessages, 100)}}}))
		response, err := session.Recv()
		require.NoError(t, err)
		require.Contains(t, response.GetFailure().GetMessage(), "want 1 to 256 keys")

		put := &api.TxnItem_Value{Value: large}
		for message, items := range map[string][]*api.TxnItem{
			"want 1 to": nil, "to 256 keys": manyMessages, "occurs twice": {{Key: k}, {Key: k}}, "item 1": {{Key: k}, {}},
			"need a value":        {{Key: k, TtlMs: 1}},
			"delete must be true": {{Key: k, Write: &api.TxnItem_Delete{}}},
			"exists must be true": {{Key: k, Expect: &api.TxnItem_ExpectExists{}}},
			"context":             {{Key: k, Expect: &api.TxnItem_ExpectContext{ExpectContext: k}}},
			"values total":        {{Key: k, Write: put}, {Key: many[0].Key, Write: put}},
		} {
			_, err := s.nodes[1].service.Txn(t.Context(), &api.TxnRequest{Items: items})
			require.Equal(t, api.ReasonInvalidArgument, api.FailureOf(err).GetReason(), message)
			require.ErrorContains(t, err, message)
		}
	})
}

func TestFailedTxnSaysThatItWroteNothing(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		s.cut[1][2].Store(true)
		s.cut[1][3].Store(true)
		_, err := s.nodes[1].service.Txn(t.Context(), &api.TxnRequest{Items: []*api.TxnItem{{Key: []byte("a"), Write: &api.TxnItem_Value{}}}})
		require.ErrorContains(t, err, "this attempt wrote nothing; outcome FAILED")
		require.NotContains(t, err.Error(), "may have been")
	})
}

func TestTxnBeforeUpgrade(t *testing.T) {
	simulate(t, 1, func(t *testing.T, s *simulatedCluster) {
		s.nodes[1].topology.Version = version.Transactions - 1
		c := s.open()
		_, writeErr := c.Txn(t.Context(), txnPuts("a", "1"), client.TxnOptions{})
		_, readErr := c.Txn(t.Context(), []client.TxnItem{{Key: []byte("a")}}, client.TxnOptions{})
		_, statusErr := c.TxnStatus(t.Context(), txnPuts("a", "1"), distrib.OpID{1}, 1)
		for _, err := range []error{writeErr, readErr, statusErr} {
			require.ErrorIs(t, err, client.ErrUpgradeRequired)
			require.ErrorContains(t, err, "finalize-upgrade")
		}
	})
}

func TestTxnRetryAppliesOnce(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		c, ctx := s.open(), t.Context()
		o := client.TxnOptions{OpID: distrib.OpID{1}, Since: distrib.TimestampOf(time.Now()), Retried: true}
		items := txnPuts("a", "1", "b", "1")
		items[0].If = &client.Expected{Absent: true}
		first, err := c.Txn(ctx, items, o)
		require.NoError(t, err)
		mustTxn(t, c, txnPuts("b", "2")...)
		again, err := c.Txn(ctx, items, o)
		require.NoError(t, err)
		require.Equal(t, first, again)
		reordered, err := c.Txn(ctx, []client.TxnItem{items[1], items[0]}, o)
		require.NoError(t, err)
		require.True(t, reordered.Applied)
		_, err = c.Txn(ctx, txnPuts("a", "3", "b", "3"), o)
		require.ErrorIs(t, err, client.ErrIDReused)
		require.Equal(t, []string{"1", "2"}, snapshot(t, c, "a", "b"))

		// A retry whose condition is false ends the ID, although the condition holds again later.
		o.OpID[0]++
		r, err := c.Txn(ctx, items, o)
		require.NoError(t, err)
		require.False(t, r.Applied)
		mustTxn(t, c, client.TxnItem{Key: []byte("a"), Delete: true})
		_, err = c.Txn(ctx, items, o)
		require.ErrorIs(t, err, client.ErrAborted)

		// The node generates an ID for a request that has none.
		q := &api.TxnRequest{Items: []*api.TxnItem{{Key: []byte("c"), Write: &api.TxnItem_Value{}}}}
		response, err := s.nodes[1].service.Txn(ctx, q)
		require.NoError(t, err)
		require.Len(t, response.OpId, len(distrib.OpID{}))
	})
}

func TestTxnStatus(t *testing.T) {
	for _, applied := range []bool{true, false} {
		simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
			c := s.open()
			err := c.UpdateMany(t.Context(), [][]byte{[]byte("read"), []byte("a"), []byte("b")}, func([]*client.Item) ([]client.TxnWrite, error) {
				for id := range s.nodes {
					s.cut[id][clientSide].Store(true)
					s.cut[clientSide][id].Store(!applied)
				}
				return []client.TxnWrite{{Key: []byte("b")}, {Key: []byte("a"), Value: []byte("1")}}, nil
			}, client.TxnOptions{})
			e, _ := errors.AsType[*client.Error](err)
			require.Equal(t, client.Unknown, e.Outcome)
			for id := range s.nodes {
				s.cut[id][clientSide].Store(false)
				s.cut[clientSide][id].Store(false)
			}

			c = s.open()
			status, err := c.TxnStatus(t.Context(), e.Items, e.OpID, e.Since)
			require.NoError(t, err)
			_, err = c.Txn(t.Context(), e.Items, client.TxnOptions{OpID: e.OpID, Since: e.Since, Retried: true})
			if applied {
				require.Equal(t, client.Committed, status)
				require.NoError(t, err)
				require.Equal(t, []string{"1", ""}, snapshot(t, c, "a", "b"))
			} else {
				require.Equal(t, client.Aborted, status)
				require.ErrorIs(t, err, client.ErrAborted)
				require.Equal(t, []string{"-", "-"}, snapshot(t, c, "a", "b"))
			}

			for i := range 200 { // each ID takes an entry in the histories
				time.Sleep(200 * time.Millisecond)
				_, err := c.Txn(t.Context(), txnPuts("a", "2", "b", "2"), client.TxnOptions{OpID: distrib.OpID{1, byte(i)}})
				require.NoError(t, err)
			}
			status, err = c.TxnStatus(t.Context(), e.Items, e.OpID, e.Since)
			require.NoError(t, err)
			require.Equal(t, client.HistoryExpired, status)
		})
	}
}

// TestTxnWithUnresolvedKey loses the steps on one key after the commit.
func TestTxnWithUnresolvedKey(t *testing.T) {
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		c := s.open()
		var committing atomic.Bool
		s.filterSteps(func(_ uint64, key []byte, kind register.RequestKind) bool {
			if core.IsSlot(key) && kind == register.Accept {
				committing.Store(true)
			}
			return !committing.Load() || string(key) != "second"
		})
		_, err := c.Txn(t.Context(), txnPuts("first", "1", "second", "1"), client.TxnOptions{})
		e, _ := errors.AsType[*client.Error](err)
		require.Equal(t, client.Unknown, e.Outcome)
		_, err = c.TxnStatus(t.Context(), e.Items, e.OpID, e.Since)
		require.Error(t, err, "a quorum read of the second key would miss the write")
		s.filterSteps(nil)
		status, err := c.TxnStatus(t.Context(), e.Items, e.OpID, e.Since)
		require.NoError(t, err)
		require.Equal(t, client.Committed, status)
		require.Equal(t, []string{"1", "1"}, snapshot(t, c, "first", "second"))
	})
}
