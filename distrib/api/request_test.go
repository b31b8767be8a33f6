package api

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
)

// FuzzEachRequest checks that decoding a message request by request agrees with the generated code.
func FuzzEachRequest(f *testing.F) {
	encode := func(q *SessionRequest) []byte {
		b, err := q.MarshalVT()
		require.NoError(f, err)
		return b
	}
	some := []byte("some")
	full := &SessionRequest{Id: 1, AcceptChunks: true, Op: &SessionRequest_Put{&PutRequest{Key: some, Value: some, Context: some, OpId: some, Retried: true, Level: &Level{Nodes: 2}}}}
	empty, get := &SessionRequest{Op: &SessionRequest_Put{&PutRequest{}}}, &SessionRequest{Op: &SessionRequest_Get{&GetRequest{Key: some}}}
	batch := encode(&SessionRequest{Op: &SessionRequest_Batch{&SessionBatch{Requests: []*SessionRequest{full, empty, {}, full, get}}}})
	for _, b := range [][]byte{nil, encode(full), batch, slices.Concat(batch, batch), slices.Concat(batch, encode(get)), slices.Concat(encode(full), batch), batch[:9]} {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		var got []*SessionRequest
		err := EachRequest(message, func(b []byte) error {
			q := new(SessionRequest)
			got = append(got, q)
			return q.UnmarshalVT(b)
		})
		whole := new(SessionRequest)
		if whole.UnmarshalVT(message) != nil || proto.Unmarshal(message, new(SessionRequest)) != nil {
			return
		}
		require.NoError(t, err)
		want := []*SessionRequest{whole}
		if whole.GetBatch() != nil {
			want = whole.GetBatch().GetRequests()
		}
		require.Len(t, got, len(want))
		for i := range want {
			require.True(t, proto.Equal(want[i], got[i]), "want %v, got %v", want[i], got[i])
		}
	})
}

func TestDamagedRequests(t *testing.T) {
	for name, message := range map[string]string{"cut": "\x42\x05\x0a", "cut within the batch": "\x42\x02\x0a\x05", "a number for a request": "\x42\x02\x08\x01", "for a batch": "\x40\x01"} {
		require.Error(t, EachRequest([]byte(message), func([]byte) error { return nil }), name)
	}
}
