package server

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// switchboard routes Hello calls to servers by address. The address of a node is its name.
type switchboard struct {
	Network
	servers sync.Map
}

func (b *switchboard) Hello(ctx context.Context, addr string, r *api.HelloRequest) (*api.HelloResponse, string, error) {
	if s, ok := b.servers.Load(addr); ok {
		response, err := s.(*Server).Hello(ctx, r)
		return response, "", err
	}
	return nil, "", core.ErrRefused
}

// ownStore is an embedded metadata store that is empty, and that no other node can reach.
type ownStore struct {
	downMetadata
	known *core.Topology
	saved atomic.Pointer[core.Topology] // read by the Hello calls of other servers
}

func (m *ownStore) Open(_ context.Context, _ string, known *core.Topology, _ bool) error {
	m.known = known
	return nil
}
func (m *ownStore) Save(t *core.Topology) error {
	m.saved.Store(t)
	return nil
}
func (m *ownStore) Cached() *core.Topology { return m.saved.Load() }
func (m *ownStore) Endpoints() []string    { return []string{"etcd"} }
func (m *ownStore) Stale() error           { return nil }
func (m *ownStore) Load(context.Context) (*core.Topology, int64, error) {
	if m.known != nil {
		return nil, 0, core.ErrMetaDown
	}
	return nil, 0, nil
}
func (m *ownStore) Update(context.Context, *core.Topology, int64) (int64, error) { return 1, nil }

// add returns a server with an empty directory. spec has the form NAME:EXPECT:JOIN, with one letter
// for each name.
func (b *switchboard) add(spec string) *Server {
	fields := strings.Split(spec, ":")
	expect, _ := strconv.Atoi(fields[1])
	s := New(Options{
		Self: core.Member{Name: fields[0], Addr: fields[0]}, Dir: "dir", Store: memStore{storetest.NewMem()},
		Join: strings.Split(fields[2], ""), BootstrapExpect: expect, BootstrapWait: 3 * time.Second, Network: b, Metadata: &ownStore{},
	})
	b.servers.Store(fields[0], s)
	return s
}

// member adds a running member of a cluster.
func (b *switchboard) member(t *testing.T, name, cluster string, names ...string) *Server {
	var members []core.Member
	for _, name := range names {
		members = append(members, core.Member{Name: name, Addr: name})
	}
	s := b.add(name + ":0:")
	require.NoError(t, s.setView(topology.Bootstrap(cluster, nil, 3, []string{"etcd"}, members...), 1))
	return s
}

// findClusters starts the nodes at random times. It returns the initial members of each cluster
// that they create, and the errors of the nodes that found none. Each node crashes once early on if
// crash is set.
func findClusters(t *testing.T, specs []string, random *rand.Rand, crash bool) (clusters map[string]string, failures string) {
	clusters = map[string]string{}
	synctest.Test(t, func(t *testing.T) {
		var b switchboard
		var mu sync.Mutex // guards the results
		var all sync.WaitGroup
		for _, spec := range specs {
			delay, life := time.Duration(random.IntN(5000))*time.Millisecond, time.Duration(random.IntN(5000))*time.Millisecond
			all.Go(func() {
				time.Sleep(delay)
				run := func(limit time.Duration) (*Server, error) {
					ctx, cancel := context.WithTimeout(t.Context(), limit)
					defer cancel()
					s := b.add(spec)
					return s, s.findCluster(ctx)
				}
				s, err := run(map[bool]time.Duration{true: life, false: 20 * time.Second}[crash])
				if err != nil && crash {
					s, err = run(20 * time.Second)
				}
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					failures += err.Error() + "\n"
					return
				}
				names := ""
				for _, m := range s.View().Topology.Members {
					names += m.Name
				}
				clusters[s.View().Topology.ClusterID] = names
			})
		}
		all.Wait()
	})
	return clusters, failures
}

func TestBootstrap(t *testing.T) {
	for _, c := range []struct{ desc, nodes, members, failure string }{
		{desc: "single node", nodes: "a:1:", members: "a"},
		{desc: "same list", nodes: "a:3:abc b:3:abc c:3:abc", members: "abc"},
		{desc: "lists of the other nodes", nodes: "a:3:bc b:3:ac c:3:ab", members: "abc"},
		{desc: "one seed", nodes: "a:3:b b:3:b c:3:b", members: "bac"},
		{desc: "more nodes than seeds", nodes: "a:5:bcd b:5:bcd c:5:bcd d:5:bcd e:5:bcd", members: "bacde"},
		{desc: "an unlisted node has the lowest name", nodes: "a:3:bcd b:3:bcd c:3:bcd d:3:bcd", members: "bcd"},
		{desc: "twice as many nodes as expected", nodes: "a:2:abcd b:2:abcd c:2:abcd d:2:abcd", members: "abcd"},
		{desc: "every node would do alone", nodes: "a:1:abc b:1:abc c:1:abc", members: "abc"},
		{desc: "only one node may create", nodes: "a:0:abc b:3:abc c:0:abc", members: "bac"},
		{desc: "joining a single node", nodes: "a:0:b b:1: c:0:b", members: "b"},
		{desc: "neither setting", nodes: "a:0:", failure: "dir is empty, and neither --join nor --bootstrap-expect is set"},
		{desc: "no node may create", nodes: "a:0:ab b:0:ab", failure: "start the nodes with bootstrap-expect"},
		{desc: "too few nodes", nodes: "a:3:ab b:3:ab", failure: "2 of the 3 nodes"},
		{desc: "a listed node is silent", nodes: "a:2:abc b:2:abc", failure: "c: " + core.ErrRefused.Error()},
		{desc: "different expectations", nodes: "a:2:ab b:3:ab", failure: "give all nodes the same value"},
	} {
		t.Run(c.desc, func(t *testing.T) {
			for seed := range testenv.Seeds(t, uint64(6)) {
				clusters, failures := findClusters(t, strings.Fields(c.nodes), rand.New(rand.NewPCG(seed, 0)), seed%2 == 1)
				require.Contains(t, failures, c.failure)
				if c.failure != "" {
					require.Empty(t, clusters)
					continue
				}
				require.Empty(t, failures)
				require.Len(t, clusters, 1)
				for _, members := range clusters {
					require.Equal(t, c.members, members)
				}
			}
		})
	}
}

// TestFounderCrashesBeforePeersHear restarts a founder that has recorded its identity, while no
// other node has the topology.
func TestFounderCrashesBeforePeersHear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var b switchboard
		founder := b.add("a:2:ab")
		cluster := newClusterID()
		require.NoError(t, founder.bootstrap(ctx, cluster, []core.Member{founder.Self(), {Name: "b", Addr: "b"}}))

		restarted, peer := b.add("a:2:ab"), b.add("b:2:ab")
		restarted.opts.Metadata = founder.opts.Metadata
		restarted.stored.Identity = &recovery.Identity{ClusterID: cluster, ID: 1, Name: "a"}
		require.NoError(t, restarted.findCluster(ctx))
		require.NoError(t, peer.findCluster(ctx))
		require.Equal(t, cluster, peer.Topology().ClusterID)
	})
}

// TestOneFounder gives the nodes random join lists that have one node in common. They may fail to
// create a cluster, but must never create two.
func TestOneFounder(t *testing.T) {
	created := 0
	for seed := range testenv.Seeds(t, uint64(100)) {
		random := rand.New(rand.NewPCG(seed, 1))
		names := strings.Split("abcd", "")
		common, expect := names[random.IntN(4)], 1+random.IntN(2)
		var specs []string
		for _, name := range names {
			join := slices.DeleteFunc(slices.Clone(names), func(n string) bool { return n != common && random.IntN(2) == 0 })
			specs = append(specs, fmt.Sprintf("%s:%d:%s", name, expect, strings.Join(join, "")))
		}
		clusters, _ := findClusters(t, specs, random, seed%2 == 1)
		require.LessOrEqual(t, len(clusters), 1, "%v", specs)
		created += len(clusters)
	}
	require.Greater(t, created, 20)
}

// TestEmptyNodeFindsItsCluster starts node a with an empty directory and its original settings.
func TestEmptyNodeFindsItsCluster(t *testing.T) {
	for _, c := range []struct {
		desc, spec string
		setup      func(t *testing.T, b *switchboard)
		cluster    string // "new" for any other than "old"
		failure    string
	}{
		{desc: "a listed node has a cluster", spec: "a:3:abc", cluster: "old", setup: func(t *testing.T, b *switchboard) {
			b.member(t, "b", "old", "a", "b", "c")
		}},
		{desc: "a stranger is listed too", spec: "a:3:abc", cluster: "old", setup: func(t *testing.T, b *switchboard) {
			b.member(t, "b", "other", "b")
			b.member(t, "c", "old", "a", "b", "c")
		}},
		{desc: "two clusters know the name", spec: "a:3:abc", failure: "different clusters, [old other]", setup: func(t *testing.T, b *switchboard) {
			b.member(t, "b", "other", "a", "b")
			b.member(t, "c", "old", "a", "b", "c")
		}},
		{desc: "a listed node has not read its directory yet", spec: "a:1:ab", failure: "reading its directory", setup: func(_ *testing.T, b *switchboard) {
			b.add("b:1:ab")
		}},
		{desc: "a member calls", spec: "a:1:", cluster: "old", setup: func(t *testing.T, b *switchboard) {
			s := b.member(t, "b", "old", "a", "b")
			time.AfterFunc(2*time.Second, func() { s.Peers.helloAll(t.Context(), []string{"a"}, "old", false) })
		}},
		{desc: "a member calls and then fails", spec: "a:1:", failure: "know this node as a member", setup: func(t *testing.T, b *switchboard) {
			s := b.member(t, "b", "old", "a", "b")
			b.servers.Delete("b")
			time.AfterFunc(2*time.Second, func() { s.Peers.helloAll(t.Context(), []string{"a"}, "old", false) })
		}},
		{desc: "a member calls for another node", spec: "a:1:", cluster: "new", setup: func(t *testing.T, b *switchboard) {
			s := b.member(t, "b", "old", "z", "b")
			s.View().Topology.Members[0].Addr = "a"
			time.AfterFunc(2*time.Second, func() { s.Peers.helloAll(t.Context(), []string{"a"}, "old", false) })
		}},
	} {
		t.Run(c.desc, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var b switchboard
				c.setup(t, &b)
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				s := b.add(c.spec)
				err := s.findCluster(ctx)
				if c.failure != "" {
					require.ErrorContains(t, err, c.failure)
				} else {
					require.NoError(t, err)
					require.Equal(t, c.cluster == "old", s.View().Topology.ClusterID == "old")
				}
			})
		})
	}
}

// TestAddressesSpreadWithoutMetadata moves three nodes that know only the new address of one of
// them. A node that fails to start under the name of another must not attract its requests.
func TestAddressesSpreadWithoutMetadata(t *testing.T) {
	var b switchboard
	var servers []*Server
	for i, name := range []string{"a", "b", "c"} {
		s := b.member(t, name, "old", "a", "b", "c")
		b.servers.Delete(name)
		s.Peers.join = []string{"new-a"}
		s.self.Store(&core.Member{ID: uint64(i + 1), Name: name, Addr: "new-" + name, Incarnation: 2})
		b.servers.Store("new-"+name, s)
		servers = append(servers, s)
	}
	for range 2 {
		for _, s := range servers {
			s.Peers.helloAll(t.Context(), s.Peers.peerAddrs(s.View().Topology), "old", false)
		}
	}
	for _, s := range servers {
		_, err := s.Hello(t.Context(), &api.HelloRequest{ClusterId: "old", Self: &api.Member{Name: "c", Addr: "impostor"}})
		require.NoError(t, err)
		for id, want := range map[uint64]string{1: "new-a", 2: "new-b", 3: "new-c"} {
			got, _ := s.Peers.AddrOf(id)
			require.Equal(t, want, got, "on node %s", s.Self().Name)
		}
	}
	_, _, err := servers[0].Recoverer.partitionNodes(t.Context(), servers[0].View(), []string{"b"})
	require.ErrorContains(t, err, "node b is running at new-b", "a forced recovery must find a node that has moved")
}

// TestConflict checks that both clusters report a node that has created a second cluster, and that
// neither reports a stranger that merely has a member's address.
func TestConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b switchboard
		survivor := b.member(t, "b", "old", "a", "b")
		call := func() {
			_, err := survivor.Peers.hello(t.Context(), "a", "old", false)
			require.ErrorContains(t, err, "this is cluster new")
		}
		stranger := b.member(t, "x", "new", "x")
		b.servers.Store("a", stranger)
		call()
		require.Empty(t, survivor.Peers.Conflict()+stranger.Peers.Conflict())

		founder := b.member(t, "a", "new", "a")
		call()
		require.Equal(t, "a at a runs in another cluster", survivor.Peers.Conflict())
		require.Equal(t, "b at b expects a in another cluster, old", founder.Peers.Conflict())
		time.Sleep(conflictMemory)
		require.Empty(t, survivor.Peers.Conflict()+founder.Peers.Conflict())
	})
}

func TestCreatesClusterIfEmptied(t *testing.T) {
	creates := func(o Options) bool {
		o.Self = n1
		return New(o).CreatesClusterIfEmptied()
	}
	require.True(t, creates(Options{BootstrapExpect: 1}))
	require.True(t, creates(Options{BootstrapExpect: 1, Join: []string{n1.Addr}}))
	require.False(t, creates(Options{BootstrapExpect: 1, Join: []string{n1.Addr, n2.Addr}}))
	require.False(t, creates(Options{BootstrapExpect: 1, ExternalEtcd: true}))
	require.False(t, creates(Options{}))
}
