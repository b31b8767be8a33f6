package rpcutil

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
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
	for _, b := range [][]byte{
		nil, encode(full), batch, slices.Concat(batch, batch), slices.Concat(batch, encode(get)), slices.Concat(encode(full), batch), batch[:9],
	} {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		var got []*api.SessionRequest
		err := EachRequest(message, func(b []byte) error {
			q := new(api.SessionRequest)
			got = append(got, q)
			return q.UnmarshalVT(b)
		})
		whole := new(api.SessionRequest)
		if errors.Is(err, errTooDeep) || whole.UnmarshalVT(message) != nil || proto.Unmarshal(message, new(api.SessionRequest)) != nil {
			return
		}
		require.NoError(t, err)
		want := []*api.SessionRequest{whole}
		if whole.GetBatch() != nil {
			want = whole.GetBatch().GetRequests()
		}
		require.Len(t, got, len(want))
		for i := range want {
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

func TestDeepNestingIsRejected(t *testing.T) {
	request := &api.SessionRequest{}
	for depth := 1; depth <= maxNesting+1; depth++ {
		request = &api.SessionRequest{Op: &api.SessionRequest_Batch{Batch: &api.SessionBatch{Requests: []*api.SessionRequest{request}}}}
		message, err := request.MarshalVT()
		require.NoError(t, err)
		err = EachRequest(message, func([]byte) error { return nil })
		require.Equal(t, depth > maxNesting, err != nil, "depth %d: %v", depth, err)
	}
}
