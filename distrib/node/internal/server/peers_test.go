package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

const manyNodes = 100

// largeCluster is the network and the gossip of n1 in a cluster of manyNodes. The nodes that are
// down have never gossiped.
type largeCluster struct {
	slowNetwork
	Gossip
	down  []uint64
	epoch uint64

	mu               sync.Mutex // guards the fields below
	called, reported []uint64
}

func newLargeCluster(t *testing.T, down ...uint64) (*largeCluster, *Server) {
	var members []core.Member
	for i := 1; i <= manyNodes; i++ {
		members = append(members, core.Member{Name: fmt.Sprint("n", i), Addr: fmt.Sprintf("n%d:1", i), Weight: 1})
	}
	top := topology.Bootstrap("c", nil, 3, nil, members...)
	top.Epoch = twoNodes().Epoch + 1
	c := &largeCluster{down: down, epoch: top.Epoch}
	s := connectedServer(t, n1, c)
	require.NoError(t, errors.Join(s.setView(top, 1), s.Rebalancer.Adopt(top)))
	return c, s
}

func (c *largeCluster) call(addr string) (id uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err = fmt.Sscanf(addr, "n%d:1", &id)
	c.called = append(c.called, id)
	if slices.Contains(c.down, id) {
		err = core.ErrUnreachable
	}
	return id, err
}

func (c *largeCluster) Hello(_ context.Context, addr string, _ *api.HelloRequest) (*api.HelloResponse, string, error) {
	id, err := c.call(addr)
	return &api.HelloResponse{Self: &api.Member{Name: fmt.Sprint("n", id)}}, "", err
}

func (c *largeCluster) Liveness(id uint64) core.Liveness {
	if slices.Contains(c.down, id) {
		return core.Down
	}
	return core.Up
}

func (c *largeCluster) Members() (list []core.Peer) {
	for id := uint64(2); id <= manyNodes; id++ {
		if !slices.Contains(c.down, id) {
			list = append(list, core.Peer{Node: id, Addr: "gossip", State: core.NodeState{Epoch: c.epoch}})
		}
	}
	return list
}

func (c *largeCluster) Observe(id uint64, _ error) { c.reported = append(c.reported, id) }
func (c *largeCluster) Join([]string) error        { return nil }

func TestContactsAreBoundedAndRotate(t *testing.T) {
	down := []uint64{30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41}
	c, s := newLargeCluster(t, down...)
	for range 2 {
		c.called, c.reported = nil, nil
		s.peerSync.contactPeers(t.Context(), s.View(), 0, false)
		require.LessOrEqual(t, len(c.called), maxContacts)
	}
	require.Equal(t, down, c.reported, "a silent node is reported even when it is not called")
}

func TestNodeAtOwnAddressIsReported(t *testing.T) {
	c, s := newLargeCluster(t, 30)
	self := s.Self()
	self.Addr = "n30:1"
	s.self.Store(&self)
	s.peerSync.contactPeers(t.Context(), s.View(), 0, false)
	require.Equal(t, []uint64{30}, c.reported)
}

func TestStartContactsMoveOn(t *testing.T) {
	_, s := newLargeCluster(t)
	require.Len(t, s.Peers.startAddrs(s.View(), 0), startContacts)
	require.Equal(t, "n2:1", s.Peers.startAddrs(s.View(), 0)[0])
	require.Equal(t, "n18:1", s.Peers.startAddrs(s.View(), 1)[0])
	s.Peers.metadata = downMetadata{member: true}
	require.Len(t, s.Peers.startAddrs(s.View(), 0), manyNodes-1)
}

// Without the metadata store, any node may be the only one that knows the last incarnation.
func TestStartWithoutMetadataAsksAllNodes(t *testing.T) {
	_, s := newLargeCluster(t)
	s.Peers.network = oneInformedPeer{addr: "n70:1"}
	replies, err := s.queryLastIncarnation(t.Context(), false)
	require.NoError(t, err)
	require.EqualValues(t, 7, withReplies(recovery.ClusterInfo{}, replies).Incarnation)
}

// oneInformedPeer is a network in which only the node at addr knows of the latest incarnation of
// n1.
type oneInformedPeer struct {
	Network
	addr string
}

func (w oneInformedPeer) Hello(_ context.Context, addr string, _ *api.HelloRequest) (*api.HelloResponse, string, error) {
	if addr == w.addr {
		return &api.HelloResponse{KnownId: 1, KnownIncarnation: 7}, "", nil
	}
	return &api.HelloResponse{KnownId: 1, KnownIncarnation: 6}, "", nil
}

// oneIndexingPeer is a network in which only n70 is still building its index of versions.
type oneIndexingPeer struct{ Network }

func (oneIndexingPeer) Stage(_ context.Context, addr string, _ *api.StageRequest) (*api.StageResponse, error) {
	if addr == "n70:1" {
		return &api.StageResponse{Copies: []*api.Copy{{Kind: "versions"}}}, nil
	}
	return &api.StageResponse{}, nil
}

func TestCopiesIncludeLastIndexingNode(t *testing.T) {
	_, s := newLargeCluster(t)
	s.Peers.network = oneIndexingPeer{}
	copies := s.Copies(t.Context(), true)
	require.Len(t, copies, 1)
	require.Equal(t, "n70", copies[0].Node)
}

func TestViewNamesRemovedNode(t *testing.T) {
	v := newView(twoNodes(), 0).successor(&core.Topology{Members: []core.Member{n1}}, 0)
	v = v.successor(&core.Topology{Members: []core.Member{n1, {ID: 3, Name: "n2"}}}, 0)
	require.Equal(t, []string{"n2 (removed)", "n2", "node 4"}, []string{v.NameOf(2), v.NameOf(3), v.NameOf(4)})
}
