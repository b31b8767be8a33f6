package backup

import (
	"context"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
)

// roomCluster has three replicas, and the given room on each node.
type roomCluster map[string]int64

func (c roomCluster) Members() (list []*api.Member) {
	for name := range c {
		list = append(list, &api.Member{Name: name})
	}
	return list
}

func (c roomCluster) ConnTo(node string) (grpc.ClientConnInterface, error) {
	return roomConn{room: c[node]}, nil
}

type roomConn struct {
	grpc.ClientConnInterface
	room int64
}

func (c roomConn) Invoke(_ context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	r := reply.(*api.PrepareResponse)
	r.Replicas, r.RoomBytes = 3, &c.room
	return nil
}

func TestRestoreRefusesOnlyWhatCannotFit(t *testing.T) {
	check := func(c roomCluster, v *api.BackupSibling) error {
		var size sizeEstimate
		for range 100 {
			size.add([]byte("k"), []*api.BackupSibling{v})
		}
		o := Options{}.withDefaults()
		r := &restoration{opts: o, caller: newCaller(c, o), bytes: [shardCount]int64{size.bytes()}}
		return r.checkSpace(t.Context())
	}
	random := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random) // never fails
	c := roomCluster{"n1": 1 << 40, "n2": 1 << 40, "n3": 60 << 20}
	require.ErrorContains(t, check(c, &api.BackupSibling{Value: random}), "n3 has room for 60")
	require.NoError(t, check(c, &api.BackupSibling{Value: make([]byte, 1<<20)}), "compressible")
	require.NoError(t, check(c, &api.BackupSibling{Value: random, ExpiresMs: 1}), "expired")
	c["n4"] = 60 << 20
	require.NoError(t, check(c, &api.BackupSibling{Value: random}))
}
