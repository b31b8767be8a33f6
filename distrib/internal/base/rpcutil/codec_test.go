package rpcutil

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
)

// TestCodec checks that Codec and the standard protobuf library can decode each other's output.
func TestCodec(t *testing.T) {
	var c Codec
	for _, m := range []proto.Message{
		&api.SessionRequest{
			Id:        7,
			TimeoutMs: 9,
			Op:        &api.SessionRequest_Put{Put: &api.PutRequest{Key: []byte("k"), Value: []byte("v"), Level: &api.Level{Consistency: api.Consistency_ALL}}},
		},
		&api.SessionResponse{
			Result: &api.SessionResponse_Get{
				Get: &api.GetResponse{Siblings: []*api.Sibling{{Value: []byte("a"), Dot: &api.Dot{Node: 1}}, {Deleted: true}}, Repaired: true},
			},
		},
		&api.GetRequest{},
		&api.HelloRequest{ClusterId: "no vtprotobuf methods"},
	} {
		b, err := c.Marshal(m)
		require.NoError(t, err)
		got := m.ProtoReflect().New().Interface()
		require.NoError(t, proto.Unmarshal(b.Materialize(), got))
		require.True(t, proto.Equal(m, got), "%v, want %v", got, m)

		plain, err := proto.Marshal(m)
		require.NoError(t, err)
		got = m.ProtoReflect().New().Interface()
		require.NoError(t, c.Unmarshal(mem.BufferSlice{mem.SliceBuffer(plain)}, got))
		require.True(t, proto.Equal(m, got), "%v, want %v", got, m)
		require.Error(t, c.Unmarshal(mem.BufferSlice{mem.SliceBuffer("\x0a\xff")}, got))
	}
}
