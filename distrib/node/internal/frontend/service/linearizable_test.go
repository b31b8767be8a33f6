package service

import (
	"bytes"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

var linearLevel = level(api.Consistency_LINEARIZABLE)

func TestLinearizable(t *testing.T) {
	forEachTransport(t, 5, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key := []byte("user:1")
		got := do(get(&api.GetRequest{Key: key, Level: linearLevel})).GetGet()
		require.Empty(t, got.GetSiblings())
		require.Empty(t, got.Answered)
		require.Equal(t, absentContext(key), got.Context)
		require.Zero(t, c.stored(t), "reading an absent key must not write")

		first := do(put(&api.PutRequest{Key: key, Value: []byte("red"), Level: linearLevel})).GetPut()
		require.Equal(t, uint32(1), first.GetSiblings())
		require.Positive(t, first.Version)
		require.Nil(t, first.Dot)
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
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key, id := []byte("k"), bytes.Repeat([]byte{7}, 16)
		q := &api.PutRequest{Key: key, Value: []byte("red"), OpId: id, Since: c.since(), Level: linearLevel}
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
		never, exists := context(), &api.CompareAndSwapRequest_ExpectExists{ExpectExists: true}
		check(&api.CompareAndSwapRequest{Value: []byte("1"), Expect: exists}, mismatch)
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
		check(&api.CompareAndSwapRequest{Value: []byte("5"), Expect: exists}, mismatch)
		check(&api.CompareAndSwapRequest{Value: []byte("5"), Expect: absent}, none, "5")

		// A retry is not applied again, and returns the current value.
		q := &api.CompareAndSwapRequest{Value: []byte("6"), Expect: of("5"), OpId: bytes.Repeat([]byte{7}, 16), Since: c.since()}
		check(q, none, "6")
		check(&api.CompareAndSwapRequest{Value: []byte("7"), Expect: of("6")}, none, "7")
		q.Retried = true
		check(q, none, "7")

		// The siblings of eventual writes are all returned, and none matches an expected value.
		key = []byte("siblings")
		for _, v := range []string{"red", "blue"} {
			require.NotNil(t, do(put(sibling(&api.PutRequest{Key: key, Value: []byte(v), Level: level(api.Consistency_ALL)}))).GetPut())
		}
		check(&api.CompareAndSwapRequest{Value: []byte("green"), Expect: of("red")}, siblings, "red", "blue")
		check(&api.CompareAndSwapRequest{Value: []byte("green"), Expect: absent}, mismatch, "red", "blue")
		check(&api.CompareAndSwapRequest{Value: []byte("green"), Expect: context()}, none, "green")
		require.NotNil(t, do(put(sibling(&api.PutRequest{Key: key, Value: []byte("red")}))).GetPut())
		check(&api.CompareAndSwapRequest{Value: []byte("white"), Expect: exists}, none, "white")
	})
}

// TestSwapSeesEventualWrites alternates the levels, so that the proposer has cached promises and a
// stale value before each swap.
func TestSwapSeesEventualWrites(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, _ *cluster, do sender) {
		key := []byte("k")
		expect := func(v string) *api.CompareAndSwapRequest {
			return &api.CompareAndSwapRequest{Key: key, Value: []byte("swapped"), Expect: &api.CompareAndSwapRequest_ExpectValue{ExpectValue: []byte(v)}}
		}
		for _, v := range []string{"red", "blue", "green"} {
			require.NotNil(t, do(put(&api.PutRequest{Key: key, Value: []byte(v)})).GetPut())
			mismatch, after := swapped(t, do, expect("swapped"))
			require.Equal(t, api.CompareAndSwapResponse_MISMATCH, mismatch)
			require.Equal(t, []string{v}, after)
			mismatch, _ = swapped(t, do, expect(v))
			require.Equal(t, api.CompareAndSwapResponse_NONE, mismatch)
			require.Equal(t, []string{"swapped"}, values(do(get(&api.GetRequest{Key: key}))))
		}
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
		// In this namespace a proposer with cached promises proposes without asking first.
		ns, key, id := &core.Namespace{Name: "always"}, []byte("k"), bytes.Repeat([]byte{7}, 16)
		require.NotNil(t, do(put(&api.PutRequest{Namespace: ns.Name, Key: key, Value: []byte("red")})).GetPut())
		release := c.hold(string(ns.Stored(key)))
		defer release()
		f := do(put(&api.PutRequest{Namespace: ns.Name, Key: key, Value: []byte("blue"), OpId: id, Since: c.since()})).GetFailure()
		require.Equal(t, api.Failure_UNKNOWN, f.GetOutcome())
		require.Equal(t, api.ReasonTimeout, f.Reason)
		require.Equal(t, fmt.Sprintf("kvctl resolve --namespace always k --op %x --since %d", id, c.since()), f.Suggestion)
		release()
		c.server.opts.Limits.Timeout = time.Minute
		status := do(statusRequest(&api.OpStatusRequest{Namespace: ns.Name, Key: key, OpId: id, Since: c.since()})).GetOpStatus().GetStatus()
		want := map[api.OpStatusResponse_Status][]string{api.OpStatusResponse_COMMITTED: {"blue"}, api.OpStatusResponse_ABORTED: {"red"}}
		require.Equal(t, want[status], values(do(get(&api.GetRequest{Namespace: ns.Name, Key: key}))), "%s", status)
	})
}

// TestAborted checks that a write is never applied after a status query has reported it as aborted.
func TestAborted(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key, id := []byte("k"), bytes.Repeat([]byte{7}, 16)
		require.Equal(t, api.OpStatusResponse_ABORTED,
			do(statusRequest(&api.OpStatusRequest{Key: key, OpId: id, Since: c.since()})).GetOpStatus().GetStatus())
		f := do(put(&api.PutRequest{Key: key, OpId: id, Since: c.since(), Retried: true, Level: linearLevel})).GetFailure()
		require.Equal(t, api.ReasonAborted, f.GetReason())
		require.Equal(t, api.Failure_FAILED, f.Outcome)
		require.Equal(t, "kvctl get k", f.Suggestion)
		require.Empty(t, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))))
	})
}

// TestReusedID checks that a write is refused if it differs in any way from the write that was
// applied with its ID.
func TestReusedID(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		c.useRealTime()
		key, id, since := []byte("k"), bytes.Repeat([]byte{7}, 16), c.since()
		request := func(change func(*api.CompareAndSwapRequest)) *api.SessionRequest {
			q := &api.CompareAndSwapRequest{
				Key: key, Value: []byte("red"), TtlMs: 3600_000, OpId: id, Since: since,
				Expect: &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true},
			}
			change(q)
			return swap(q)
		}
		require.True(t, do(request(func(*api.CompareAndSwapRequest) {})).GetCompareAndSwap().GetSwapped())
		for name, q := range map[string]*api.SessionRequest{
			"value":  request(func(q *api.CompareAndSwapRequest) { q.Value = []byte("blue") }),
			"TTL":    request(func(q *api.CompareAndSwapRequest) { q.TtlMs++ }),
			"no TTL": request(func(q *api.CompareAndSwapRequest) { q.TtlMs = 0 }),
			"delete": request(func(q *api.CompareAndSwapRequest) { q.Value, q.TtlMs, q.Delete = nil, 0, true }),
			"digest": request(func(q *api.CompareAndSwapRequest) { q.RequestDigest = []byte("paint") }),
			"condition": request(func(q *api.CompareAndSwapRequest) {
				q.Expect = &api.CompareAndSwapRequest_ExpectExists{ExpectExists: true}
			}),
			"put": put(&api.PutRequest{Key: key, Value: []byte("blue"), OpId: id, Since: since, Level: linearLevel}),
		} {
			f := do(q).GetFailure()
			require.Equal(t, api.ReasonIDReused, f.GetReason(), name)
			require.Equal(t, api.Failure_FAILED, f.Outcome, name)
		}
		require.True(t, do(request(func(q *api.CompareAndSwapRequest) { q.Retried, q.Attempt = true, 2 })).GetCompareAndSwap().GetSwapped())
		require.Equal(t, []string{"red"}, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))))

		withDigest := func(digest, value string) *api.SessionResponse {
			return do(request(func(q *api.CompareAndSwapRequest) {
				q.Key, q.RequestDigest, q.Value = []byte("sum"), []byte(digest), []byte(value)
			}))
		}
		require.True(t, withDigest("add 1", "1").GetCompareAndSwap().GetSwapped())
		require.True(t, withDigest("add 1", "2").GetCompareAndSwap().GetSwapped())
		require.Equal(t, api.ReasonIDReused, withDigest("add 2", "1").GetFailure().GetReason())
		require.Equal(t, []string{"1"}, values(do(get(&api.GetRequest{Key: []byte("sum"), Level: linearLevel}))))
	})
}

// TestHistoryExpired checks that a key recognizes an operation ID throughout the documented window.
// A later retry is UNKNOWN and is not applied.
func TestHistoryExpired(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		c.useRealTime()
		key, writes := []byte("k"), 0
		newWrite := func(value string) *api.PutRequest {
			writes++
			id := distrib.OpID{1, byte(writes >> 8), byte(writes)}
			return &api.PutRequest{Key: key, Value: []byte(value), OpId: id[:], Since: c.since(), Retried: true, Level: linearLevel}
		}
		old := newWrite("old")
		version := do(put(old)).GetPut().GetVersion()
		for range 200 {
			require.NotNil(t, do(put(newWrite("new"))).GetPut())
		}
		time.Sleep(register.HistoryWindow - time.Since(time.UnixMilli(distrib.Timestamp(old.Since).Millis())))
		require.NotNil(t, do(put(newWrite("new"))).GetPut())
		require.Equal(t, version, do(put(old)).GetPut().GetVersion())

		time.Sleep(time.Second)
		require.NotNil(t, do(put(newWrite("new"))).GetPut())
		f := do(put(old)).GetFailure()
		require.Equal(t, api.ReasonHistoryExpired, f.GetReason())
		require.Equal(t, api.Failure_UNKNOWN, f.Outcome)
		require.Equal(t, "kvctl get k", f.Suggestion)
		require.Equal(t, api.OpStatusResponse_HISTORY_EXPIRED,
			do(statusRequest(&api.OpStatusRequest{Key: key, OpId: old.OpId, Since: old.Since})).GetOpStatus().GetStatus())
		require.Equal(t, []string{"new"}, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))))
	})
}

func TestSinceFromTheFuture(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key, id := []byte("k"), bytes.Repeat([]byte{7}, 16)
		since := uint64(distrib.TimestampOf(c.now().Add(time.Hour)))
		for _, q := range []*api.SessionRequest{
			put(&api.PutRequest{Key: key, OpId: id, Since: since, Level: linearLevel}),
			swap(&api.CompareAndSwapRequest{Key: key, OpId: id, Since: since, Expect: &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}}),
			statusRequest(&api.OpStatusRequest{Key: key, OpId: id, Since: since}),
		} {
			f := do(q).GetFailure()
			require.Equal(t, api.Failure_FAILED, f.GetOutcome())
			require.Contains(t, f.GetMessage(), "since is 3600000 ms ahead")
		}
		require.Zero(t, c.stored(t))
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
		context := core.AppendContext(nil, key, end)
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

// TestLinearizableOperationsKeepKeyWritable checks that a later write at ONE needs no majority.
func TestLinearizableOperationsKeepKeyWritable(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key, one := []byte("k"), level(api.Consistency_ONE)
		had := do(put(&api.PutRequest{Key: key, Value: []byte("red"), Level: linearLevel})).GetPut().GetContext()
		for _, v := range []string{"blue", "green"} {
			require.NotEmpty(t, do(put(&api.PutRequest{Key: key, Value: []byte(v), Context: had})).GetPut().GetAcknowledged())
		}
		require.ElementsMatch(t, []string{"blue", "green"}, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))),
			"the second put had not seen the first")
		require.NotNil(t, do(put(&api.PutRequest{Key: key, Value: []byte("white"), Level: linearLevel})).GetPut())

		c.set(c.markedDown, 2, 3)
		r := do(put(&api.PutRequest{Key: key, Value: []byte("black"), Level: one}))
		require.Equal(t, []string{"n1"}, nodes(r.GetPut().GetAcknowledged()), "%v", r)
		require.Contains(t, values(do(get(&api.GetRequest{Key: key, Level: one}))), "black")
	})
}
