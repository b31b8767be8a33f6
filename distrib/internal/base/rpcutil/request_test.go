package rpcutil

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
)

// FuzzEachRequest checks that decoding a message request by request agrees with the generated code.
func FuzzEachRequest(f *testing.F) {
	encode := func(q *api.SessionRequest) []byte {
		b, err := q.MarshalVT()
		require.NoError(f, err)
		return b
	}
	some := []byte("some")
	full := &api.SessionRequest{
		Id:           1,
		AcceptChunks: true,
		Op: &api.SessionRequest_Put{
			Put: &api.PutRequest{Key: some, Value: some, Context: some, OpId: some, Retried: true, Level: &api.Level{Nodes: 2}},
		},
	}
	empty := &api.SessionRequest{Op: &api.SessionRequest_Put{Put: &api.PutRequest{}}}
	get := &api.SessionRequest{Op: &api.SessionRequest_Get{Get: &api.GetRequest{Key: some}}}
	batch := encode(&api.SessionRequest{Op: &api.SessionRequest_Batch{Batch: &api.SessionBatch{Requests: []*api.SessionRequest{full, empty, {}, full, get}}}})
	reserve := encode(&api.SessionRequest{Op: &api.SessionRequest_Reserve{Reserve: &api.ReserveRequest{Key: some}}})
	for _, b := range [][]byte{
		nil, encode(full), batch, slices.Concat(batch, batch), slices.Concat(batch, encode(get)), slices.Concat(encode(full), batch), batch[:9],
		slices.Concat(batch, reserve), slices.Concat(batch, reserve, batch), nestedBatches(3), slices.Concat([]byte(wideTag), batch),
	} {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		var got []*api.SessionRequest
		err := EachRequest(message, func(b []byte) error {
			q := new(api.SessionRequest)
			got = append(got, q)
			err := q.UnmarshalVT(b)
			require.Empty(t, q.GetBatch().GetRequests())
			return err
		})
		whole := new(api.SessionRequest)
		if whole.UnmarshalVT(message) != nil || (err != nil && proto.Unmarshal(message, new(api.SessionRequest)) != nil) {
			return
		}
		require.NoError(t, err)
		want := []*api.SessionRequest{whole}
		if whole.GetBatch() != nil {
			want = whole.GetBatch().GetRequests()
		}
		require.Len(t, got, len(want))
		for i := range want {
			if nested := want[i].GetBatch(); nested != nil {
				nested.Reset()
			}
			require.True(t, proto.Equal(want[i], got[i]), "want %v, got %v", want[i], got[i])
		}
	})
}

func TestEachRequestRejectsMalformedInput(t *testing.T) {
	for name, message := range map[string]string{
		"truncated":                   "\x42\x05\x0a",
		"truncated inside the batch":  "\x42\x02\x0a\x05",
		"varint instead of a request": "\x42\x02\x08\x01",
		"varint instead of a batch":   "\x40\x01",
	} {
		require.Error(t, EachRequest([]byte(message), func([]byte) error { return nil }), name)
	}
}

// wideTag is an empty field whose number has a bit above the 32nd. The generated decoders ignore
// that bit, and take it for field 1.
const wideTag = "\x8a\x80\x80\x80\x80\x01\x00"

// nestedBatches returns an encoded api.SessionRequest.
func nestedBatches(depth int) (request []byte) {
	for range depth {
		for _, number := range []protowire.Number{fieldRequests, fieldBatch} {
			request = protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), request)
		}
	}
	return request
}

func TestDeepNestingIsNotDecoded(t *testing.T) {
	message := nestedBatches(1000)
	var got []string
	require.NoError(t, EachRequest(message, func(b []byte) error {
		got = append(got, string(b))
		return nil
	}))
	require.Equal(t, []string{"\x42\x00"}, got, "an empty batch")
	_, err := Measure(message, new(api.SessionRequest).ProtoReflect().Descriptor())
	require.ErrorContains(t, err, "levels deep")
}

// TestEachRequestLimitsItems checks that a transaction keeps just enough items to be rejected, even
// if they are spread over several fields that protobuf merges.
func TestEachRequestLimitsItems(t *testing.T) {
	field := func(number protowire.Number, body []byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), body)
	}
	for _, op := range []protowire.Number{fieldTxn, fieldTxnStatus} {
		for _, c := range []struct{ parts, items, want int }{{1, 256, 256}, {1, 257, 257}, {1, 100_000, 257}, {1000, 100, 257}} {
			request := slices.Repeat(field(op, slices.Repeat(field(fieldItems, nil), c.items)), c.parts)
			for _, message := range [][]byte{request, field(fieldBatch, field(fieldRequests, request))} {
				q := new(api.SessionRequest)
				require.NoError(t, EachRequest(message, q.UnmarshalVT))
				require.Equal(t, c.want, len(q.GetTxn().GetItems())+len(q.GetTxnStatus().GetItems()), c)
			}
		}
	}
	items := slices.Repeat(field(fieldItems, nil), 200)
	overridden := slices.Concat(field(fieldTxnStatus, items), field(fieldTxn, items))
	require.ErrorContains(t, EachRequest(overridden, new(api.SessionRequest).UnmarshalVT), "several ops")
}
