package service

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/rpcutil"
)

// FuzzRequests checks that every request in a session gets exactly one response with its ID, and
// that no well-formed request breaks the session.
func FuzzRequests(f *testing.F) {
	for _, q := range []*api.SessionRequest{
		putOf(1, "k"), getOf(2, "k"), {Id: 3}, {TimeoutMs: 1, Op: putOf(4, "").Op},
		del(&api.DeleteRequest{Key: []byte("k"), Context: []byte("c")}), swap(&api.CompareAndSwapRequest{Key: []byte("k")}),
		statusRequest(&api.OpStatusRequest{Key: []byte("k"), OpId: make([]byte, 16)}),
		reserve(&api.ReserveRequest{Key: []byte("k"), Delete: true}), put(&api.PutRequest{Key: []byte("k"), Ticket: make([]byte, 40)}),
		put(&api.PutRequest{Key: []byte("set"), Type: api.ValueType_SET, Value: []byte("\x00\x00\x00\x01\x00\x00\x00\x01a")}),
		{Op: &api.SessionRequest_Txn{Txn: &api.TxnRequest{OpId: make([]byte, 16), KeepKeys: true, Turn: math.MaxUint64, Items: []*api.TxnItem{
			{Key: []byte("a"), Expect: &api.TxnItem_ExpectAbsent{ExpectAbsent: true}, Write: &api.TxnItem_Value{Value: []byte("v")}}, {Key: []byte("b")},
		}}}},
		batchOf(putOf(5, "a"), batchOf(putOf(6, "b")), getOf(7, "a")),
	} {
		b, err := proto.Marshal(q)
		require.NoError(f, err)
		f.Add(b)
	}
	f.Add([]byte("\x12\x00"))         // timeout_ms as a string
	f.Add([]byte("\x30\x00\x42\x00")) // compare_and_swap as a number, followed by a batch
	c := newCluster(f, 3, Limits{Timeout: time.Minute})
	f.Fuzz(func(t *testing.T, b []byte) {
		q := &api.SessionRequest{}
		if proto.Unmarshal(b, q) != nil {
			return
		}
		// The server ends the session for a wrong wire type, which proto.Unmarshal keeps as an
		// unknown field. The stream encodes such a field last, so sent can differ from b.
		sent, err := q.MarshalVT()
		require.NoError(t, err)
		if rpcutil.EachRequest(sent, new(api.SessionRequest).UnmarshalVT) != nil {
			return
		}
		requests := []*api.SessionRequest{q}
		if batch := q.GetBatch(); batch != nil {
			requests = batch.GetRequests()
		}
		want, got := map[uint64]int{}, map[uint64]int{}
		for _, q := range requests {
			want[q.GetId()]++
		}
		s := newScriptedStream(t, c)
		s.requests <- q
		close(s.requests)
		for answers := 0; answers < len(requests); {
			_, whole := s.take(t)
			switch batch := whole.GetBatch(); {
			case batch != nil:
				for _, r := range batch.GetResponses() {
					got[r.GetId()]++
					answers++
				}
			case whole != nil:
				got[whole.GetId()]++
				answers++
			}
		}
		require.NoError(t, <-s.ended)
		require.Equal(t, want, got)
	})
}
