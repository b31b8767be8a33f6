package node

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/meta"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// startingPeer is a node that knows its cluster only when it was asked for the second time.
type startingPeer struct {
	api.UnimplementedMembershipServer
	asked atomic.Int64
}

func (s *startingPeer) Hello(context.Context, *api.HelloRequest) (*api.HelloResponse, error) {
	if s.asked.Add(1) == 1 {
		return &api.HelloResponse{}, nil
	}
	return &api.HelloResponse{KnownId: 1, KnownIncarnation: 7, ReapFloor: 9}, nil
}

// TestAnswerOfOneThatStarts: all nodes start at once and the metadata does not answer. What a node says that does not
// know the cluster yet is no answer to which run was the last: an old copy would pass.
func TestReplyFromStartingPeerIsNotTrusted(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := grpc.NewServer()
	api.RegisterMembershipServer(s, &startingPeer{})
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	opts, err := Config{Name: "n1", Dir: t.TempDir(), Listen: "127.0.0.1:0"}.resolve()
	require.NoError(t, err)
	n := &Node{cfg: opts}
	n.self.Store(&core.Member{ID: 1, Name: "n1"})
	top := topology.Bootstrap("c", nil, 3, nil, core.Member{Name: "n1", Weight: 1})
	require.NoError(t, n.setView(topology.AddNode(top, core.Member{Name: "n2", Addr: l.Addr().String(), Weight: 1}), 0))
	incarnation, reapFloor, err := n.queryLastIncarnation(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 7, incarnation)
	require.EqualValues(t, 9, reapFloor)
}

// TestOldCopyWaits: a node that keeps a part of the ring metadata waits for what the others know of its last start before that
// part serves; who has not found the cluster yet says it too.
func TestStaleCopyWaitsForPeers(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := grpc.NewServer()
	api.RegisterMembershipServer(s, &startingPeer{})
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	dir := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "meta"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "meta", "seat"), nil, 0o600))
	opts, err := Config{Name: "n1", Dir: dir, Listen: "127.0.0.1:0", hooks: testHooks{staleCheckTimeout: longTimeout}}.resolve()
	require.NoError(t, err)
	n := &Node{cfg: opts, stored: recovery.StoredState{Identity: &recovery.Identity{ClusterID: "c", ID: 1, Name: "n1"}, Incarnation: 6}}
	n.self.Store(&core.Member{ID: 1, Name: "n1"})
	last := topology.AddNode(topology.Bootstrap("c", nil, 3, nil, core.Member{Name: "n1", Weight: 1}), core.Member{Name: "n2", Addr: l.Addr().String(), Weight: 1})
	replies, err := n.discover(t.Context(), last, n.peerAddrs(last))
	require.NoError(t, err)
	require.True(t, n.isStale(replies))

	other := &Node{}
	other.self.Store(&core.Member{ID: 2, Name: "n2"})
	last.Reaping.Floor = 2
	v, err := newView(last, 0)
	require.NoError(t, err)
	other.cachedView.Store(v)
	store, err := new(disks).open(t.TempDir())
	require.NoError(t, err)
	require.NoError(t, recovery.RecordPeerIncarnation(store, 1, 7))
	other.store.Store(&store)
	response, err := membershipServer{Node: other}.Hello(t.Context(), &api.HelloRequest{ClusterId: "c", Self: &api.Member{Name: "n1"}})
	require.NoError(t, err)
	require.EqualValues(t, 7, response.KnownIncarnation)
	require.EqualValues(t, 2, response.ReapFloor)
	require.Empty(t, response.Topology)
}

// TestMayServe: who must have answered before a part of the ring metadata serves. Answers are NAME, NAME? of one that does not
// know this node, NAME+ of one that knows a later start.
func TestCanStartEtcd(t *testing.T) {
	for _, c := range []struct {
		what, members, join, told string
		noSeat, want              bool
	}{
		{what: "nobody yet", members: "n1 n2 n3"},
		{what: "one of two", members: "n1 n2 n3", told: "n2"},
		{what: "both", members: "n1 n2 n3", told: "n2 n3", want: true},
		{what: "one of them knows nothing", members: "n1 n2 n3", told: "n2 n3?"},
		{what: "a majority of four", members: "n1 n2 n3 n4 n5", told: "n2 n3 n5", want: true},
		{what: "half of them", members: "n1 n2 n3 n4 n5", told: "n2 n3"},
		{what: "one twice", members: "n1 n2 n3", told: "n2 n2"},
		{what: "a stranger", members: "n1 n2 n3", told: "n2 n9"},
		{what: "it is old", members: "n1 n2 n3", told: "n2+", want: true},
		{what: "it has no seat", members: "n1 n2 n3", noSeat: true, want: true},
		{what: "it is alone", members: "n1", want: true},
		{what: "it was alone, and others are named", members: "n1", join: "n2:1"},
		{what: "one of them has answered", members: "n1", join: "n2:1", told: "n2?", want: true},
	} {
		t.Run(c.what, func(t *testing.T) {
			n := &Node{cfg: Config{Name: "n1", Dir: t.TempDir(), Join: strings.Fields(c.join)}, stored: recovery.StoredState{Identity: &recovery.Identity{ClusterID: "c", ID: 1, Name: "n1"}, Incarnation: 6}}
			if !c.noSeat {
				require.NoError(t, os.MkdirAll(n.metaDir(), 0o700))
				require.NoError(t, os.WriteFile(filepath.Join(n.metaDir(), "seat"), nil, 0o600))
			}
			top := &core.Topology{}
			for _, name := range strings.Fields(c.members) {
				top.Members = append(top.Members, core.Member{Name: name})
			}
			var replies []*helloReply
			for _, word := range strings.Fields(c.told) {
				h := &helloReply{HelloResponse: &api.HelloResponse{Self: &api.Member{Name: strings.TrimRight(word, "?+")}, KnownId: 1, KnownIncarnation: 6}}
				if strings.HasSuffix(word, "?") {
					h.KnownId, h.KnownIncarnation = 0, 0
				}
				if strings.HasSuffix(word, "+") {
					h.KnownIncarnation = 7
				}
				replies = append(replies, h)
			}
			require.Equal(t, c.want, n.canStartEtcd(top, replies))
		})
	}
}

// longTimeout is a patience for as long as a busy machine may need.
const longTimeout = 30 * time.Second

// TestOldCopyAmongAll: all nodes start at once, one of them an old copy. Its part of the ring metadata is put aside before it
// serves, and it is let in anew.
func TestStaleCopyStartsWithOthers(t *testing.T) {
	t.Parallel()
	c := clusterWithStaleCopy(t, longTimeout)
	c.startAll()
	c.requireMovedAside()
}

// TestOldCopyFirst: the old copy starts before all others, and its part of the ring metadata is put aside when they come.
func TestStaleCopyStartsFirst(t *testing.T) {
	t.Parallel()
	c := clusterWithStaleCopy(t, time.Nanosecond)
	var place struct{ ClientURL string }
	b, err := os.ReadFile(filepath.Join(c.dir, "n3", "meta", "seat"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(b, &place))
	var n3 *Node
	ended := make(chan error)
	go func() {
		var err error
		n3, err = c.tryStart(c.config("n3"))
		ended <- err
	}()
	c.eventually("its member has started", func() bool {
		conn, err := net.Dial("tcp", strings.TrimPrefix(place.ClientURL, "http://"))
		if err == nil {
			err = conn.Close()
		}
		return err == nil
	})
	c.start("n1")
	c.start("n2")
	require.NoError(t, <-ended)
	c.nodes["n3"] = n3
	c.requireMovedAside()
}

// clusterWithStaleCopy is a cluster of three, stopped, of which n3 is an old copy.
func clusterWithStaleCopy(t *testing.T, timeout time.Duration) *testCluster {
	c := &testCluster{staleCheckTimeout: timeout}
	c.init(t, 3)
	c.eventually("three members", c.hasThreeEtcdMembers)
	c.stop("n3")
	dir, saved := filepath.Join(c.dir, "n3"), c.disks.stores[2]
	require.NoError(t, os.CopyFS(dir+".copy", os.DirFS(dir)))
	c.disks.stores[2] = copyOf(t, saved)
	c.start("n3")
	for _, name := range []string{"n1", "n2", "n3"} {
		c.stop(name)
	}
	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, os.Rename(dir+".copy", dir))
	c.disks.stores[2] = saved
	return c
}

func (c *testCluster) hasThreeEtcdMembers() bool {
	return len(c.nodes["n2"].view().topology.MetadataEndpoints) == 3
}

// requireAside: what n3 held of the ring metadata is put aside, and it was let in anew.
func (c *testCluster) requireMovedAside() {
	c.t.Helper()
	dir := filepath.Join(c.dir, "n3")
	require.True(c.t, c.nodes["n3"].decision.MoveAside)
	require.DirExists(c.t, filepath.Join(dir, "meta.aside-1"))
	c.eventually("it holds a seat again", func() bool { return meta.HasMember(filepath.Join(dir, "meta")) && c.hasThreeEtcdMembers() })
}

// TestMetadataGone: a founder's part of the ring metadata is removed. It is let in anew by the others, and where there are none
// it says so.
func TestEtcdDataMissing(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	n := c.nodes["n1"]
	id := n.ClusterID()
	data := filepath.Join(n.metaDir(), "etcd")
	c.stop("n1")
	require.NoError(t, os.Rename(data, data+".gone"))
	_, err := c.tryStart(c.config("n1"))
	require.ErrorContains(t, err, "it has served, but its data is gone")
	require.NoError(t, os.Rename(data+".gone", data))

	for _, name := range []string{"n1", "n2", "n3"} {
		c.start(name)
	}
	c.eventually("three members", func() bool { return len(c.nodes["n2"].view().topology.MetadataEndpoints) == 3 })
	c.stop("n1")
	require.NoError(t, os.RemoveAll(data))
	n = c.start("n1")
	require.Equal(t, id, n.ClusterID())
	c.eventually("it is let in anew", func() bool {
		_, err := os.Stat(data)
		return err == nil && len(n.view().topology.MetadataEndpoints) == 3
	})
}

// TestStartIsSpread: a node that comes back without its directory hears of its last start from any other, also where it could tell one alone.
func TestIncarnationIsGossiped(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	n2, n3 := c.nodes["n2"], *c.nodes["n3"].self.Load()
	n3.Incarnation += 7
	require.NoError(t, c.nodes["n1"].updateTopology(t.Context(), func(now *core.Topology) *core.Topology {
		next, _ := topology.RecordStart(now, core.Member{ID: n3.ID, Addr: "127.0.0.1:1", Incarnation: n3.Incarnation})
		return next
	}))
	c.eventually("the metadata has its place again", func() bool {
		m, ok := c.nodes["n1"].view().byName("n3")
		return ok && m.Addr == n3.Addr
	})
	old := n2.actorEpochs.Incarnation()
	require.NoError(t, (*c.nodes["n1"].store.Load()).DeleteRange([]byte{byte(core.SpaceMeta), 'r', 'u', 'n', '/'}, []byte{byte(core.SpaceMeta), 'r', 'u', 'n', '0'}, core.SyncNow))
	c.eventually("n1 knows the start of n2 again", func() bool {
		incarnation, err := recovery.PeerIncarnation(*c.nodes["n1"].store.Load(), n2.self.Load().ID)
		return err == nil && incarnation == old
	})
}

// TestMetadataDownOthersAhead: a node comes back when the metadata does not answer, and another node has a newer topology
// than its file.
func TestNewerTopologyFromPeer(t *testing.T) {
	old := topology.Bootstrap("c", make([]byte, 32), 3, nil, core.Member{Name: "n1", Weight: 1})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	newer := topology.AddNode(old, core.Member{Name: "n2", Addr: l.Addr().String(), Weight: 1})
	other := &Node{}
	other.self.Store(&core.Member{ID: 2, Name: "n2"})
	store, err := new(disks).open(t.TempDir())
	require.NoError(t, err)
	other.store.Store(&store)
	require.NoError(t, other.setView(newer, 0))
	s := grpc.NewServer()
	api.RegisterMembershipServer(s, membershipServer{Node: other})
	go func() { _ = s.Serve(l) }()
	defer s.Stop()

	dir := t.TempDir()
	saved := meta.NewMemory()
	cache, err := meta.OpenCache(saved, filepath.Join(dir, "topology"))
	require.NoError(t, err)
	_, err = saved.Update(t.Context(), old, 0)
	require.NoError(t, err)
	_, _, err = cache.Load(t.Context())
	require.NoError(t, err)

	opts, err := Config{Name: "n1", Dir: dir, Listen: "127.0.0.1:0", Etcd: []string{"127.0.0.1:1"}, Join: []string{l.Addr().String()}}.resolve()
	require.NoError(t, err)
	n := &Node{cfg: opts}
	n.self.Store(&core.Member{Name: "n1", Addr: "127.0.0.1:2"})
	defer func() { require.NoError(t, n.close()) }()
	require.NoError(t, n.findCluster(t.Context()))
	require.Equal(t, newer.Epoch, n.view().topology.Epoch)
}

// TestStartWhileOwnersChange: a node that comes back at another address during a change is found there by all.
func TestRestartDuringRebalance(t *testing.T) {
	top := topology.Bootstrap("c", nil, 3, nil, core.Member{Name: "n1", Addr: "old:1", Weight: 1, Incarnation: 1})
	top = topology.AddNode(top, core.Member{Name: "n2", Addr: "n2:1", Weight: 1})
	top.Change = &core.Change{ID: "c1", Stage: core.StageWriteBoth, StageEpoch: 2, Next: top.Members}
	next, changed := topology.RecordStart(top, core.Member{ID: 1, Name: "n1", Addr: "new:1", Incarnation: 2})
	require.True(t, changed)
	require.Equal(t, top.Epoch+1, next.Epoch)
	v, err := newView(next, 1)
	require.NoError(t, err)
	require.Equal(t, "new:1", v.members[1].Addr)
	require.EqualValues(t, 2, v.members[1].Incarnation)
	require.Equal(t, "old:1", top.Change.Next[0].Addr)
	again, changed := topology.RecordStart(next, core.Member{ID: 1, Name: "n1", Addr: "new:1", Incarnation: 2})
	require.False(t, changed)
	require.Equal(t, next.Epoch, again.Epoch)
}
