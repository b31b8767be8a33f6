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
	"github.com/cambiumdb/cambium/internal/testenv"
)

// etcdMemberFile is the stored name of the file that marks a directory as an etcd member.
const etcdMemberFile = "seat"

// startingPeer is a peer that does not know its cluster until the second Hello.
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

// TestReplyFromStartingPeerIsNotTrusted simulates all nodes starting at once without the metadata
// store. A reply from a peer that does not know the cluster yet must not settle the last
// incarnation, or an old copy would go undetected.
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

// TestStaleCopyWaitsForPeers checks that a node with an etcd member learns its last incarnation
// from its peers before it starts the member. It also checks that a peer answers from its cached
// topology before it has found the cluster.
func TestStaleCopyWaitsForPeers(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := grpc.NewServer()
	api.RegisterMembershipServer(s, &startingPeer{})
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	dir := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "meta"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "meta", etcdMemberFile), nil, 0o600))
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
			n := &Node{cfg: Config{Name: "n1", Dir: t.TempDir(), Join: strings.Fields(c.join)}, stored: recovery.StoredState{Identity: &recovery.Identity{ClusterID: "c", ID: 1, Name: "n1"}, Incarnation: 6}}
			if !c.noMember {
				require.NoError(t, os.MkdirAll(n.metaDir(), 0o700))
				require.NoError(t, os.WriteFile(filepath.Join(n.metaDir(), etcdMemberFile), nil, 0o600))
			}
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
			require.Equal(t, c.want, n.canStartEtcd(top, replies))
		})
	}
}

// longTimeout is long enough for a busy machine.
const longTimeout = 30 * time.Second

// TestStaleCopyStartsWithOthers starts all nodes at once, one of them from an old copy. That node
// must move its etcd directory aside before using it, and rejoin etcd as a new member.
func TestStaleCopyStartsWithOthers(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := clusterWithStaleCopy(t, longTimeout)
	c.startAll()
	c.requireMovedAside()
}

// TestStaleCopyStartsFirst starts the old copy before the other nodes. It must move its etcd
// directory aside once they appear.
func TestStaleCopyStartsFirst(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := clusterWithStaleCopy(t, time.Nanosecond)
	var member struct{ ClientURL string }
	b, err := os.ReadFile(filepath.Join(c.dir, "n3", "meta", etcdMemberFile))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(b, &member))
	var n3 *Node
	ended := make(chan error)
	go func() {
		var err error
		n3, err = c.tryStart(c.config("n3"))
		ended <- err
	}()
	c.eventually("n3's etcd member is listening", func() bool {
		conn, err := net.Dial("tcp", strings.TrimPrefix(member.ClientURL, "http://"))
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

// clusterWithStaleCopy returns a stopped three-node cluster in which n3's directory is an old copy.
func clusterWithStaleCopy(t *testing.T, timeout time.Duration) *testCluster {
	c := &testCluster{staleCheckTimeout: timeout}
	c.init(t, 3)
	c.eventually("etcd has three members", c.hasThreeEtcdMembers)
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

// requireMovedAside checks that n3 moved its store and its etcd directory aside, and rejoined etcd.
func (c *testCluster) requireMovedAside() {
	c.t.Helper()
	dir := filepath.Join(c.dir, "n3")
	require.True(c.t, c.nodes["n3"].decision.MoveAside)
	require.DirExists(c.t, filepath.Join(dir, "meta.aside-1"))
	c.eventually("n3 is an etcd member again", func() bool { return meta.HasMember(filepath.Join(dir, "meta")) && c.hasThreeEtcdMembers() })
}

// TestEtcdDataMissing deletes the first node's etcd data. As the only node it must fail with a
// clear error. With other members alive it must rejoin etcd.
func TestEtcdDataMissing(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 1)
	n := c.nodes["n1"]
	id := n.ClusterID()
	data := filepath.Join(n.metaDir(), "etcd")
	c.stop("n1")
	require.NoError(t, os.Rename(data, data+".gone"))
	_, err := c.tryStart(c.config("n1"))
	require.ErrorContains(t, err, "has run before, but its data directory is missing")
	require.NoError(t, os.Rename(data+".gone", data))

	for _, name := range []string{"n1", "n2", "n3"} {
		c.start(name)
	}
	c.eventually("etcd has three members", func() bool { return len(c.nodes["n2"].view().topology.MetadataEndpoints) == 3 })
	c.stop("n1")
	require.NoError(t, os.RemoveAll(data))
	n = c.start("n1")
	require.Equal(t, id, n.ClusterID())
	c.eventually("n1 rejoins etcd", func() bool {
		_, err := os.Stat(data)
		return err == nil && len(n.view().topology.MetadataEndpoints) == 3
	})
}

// TestIncarnationIsGossiped checks that a node corrects its entry in the metadata store, and that
// every peer learns its incarnation through gossip. Any peer can then report it if the node returns
// without its directory.
func TestIncarnationIsGossiped(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	n2, n3 := c.nodes["n2"], *c.nodes["n3"].self.Load()
	n3.Incarnation += 7
	require.NoError(t, c.nodes["n1"].updateTopology(t.Context(), func(now *core.Topology) *core.Topology {
		next, _ := topology.RecordStart(now, core.Member{ID: n3.ID, Addr: "127.0.0.1:1", Incarnation: n3.Incarnation})
		return next
	}))
	c.eventually("the metadata has n3's correct address again", func() bool {
		m, ok := c.nodes["n1"].view().byName("n3")
		return ok && m.Addr == n3.Addr
	})
	old := n2.actorEpochs.Incarnation()
	require.NoError(t, (*c.nodes["n1"].store.Load()).DeleteRange([]byte{byte(core.SpaceMeta), 'r', 'u', 'n', '/'}, []byte{byte(core.SpaceMeta), 'r', 'u', 'n', '0'}, core.SyncNow))
	c.eventually("n1 has recorded n2's incarnation again", func() bool {
		incarnation, err := recovery.PeerIncarnation(*c.nodes["n1"].store.Load(), n2.self.Load().ID)
		return err == nil && incarnation == old
	})
}

// TestNewerTopologyFromPeer restarts a node while the metadata store is down. The node must prefer
// a peer's newer topology to its cached one.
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

// TestRestartDuringRebalance checks that a node that restarts at a new address during a rebalance
// appears at that address in the view.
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
