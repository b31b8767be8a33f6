package service

import (
	"bytes"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

var linearLevel = level(api.Consistency_LINEARIZABLE)

func TestLinearizable(t *testing.T) {
	forEachTransport(t, 5, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key := []byte("user:1")
		got := do(get(&api.GetRequest{Key: key, Level: linearLevel})).GetGet()
		require.Empty(t, got.GetSiblings())
		require.True(t, got.Linearizable)
		require.Equal(t, absentContext(key), got.Context)
		require.Zero(t, c.stored(t), "reading an absent key must not write")

		first := do(put(&api.PutRequest{Key: key, Value: []byte("red"), Level: linearLevel})).GetPut()
		require.Equal(t, uint32(1), first.GetSiblings())
		require.True(t, first.Linearizable)
		require.Len(t, first.OpId, 16)
		got = do(get(&api.GetRequest{Key: key, Level: linearLevel})).GetGet()
		require.Equal(t, "red", string(got.Siblings[0].Value))
		require.Equal(t, first.OpId, got.Siblings[0].OpId)
		require.Equal(t, first.Context, got.Context)

		second := do(put(&api.PutRequest{Key: key, Value: []byte("blue"), Context: got.Context, Level: linearLevel})).GetPut()
		require.Equal(t, uint32(1), second.GetSiblings(), "the put must replace the version that was read")
		for _, q := range []*api.SessionRequest{
			put(&api.PutRequest{Key: key, Value: []byte("green"), Context: got.Context, Level: linearLevel}),
			del(&api.DeleteRequest{Key: key, Context: got.Context, Level: linearLevel}),
		} {
			f := do(q).GetFailure()
			require.Equal(t, api.ReasonMismatch, f.GetReason())
			require.Equal(t, uint32(codes.Aborted), f.Code)
			require.Equal(t, api.Failure_FAILED, f.Outcome)
			require.Equal(t, "blue", string(f.Current.Siblings[0].Value))
			require.Equal(t, second.Context, f.Current.Context)
			require.Contains(t, f.Message, "user:1: the key has changed since the context was read")
			require.Equal(t, "kvctl get user:1, then repeat the write with the context from that get", f.Suggestion)
		}
		require.NotNil(t, do(put(&api.PutRequest{Key: key, Value: []byte("white"), Level: linearLevel})).GetPut(),
			"a put without a context must replace all versions")
		require.Equal(t, []string{"white"}, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))))

		require.Zero(t, do(del(&api.DeleteRequest{Key: key, Level: linearLevel})).GetPut().GetSiblings())
		got = do(get(&api.GetRequest{Key: key, Level: linearLevel})).GetGet()
		require.Empty(t, got.GetSiblings())
		require.NotEmpty(t, got.Context)
	})
}

// TestLinearizableRetried checks that a retry is not applied again, and that its context does not
// cover later writes by other clients.
func TestLinearizableRetried(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, _ *cluster, do sender) {
		key, id := []byte("k"), bytes.Repeat([]byte{7}, 16)
		q := &api.PutRequest{Key: key, Value: []byte("red"), OpId: id, Level: linearLevel}
		first := do(put(q)).GetPut()
		q.Retried = true
		require.Equal(t, first.GetContext(), do(put(q)).GetPut().GetContext())
		require.NotNil(t, do(put(&api.PutRequest{Key: key, Value: []byte("blue"), Level: linearLevel})).GetPut())
		require.Equal(t, absentContext(key), do(put(q)).GetPut().GetContext(), "the context must not cover blue")
		require.Equal(t, []string{"blue"}, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))))
	})
}

// TestMismatchTooLong checks that a large current value is included in a session's failure, but not
// in a gRPC status.
func TestMismatchTooLong(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, _ *cluster, do sender) {
		key := []byte("k")
		had := do(put(&api.PutRequest{Key: key, Level: linearLevel})).GetPut().GetContext()
		require.NotNil(t, do(put(&api.PutRequest{Key: key, Value: make([]byte, maxStatusDetailBytes), Level: linearLevel})).GetPut())
		f := do(put(&api.PutRequest{Key: key, Context: had, Level: linearLevel})).GetFailure()
		require.Equal(t, api.ReasonMismatch, f.GetReason())
		require.Equal(t, t.Name() == "TestMismatchTooLong/session", f.Current != nil)
	})
}

// swapped runs a compare-and-swap, and returns its mismatch and the key's values afterwards.
func swapped(t *testing.T, do sender, q *api.CompareAndSwapRequest) (mismatch api.CompareAndSwapResponse_Mismatch, after []string) {
	r := do(swap(q))
	require.Nil(t, r.GetFailure())
	a := r.GetCompareAndSwap()
	require.Equal(t, a.Mismatch == api.CompareAndSwapResponse_NONE, a.Swapped)
	require.True(t, a.Current.Linearizable)
	require.Len(t, a.OpId, 16)
	for _, s := range a.Current.Siblings {
		after = append(after, string(s.Value))
	}
	return a.Mismatch, after
}

func TestCompareAndSwap(t *testing.T) {
	const none, mismatch, siblings = api.CompareAndSwapResponse_NONE, api.CompareAndSwapResponse_MISMATCH, api.CompareAndSwapResponse_SIBLINGS
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key := []byte("k")
		absent, of := &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}, func(v string) *api.CompareAndSwapRequest_ExpectValue {
			return &api.CompareAndSwapRequest_ExpectValue{ExpectValue: []byte(v)}
		}
		context := func() *api.CompareAndSwapRequest_ExpectContext {
			return &api.CompareAndSwapRequest_ExpectContext{ExpectContext: do(get(&api.GetRequest{Key: key, Level: linearLevel})).GetGet().GetContext()}
		}
		check := func(q *api.CompareAndSwapRequest, want api.CompareAndSwapResponse_Mismatch, after ...string) {
			t.Helper()
			q.Key = key
			got, values := swapped(t, do, q)
			require.Equal(t, want, got)
			require.ElementsMatch(t, after, values)
		}
		never := context()
		check(&api.CompareAndSwapRequest{Value: []byte("1"), Expect: of("0")}, mismatch)
		check(&api.CompareAndSwapRequest{Value: []byte("1"), Expect: absent}, none, "1")
		check(&api.CompareAndSwapRequest{Value: []byte("2"), Expect: absent}, mismatch, "1")
		check(&api.CompareAndSwapRequest{Value: []byte("2"), Expect: never}, mismatch, "1")
		check(&api.CompareAndSwapRequest{Value: []byte("2"), Expect: of("1")}, none, "2")
		check(&api.CompareAndSwapRequest{Value: []byte("3"), Expect: of("1")}, mismatch, "2")
		old := context()
		check(&api.CompareAndSwapRequest{Value: nil, Expect: old}, none, "")
		check(&api.CompareAndSwapRequest{Value: []byte("4"), Expect: old}, mismatch, "")
		check(&api.CompareAndSwapRequest{Value: []byte("4"), Expect: of("")}, none, "4")
		check(&api.CompareAndSwapRequest{Delete: true, Expect: of("3")}, mismatch, "4")
		check(&api.CompareAndSwapRequest{Delete: true, Expect: of("4")}, none)
		check(&api.CompareAndSwapRequest{Value: []byte("5"), Expect: absent}, none, "5")

		// A retry is not applied again, and returns the current value.
		q := &api.CompareAndSwapRequest{Value: []byte("6"), Expect: of("5"), OpId: bytes.Repeat([]byte{7}, 16)}
		check(q, none, "6")
		check(&api.CompareAndSwapRequest{Value: []byte("7"), Expect: of("6")}, none, "7")
		q.Retried = true
		check(q, none, "7")

		// Siblings from before the key was linearizable are all returned, and none matches an
		// expected value.
		key = []byte("siblings")
		for _, v := range []string{"red", "blue"} {
			require.NotNil(t, do(put(sibling(&api.PutRequest{Key: key, Value: []byte(v), Level: level(api.Consistency_ALL)}))).GetPut())
		}
		check(&api.CompareAndSwapRequest{Value: []byte("green"), Expect: of("red")}, siblings, "red", "blue")
		check(&api.CompareAndSwapRequest{Value: []byte("green"), Expect: absent}, mismatch, "red", "blue")
		check(&api.CompareAndSwapRequest{Value: []byte("green"), Expect: context()}, none, "green")
	})
}

// TestUnmergedWrites checks that a write that bypassed the register becomes a sibling and is
// reported once.
func TestUnmergedWrites(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key := []byte("k")
		require.NotNil(t, do(put(&api.PutRequest{Key: key, Value: []byte("red"), Level: linearLevel})).GetPut())
		unmerged := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 2, ActorEpoch: 1}, Counter: 1}, Value: distrib.Value{Data: []byte("blue")}}}
		for _, n := range c.nodes {
			_, err := n.Data.Merge(key, unmerged, core.SyncNow)
			require.NoError(t, err)
		}
		r := do(get(&api.GetRequest{Key: key, Level: linearLevel}))
		require.ElementsMatch(t, []string{"red", "blue"}, values(r))
		require.Equal(t, uint32(1), r.GetGet().UnmergedWrites)
		require.True(t, do(get(&api.GetRequest{Key: key})).GetGet().GetLinearizable(), "an eventual read must report that the key is linearizable")
		r = do(get(&api.GetRequest{Key: key, Level: linearLevel}))
		require.ElementsMatch(t, []string{"red", "blue"}, values(r))
		require.Zero(t, r.GetGet().UnmergedWrites)
	})
}

// TestLinearizableTTL checks that expiry follows the coordinators' clocks, through the register,
// and not the service's clock.
func TestLinearizableTTL(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		ttl := uint64(time.Since(c.now()).Milliseconds())
		require.NotNil(t, do(put(&api.PutRequest{Key: []byte("over"), Value: []byte("v"), TtlMs: ttl - 1, Level: linearLevel})).GetPut())
		require.NotNil(t, do(put(&api.PutRequest{Key: []byte("lives"), Value: []byte("v"), TtlMs: ttl + 3_600_000, Level: linearLevel})).GetPut())
		require.Empty(t, values(do(get(&api.GetRequest{Key: []byte("over"), Level: linearLevel}))))
		c.advance(time.Duration(ttl+7_200_000) * time.Millisecond)
		require.Equal(t, []string{"v"}, values(do(get(&api.GetRequest{Key: []byte("lives"), Level: linearLevel}))))
		mismatch, after := swapped(t, do, &api.CompareAndSwapRequest{
			Key:    []byte("over"),
			Value:  []byte("w"),
			TtlMs:  1,
			Expect: &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true},
		})
		require.Equal(t, api.CompareAndSwapResponse_NONE, mismatch)
		require.Equal(t, []string{"w"}, after)
	})
}

// TestLinearizableInMinority checks that operations fail without a majority, and name the reachable
// owners.
func TestLinearizableInMinority(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		c.set(c.markedDown, 2, 3)
		f := do(put(&api.PutRequest{Key: []byte("k"), Level: linearLevel})).GetFailure()
		require.Equal(t, api.Failure_FAILED, f.GetOutcome())
		require.Equal(t, api.ReasonUnavailable, f.Reason)
		require.Regexp(t,
			`^put "k": needs 2 of replicas n\d n\d n\d; 0 acked in 0s \((n1 reachable(, )?|n[23] down(, )?){3}\): `+
				`only n1 can be reached, which is not a majority; outcome FAILED$`, f.Message)
		require.Equal(t, "kvctl cluster status", f.Suggestion)
		f = do(get(&api.GetRequest{Key: []byte("k"), Level: linearLevel})).GetFailure()
		require.Equal(t, "--consistency one, which may return a stale value", f.GetSuggestion())
		f = do(swap(&api.CompareAndSwapRequest{Key: []byte("k"), Expect: &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}})).GetFailure()
		require.Regexp(t, `^compare and swap "k": needs 2 .* only n1 can be reached`, f.GetMessage())
	})
}

// TestLinearizableUnknown checks that an unanswered proposal is UNKNOWN, and that a status query
// agrees with the key's value.
func TestLinearizableUnknown(t *testing.T) {
	forEachTransport(t, 3, Limits{Timeout: 50 * time.Millisecond}, func(t *testing.T, c *cluster, do sender) {
		key := []byte("k")
		require.NotNil(t, do(put(&api.PutRequest{Key: key, Value: []byte("red"), Level: linearLevel})).GetPut())
		release := c.hold("k")
		defer release()
		f := do(put(&api.PutRequest{Key: key, Value: []byte("blue"), Level: linearLevel})).GetFailure()
		require.Equal(t, api.Failure_UNKNOWN, f.GetOutcome())
		require.Equal(t, api.ReasonTimeout, f.Reason)
		require.Regexp(t, `^kvctl resolve k --op [0-9a-f]{32} --consistency linearizable$`, f.Suggestion)
		release()
		c.server.opts.Limits.Timeout = time.Minute
		status := do(statusRequest(&api.OpStatusRequest{Key: key, OpId: f.OpId, Linearizable: true})).GetOpStatus().GetStatus()
		want := map[api.OpStatusResponse_Status][]string{api.OpStatusResponse_COMMITTED: {"blue"}, api.OpStatusResponse_ABORTED: {"red"}}
		require.Equal(t, want[status], values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))), "%s", status)
	})
}

// TestAborted checks that a write is never applied after a status query has reported it as aborted.
func TestAborted(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key, id := []byte("k"), bytes.Repeat([]byte{7}, 16)
		require.Equal(t, api.OpStatusResponse_ABORTED,
			do(statusRequest(&api.OpStatusRequest{Key: key, OpId: id, Linearizable: true})).GetOpStatus().GetStatus())
		f := do(put(&api.PutRequest{Key: key, OpId: id, Retried: true, Level: linearLevel})).GetFailure()
		require.Equal(t, api.ReasonAborted, f.GetReason())
		require.Equal(t, api.Failure_FAILED, f.Outcome)
		require.Equal(t, "kvctl get k", f.Suggestion)
		require.Empty(t, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))))

		require.NotNil(t, do(put(&api.PutRequest{Key: key, Level: linearLevel})).GetPut())
		require.NotNil(t, do(get(&api.GetRequest{Key: key, Level: linearLevel})).GetGet(), "this get tells the owners that the key is linearizable")
		id[0]++
		require.Equal(t, api.OpStatusResponse_ABORTED, do(statusRequest(&api.OpStatusRequest{Key: key, OpId: id})).GetOpStatus().GetStatus())
	})
}

// TestHistoryExpired checks that a retry is UNKNOWN and is not applied once the register's history
// no longer reaches back to it.
func TestHistoryExpired(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key, id := []byte("k"), bytes.Repeat([]byte{7}, 16)
		for range register.MaxHistory + 1 {
			require.NotNil(t, do(put(&api.PutRequest{Key: key, Level: linearLevel})).GetPut())
		}
		f := do(put(&api.PutRequest{Key: key, Value: []byte("late"), OpId: id, Retried: true, Level: linearLevel})).GetFailure()
		require.Equal(t, api.ReasonHistoryExpired, f.GetReason())
		require.Equal(t, api.Failure_UNKNOWN, f.Outcome)
		require.Equal(t, "kvctl get k", f.Suggestion)
		require.Equal(t, api.OpStatusResponse_HISTORY_EXPIRED,
			do(statusRequest(&api.OpStatusRequest{Key: key, OpId: id, Linearizable: true})).GetOpStatus().GetStatus())
		require.Equal(t, []string{""}, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))))
	})
}

// TestLinearizableBatch checks that each operation in a batch can be linearizable on its own.
func TestLinearizableBatch(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	var puts []*api.PutRequest
	for range 100 {
		puts = append(puts, &api.PutRequest{Key: []byte("k"), Value: []byte("v"), Level: linearLevel})
	}
	response, err := c.client.BatchPut(t.Context(), &api.BatchPutRequest{Puts: puts})
	require.NoError(t, err)
	for _, r := range response.Results {
		require.Equal(t, uint32(1), r.GetPut().GetSiblings())
	}
	got, err := c.client.BatchGet(t.Context(), &api.BatchGetRequest{
		Gets: []*api.GetRequest{{Key: []byte("k"), Level: linearLevel}, {Key: []byte("k"), Level: level(api.Consistency_ALL)}},
	})
	require.NoError(t, err)
	require.Equal(t, []string{"v"}, values(got.Results[0]))
	require.Equal(t, []string{"v"}, values(got.Results[1]))
	_, err = c.client.BatchPut(t.Context(), &api.BatchPutRequest{
		Puts: []*api.PutRequest{{Key: []byte("k"), Level: linearLevel, Context: got.Results[1].GetGet().GetContext()}},
	})
	require.NoError(t, err)
}

// TestBadContext checks that a forged context with the maximum counter is rejected.
func TestBadContext(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key := []byte("k")
		require.NotNil(t, do(put(&api.PutRequest{Key: key, Level: linearLevel})).GetPut())
		dot := do(get(&api.GetRequest{Key: key, Level: linearLevel})).GetGet().GetSiblings()[0].GetDot()
		end := vclock.FromSpans(func(yield func(vclock.Actor, vclock.Span) bool) {
			yield(vclock.Actor{Node: dot.Node, ActorEpoch: dot.ActorEpoch}, vclock.Span{Last: math.MaxUint64})
		})
		context := core.AppendContext(nil, key, vclock.ContextFromClock(end))
		for op, q := range map[string]*api.SessionRequest{
			"put":              put(&api.PutRequest{Key: key, Level: linearLevel, Context: context}),
			"compare and swap": swap(&api.CompareAndSwapRequest{Key: key, Expect: &api.CompareAndSwapRequest_ExpectContext{ExpectContext: context}}),
		} {
			f := do(q).GetFailure()
			require.Equal(t, api.ReasonInvalidArgument, f.GetReason())
			require.Equal(t, op+": invalid context: its version counter is too large; use a context returned by a read", f.Message)
		}
	})
}

// TestEventualWrite checks that an eventual write of a linearizable key goes through the register,
// and fails without a majority.
func TestEventualWrite(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key, one := []byte("k"), level(api.Consistency_ONE)
		had := do(put(&api.PutRequest{Key: key, Value: []byte("red"), Level: linearLevel})).GetPut().GetContext()
		require.NotNil(t, do(get(&api.GetRequest{Key: key, Level: linearLevel})).GetGet(), "this get tells the owners that the key is linearizable")
		// The get waits for a majority, and a put at ONE asks only node 1.
		require.Eventually(t, func() bool {
			reply, err := c.Read(t.Context(), 1, &core.ReadRequest{Key: key})
			return err == nil && reply.Linearizable
		}, time.Minute, time.Millisecond)
		for _, v := range []string{"blue", "green"} {
			r := do(put(&api.PutRequest{Key: key, Value: []byte(v), Context: had, Level: one}))
			require.True(t, r.GetPut().GetLinearizable(), r)
			require.Empty(t, r.GetPut().GetAcknowledged())
		}
		require.ElementsMatch(t, []string{"blue", "green"}, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))),
			"the second put had not seen the first")
		require.NotNil(t, do(put(&api.PutRequest{Key: key, Value: []byte("white"), Level: one})).GetPut())
		require.Equal(t, []string{"white"}, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))), "a put without a context must replace all versions")

		c.set(c.markedDown, 2, 3)
		f := do(put(&api.PutRequest{Key: key, Level: one})).GetFailure()
		require.Equal(t, api.ReasonLinearizableKey, f.GetReason())
		require.Equal(t, uint32(codes.Unavailable), f.Code)
		require.Equal(t, api.Failure_FAILED, f.Outcome)
		require.Contains(t, f.Message, "only n1 can be reached, which is not a majority")
		require.Equal(t, "kvctl cluster status", f.Suggestion)
	})
}
