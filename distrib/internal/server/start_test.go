package server

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// fakeNetwork answers every Hello with one function.
type fakeNetwork struct {
	Network
	hello func(context.Context, *api.HelloRequest) (*api.HelloResponse, error)
}

func (f fakeNetwork) Hello(ctx context.Context, _ string, r *api.HelloRequest) (*api.HelloResponse, error) {
	return f.hello(ctx, r)
}

// startingPeer returns a network whose peer does not know its cluster until the second Hello.
func startingPeer() Network {
	asked := 0
	return fakeNetwork{hello: func(context.Context, *api.HelloRequest) (*api.HelloResponse, error) {
		asked++
		if asked == 1 {
			return &api.HelloResponse{}, nil
		}
		return &api.HelloResponse{KnownId: 1, KnownIncarnation: 7, ReapFloor: 9}, nil
	}}
}

// downMetadata is a metadata store that is unavailable.
type downMetadata struct {
	Metadata
	cached *core.Topology
	member bool
}

func (m downMetadata) Open(context.Context, string, *core.Topology) error { return nil }
func (m downMetadata) Member() core.EtcdMember                            { return core.EtcdMember{} }
func (m downMetadata) Cached() *core.Topology                             { return m.cached }
func (m downMetadata) HasMember() bool                                    { return m.member }
func (m downMetadata) Stale() error                                       { return core.ErrMetaDown }
func (m downMetadata) Load(context.Context) (*core.Topology, int64, error) {
	return m.cached, 1, nil
}

type memStore struct{ *storetest.Mem }

func (memStore) DiskBytes() int64 { return 0 }

var (
	n1 = core.Member{ID: 1, Name: "n1", Addr: "n1:1", Weight: 1}
	n2 = core.Member{ID: 2, Name: "n2", Addr: "n2:1", Weight: 1}

	storedByN1 = recovery.StoredState{Identity: &recovery.Identity{ClusterID: "c", ID: 1, Name: "n1"}, Incarnation: 6}
)

func twoNodes() *core.Topology { return topology.AddNode(topology.Bootstrap("c", nil, 3, nil, n1), n2) }

// TestReplyFromStartingPeerIsNotTrusted simulates all nodes starting at once without the metadata
// store. A reply from a peer that does not know the cluster yet must not settle the last
// incarnation, or an old copy would go undetected.
func TestReplyFromStartingPeerIsNotTrusted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Options{Self: n1, Network: startingPeer(), Metadata: downMetadata{}})
		require.NoError(t, s.setView(twoNodes(), 0))
		replies, err := s.queryLastIncarnation(t.Context())
		require.NoError(t, err)
		require.Equal(t, recovery.ClusterInfo{Incarnation: 7, MinStoreEpoch: 9}, withReplies(recovery.ClusterInfo{}, replies))
	})
}

// TestStaleCopyWaitsForPeers checks that a node with an etcd member learns its last incarnation
// from its peers before it starts the member. It also checks that a peer answers from its cached
// topology before it has found the cluster.
func TestStaleCopyWaitsForPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, last := New(Options{Self: n1, Network: startingPeer(), Metadata: downMetadata{member: true}, StaleCheckTimeout: time.Minute}), twoNodes()
		s.stored = storedByN1
		replies, err := s.discover(t.Context(), last, "c")
		require.NoError(t, err)
		require.True(t, s.isStale(replies))

		other := New(Options{Self: n2, Store: memStore{storetest.NewMem()}, Metadata: downMetadata{}})
		last.Reaping.MinStoreEpochs = map[uint64]uint64{1: 2}
		other.cachedView.Store(newView(last, 0))
		require.NoError(t, recovery.RecordPeerIncarnation(other.Store(), 1, 7))
		response, err := other.Hello(t.Context(), &api.HelloRequest{ClusterId: "c", Self: &api.Member{Name: "n1"}})
		require.NoError(t, err)
		require.EqualValues(t, 7, response.KnownIncarnation)
		require.EqualValues(t, 2, response.ReapFloor)
		require.Empty(t, response.Topology)
	})
}

// TestNewerTopologyFromPeer restarts a node while the metadata store is down. The node must prefer
// a peer's newer topology to its cached one.
func TestNewerTopologyFromPeer(t *testing.T) {
	other := New(Options{Self: n2, Store: memStore{storetest.NewMem()}, Metadata: downMetadata{}})
	require.NoError(t, other.setView(twoNodes(), 0))
	old := downMetadata{cached: topology.Bootstrap("c", nil, 3, nil, n1)}
	s := New(Options{Self: n1, Join: []string{n2.Addr}, ExternalEtcd: true, Metadata: old, Network: fakeNetwork{hello: other.Hello}})
	require.NoError(t, s.findCluster(t.Context()))
	require.Equal(t, twoNodes().Epoch, s.epoch())
}

// TestPeerReportsHandOff starts a copy of a store whose cached topology predates a hand-off. Only a
// peer can report that hand-off while the metadata store is down.
func TestPeerReportsHandOff(t *testing.T) {
	later := twoNodes()
	later.Members, later.Joining, later.Epoch = []core.Member{n1, n2}, nil, 9
	later.Reaping.HandOffs = map[uint64]core.HandOff{n1.ID: {Stage: 8, End: 9}}
	other := New(Options{Self: n2, Store: memStore{storetest.NewMem()}, Metadata: downMetadata{}})
	require.NoError(t, other.setView(later, 0))
	s := New(Options{Self: n1, Metadata: downMetadata{}, Network: fakeNetwork{hello: other.Hello}})
	require.NoError(t, s.setView(twoNodes(), 0))
	replies, err := s.queryLastIncarnation(t.Context())
	require.NoError(t, err)
	s.stored.Epoch = 7
	require.True(t, s.isStale(replies))
	s.stored.HandOff = 8
	require.False(t, s.isStale(replies))
}

// TestCanStartEtcd checks which replies allow an etcd member to start. In the table, NAME is a
// reply that confirms the directory, NAME? is from a peer that does not know this node, and NAME+
// is from a peer that knows a later incarnation.
func TestCanStartEtcd(t *testing.T) {
	for _, c := range []struct {
		desc, members, join, replies string
		noMember, want               bool
	}{
		{desc: "no replies", members: "n1 n2 n3"},
		{desc: "one of two peers", members: "n1 n2 n3", replies: "n2"},
		{desc: "both peers", members: "n1 n2 n3", replies: "n2 n3", want: true},
		{desc: "one peer does not know this node", members: "n1 n2 n3", replies: "n2 n3?"},
		{desc: "three of four peers", members: "n1 n2 n3 n4 n5", replies: "n2 n3 n5", want: true},
		{desc: "two of four peers", members: "n1 n2 n3 n4 n5", replies: "n2 n3"},
		{desc: "duplicate reply", members: "n1 n2 n3", replies: "n2 n2"},
		{desc: "reply from a non-member", members: "n1 n2 n3", replies: "n2 n9"},
		{desc: "directory is stale", members: "n1 n2 n3", replies: "n2+", want: true},
		{desc: "no etcd member", members: "n1 n2 n3", noMember: true, want: true},
		{desc: "only node", members: "n1", want: true},
		{desc: "only node in the cache, but Join is set", members: "n1", join: "n2:1"},
		{desc: "a node from Join has replied", members: "n1", join: "n2:1", replies: "n2?", want: true},
	} {
		t.Run(c.desc, func(t *testing.T) {
			s := New(Options{Self: n1, Join: strings.Fields(c.join), Metadata: downMetadata{member: !c.noMember}})
			s.stored = storedByN1
			top := &core.Topology{}
			for _, name := range strings.Fields(c.members) {
				top.Members = append(top.Members, core.Member{Name: name})
			}
			var replies []*helloReply
			for _, word := range strings.Fields(c.replies) {
				h := &helloReply{HelloResponse: &api.HelloResponse{Self: &api.Member{Name: strings.TrimRight(word, "?+")}, KnownId: 1, KnownIncarnation: 6}}
				if strings.HasSuffix(word, "?") {
					h.KnownId, h.KnownIncarnation = 0, 0
				}
				if strings.HasSuffix(word, "+") {
					h.KnownIncarnation = 7
				}
				replies = append(replies, h)
			}
			require.Equal(t, c.want, s.canStartEtcd(top, replies))
		})
	}
}

// TestRestartDuringRebalance checks that a node that restarts at a new address during a rebalance
// appears at that address in the view.
func TestRestartDuringRebalance(t *testing.T) {
	top := topology.Bootstrap("c", nil, 3, nil, core.Member{Name: "n1", Addr: "old:1", Weight: 1, Incarnation: 1})
	top = topology.AddNode(top, core.Member{Name: "n2", Addr: "n2:1", Weight: 1})
	top.Change = &core.Change{ID: "c1", Stage: core.StageWriteBoth, StageEpoch: 2, Next: top.Members}
	next, changed := topology.RecordStart(top, core.Member{ID: 1, Name: "n1", Addr: "new:1", Incarnation: 2})
	require.True(t, changed)
	require.Equal(t, top.Epoch+1, next.Epoch)
	v := newView(next, 1)
	require.Equal(t, "new:1", v.Members[1].Addr)
	require.EqualValues(t, 2, v.Members[1].Incarnation)
	require.Equal(t, "old:1", top.Change.Next[0].Addr)
	again, changed := topology.RecordStart(next, core.Member{ID: 1, Name: "n1", Addr: "new:1", Incarnation: 2})
	require.False(t, changed)
	require.Equal(t, next.Epoch, again.Epoch)
}
