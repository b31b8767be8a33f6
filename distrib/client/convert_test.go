package client

import (
	"crypto/sha256"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// TestRequests checks that the options of each call reach the request, and that the request does
// not alias the caller's slices.
func TestRequests(t *testing.T) {
	c := &Client{opts: Options{Namespace: "ns"}}
	c.stale.init(0)
	level := Level{Consistency: All, Nodes: 2, Strict: true}
	wireLevel := &api.Level{Consistency: api.Consistency_ALL, Nodes: 2, Strict: true}
	requireEqual := func(want, got proto.Message) {
		require.True(t, proto.Equal(want, got), "want %v\ngot  %v", want, got)
	}

	key, value, causal, id := []byte("k"), []byte("v"), []byte("c"), distrib.OpID{7}
	get, _, err := c.getOperation(t.Context(), key, GetOptions{Level: level, Repair: true, uncommitted: true})
	require.NoError(t, err)
	defer get.free()
	eventual, err := c.newWrite(putName, key, value, PutOptions{Level: level, Context: causal, TTL: 1500 * time.Microsecond})
	require.NoError(t, err)
	reserve, store := c.reserveOperation(eventual), c.storeOperation(eventual, []byte("ticket"))
	defer reserve.free()
	defer store.free()
	linear, err := c.newWrite(putName, key, value, PutOptions{
		Level: linearizableLevel, Context: causal, Expires: time.UnixMilli(5), OpID: id, Since: 9, Retried: true,
	})
	require.NoError(t, err)
	require.Nil(t, c.reserveOperation(linear))
	put := c.storeOperation(linear, nil)
	defer put.free()
	key[0], value[0], causal[0] = 0, 0, 0

	requireEqual(&api.GetRequest{
		Namespace: "ns", Key: []byte("k"), Level: wireLevel, Repair: true, Uncommitted: true, AcceptCollections: true,
	}, get.newRequest(false).GetGet())
	digest := sha256.Sum256([]byte("v"))
	for _, retried := range []bool{false, true} {
		requireEqual(&api.ReserveRequest{
			Namespace: "ns", Key: []byte("k"), ValueSha256: digest[:], Level: wireLevel, Context: []byte("c"), TtlMs: 2,
		}, reserve.newRequest(retried).GetReserve())
		requireEqual(&api.PutRequest{
			Namespace: "ns", Key: []byte("k"), Value: []byte("v"), Level: wireLevel, Ticket: []byte("ticket"), AcceptCollections: true,
		}, store.newRequest(retried).GetPut())
		requireEqual(&api.PutRequest{
			Namespace: "ns", Key: []byte("k"), Value: []byte("v"), Level: linearizableLevel.toProto(), Context: []byte("c"), ExpiresMs: 5,
			OpId: id[:], Since: 9, Retried: retried, AcceptCollections: true,
		}, put.newRequest(retried).GetPut())
	}
}

func TestLongestTTL(t *testing.T) {
	require.EqualValues(t, math.MaxInt64/time.Millisecond+1, ceilMillis(math.MaxInt64))
}

// TestResults checks that responses are converted to the types of this package without loss.
func TestResults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		number := rapid.Uint64()
		some := func(name string) []byte { return rapid.SliceOfN(rapid.Byte(), 0, 40).Draw(t, name) }
		var acks []*api.Ack
		var wantAcks []Ack
		for range rapid.IntRange(0, 3).Draw(t, "acks") {
			p := Ack{rapid.SampledFrom([]string{"n1", "n2", "elsewhere"}).Draw(t, "node"), rapid.SampledFrom([]string{"", "n1"}).Draw(t, "for")}
			acks, wantAcks = append(acks, &api.Ack{Node: p.Node, FallbackFor: p.FallbackFor}), append(wantAcks, p)
		}
		var record core.Record
		for range rapid.IntRange(0, 4).Draw(t, "siblings") {
			s := distrib.Sibling{
				Dot: vclock.Dot{
					Actor:   vclock.Actor{Node: number.Draw(t, "node"), ActorEpoch: number.Draw(t, "actor epoch")},
					Counter: number.Draw(t, "counter"),
				},
			}
			s.Value = distrib.Value{
				Deleted: rapid.Bool().Draw(t, "deleted"),
				Expires: rapid.Int64().Draw(t, "expires"),
				Time:    distrib.Timestamp(number.Draw(t, "time") << 16),
			}
			if v := some("value"); len(v) > 0 || !s.Value.Deleted {
				s.Value.Data = v
			}
			copy(s.Op[:], some("op"))
			s.Past = vclock.FromSpans(func(yield func(vclock.Actor, vclock.Span) bool) {
				for range rapid.IntRange(0, 3).Draw(t, "actors") {
					span := vclock.Span{Last: number.Draw(t, "last")}
					for range rapid.IntRange(0, 3).Draw(t, "ranges") {
						a, b := number.Draw(t, "from"), number.Draw(t, "to")
						span.Beyond = append(span.Beyond, vclock.Range{First: min(a, b), Last: max(a, b)})
					}
					if !yield(vclock.Actor{Node: number.Draw(t, "actor"), ActorEpoch: 1}, span) {
						return
					}
				}
			})
			record = append(record, s)
		}
		var c Client
		key, token, op := []byte("k"), append(some("context"), 1), distrib.OpID{7}

		m := &api.GetResponse{Siblings: siblingMessages(record), Context: token, Answered: acks, Repaired: rapid.Bool().Draw(t, "repaired"),
			Version: 3}
		want := &Item{
			Key: key, Siblings: record, Context: token, Answered: wantAcks, Repaired: m.GetRepaired(), Version: 3,
		}
		require.Equal(t, want, c.itemFromProto(key, m))
		require.Equal(t, &Put{Context: token, Siblings: 7, Acknowledged: wantAcks, OpID: op, Version: 2},
			putFromProto(&api.PutResponse{Context: token, Siblings: 7, Acknowledged: acks, Version: 2}, op))

		require.Equal(t, &Swap{Swapped: true, Current: want, Version: 3, OpID: op},
			c.swapFromProto(key, &api.CompareAndSwapResponse{Swapped: true, Current: m}, op))
		for mismatch, err := range map[api.CompareAndSwapResponse_Mismatch]error{
			api.CompareAndSwapResponse_MISMATCH: ErrMismatch,
			api.CompareAndSwapResponse_SIBLINGS: ErrSiblings,
		} {
			require.Equal(t, &Swap{Mismatch: err, Current: want, Version: 3, OpID: op},
				c.swapFromProto(key, &api.CompareAndSwapResponse{Mismatch: mismatch, Current: m}, op))
		}
		require.Equal(t, &Error{Outcome: Failed, Reason: api.ReasonMismatch, Current: want},
			c.errorFromProto(key, &api.Failure{Outcome: api.Failure_FAILED, Reason: api.ReasonMismatch, Current: m}))

		require.Equal(t, &Item{Key: key, Siblings: record, Context: token},
			c.scanEntryFromProto(&api.ScanEntry{Key: key, Token: 9, Siblings: m.GetSiblings(), Context: token}))
	})
}

// TestOpStatusNames checks that each status on the wire maps to the OpStatus of the same name.
func TestOpStatusNames(t *testing.T) {
	require.Len(t, opStatuses, len(api.OpStatusResponse_Status_name)-1, "every status but STATUS_UNSPECIFIED is mapped")
	for wire, status := range opStatuses {
		require.Equal(t, wire.String(), status.String())
	}
}
