package gossip_test

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/gossip"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestMain(m *testing.M) { testenv.ClusterMain(m) }

// cuts implements gossip.Faults for one node.
type cuts struct {
	mu       sync.Mutex // guards the fields below
	to, from map[string]bool
}

func (c *cuts) DropsTo(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.to[name]
}

func (c *cuts) DropsFrom(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.from[name]
}

func (c *cuts) set(to, from string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.to, c.from = map[string]bool{to: true}, map[string]bool{from: true}
}

type member struct {
	*gossip.Gossip
	cuts     *cuts
	notified *livenessLog
}

// livenessLog records the latest liveness that OnChange reported for each peer.
type livenessLog struct {
	mu   sync.Mutex // guards last
	last map[uint64]core.Liveness
}

func (o *livenessLog) changed(node uint64, l core.Liveness) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.last[node] = l
}

func (o *livenessLog) status(node uint64) core.Liveness {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.last[node]
}

func start(t *testing.T, id uint64, cluster string, seeds ...string) member {
	t.Helper()
	m := member{cuts: &cuts{}, notified: &livenessLog{last: map[uint64]core.Liveness{}}}
	var err error
	m.Gossip, err = gossip.Start(gossip.Options{
		ClusterID: cluster + t.Name(), // a parallel test may get the port of a closed member
		Node:      id, Name: fmt.Sprintf("n%d", id), Bind: "127.0.0.1:0", Seeds: seeds, Faults: m.cuts,
		Key: []byte("0123456789abcdef"), Logger: slog.New(slog.DiscardHandler), OnChange: m.notified.changed,
	})
	require.NoError(t, err)
	return m
}

// startThree starts nodes 1, 2 and 3 and waits until each knows the other two. Waiting for Up is
// not enough, because an unknown node also counts as Up.
func startThree(t *testing.T) (nodes [4]member) {
	nodes[1] = start(t, 1, "c")
	for id := uint64(2); id <= 3; id++ {
		nodes[id] = start(t, id, "c", nodes[1].Addr())
	}
	for a := 1; a <= 3; a++ {
		t.Cleanup(func() { nodes[a].Close() })
		require.Eventually(t, func() bool { return len(nodes[a].Members()) == 2 }, time.Minute, 10*time.Millisecond, "node %d should know two others", a)
		for b := uint64(1); b <= 3; b++ {
			awaitLiveness(t, nodes[a], b, core.Up)
		}
	}
	return nodes
}

// awaitLiveness waits until m reports the wanted liveness for a peer.
func awaitLiveness(t *testing.T, m member, of uint64, want core.Liveness) {
	t.Helper()
	require.Eventually(t, func() bool { return m.Liveness(of) == want }, time.Minute, 10*time.Millisecond, "node %d should have liveness %d", of, want)
}

func stateOf(m member, id uint64) core.NodeState {
	for _, o := range m.Members() {
		if o.Node == id {
			return o.State
		}
	}
	return core.NodeState{}
}

func TestStateSpreads(t *testing.T) {
	nodes := startThree(t)
	want := core.NodeState{Epoch: 1 << 40, Incarnation: 3, DataBytes: 1 << 50, HintBytes: 7}
	nodes[3].SetState(want)
	for _, m := range nodes[1:3] {
		require.Eventually(t, func() bool { return stateOf(m, 3) == want }, time.Minute, 10*time.Millisecond)
	}
	require.Len(t, nodes[1].Members(), 2)
}

func TestNodeRestart(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	nodes := startThree(t)
	require.NoError(t, nodes[3].Close())
	awaitLiveness(t, nodes[1], 3, core.Down)
	awaitLiveness(t, nodes[2], 3, core.Down)
	back := start(t, 3, "c", nodes[1].Addr()) // on a different port
	defer back.Close()
	awaitLiveness(t, nodes[1], 3, core.Up)
	awaitLiveness(t, nodes[2], 3, core.Up)
	require.NoError(t, back.Leave(10*time.Second))
	awaitLiveness(t, nodes[2], 3, core.Down)
	for _, m := range nodes[2].Members() {
		require.Equal(t, m.Node == 3, m.Reason != "", "%+v", m)
	}
}

// TestPartition isolates node 3 by dropping its traffic at the other two nodes, then heals the
// partition.
func TestPartition(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	nodes := startThree(t)
	nodes[1].cuts.set("n3", "n3")
	nodes[2].cuts.set("n3", "n3")
	nodes[3].cuts.set("", "")
	awaitLiveness(t, nodes[1], 3, core.Down)
	awaitLiveness(t, nodes[2], 3, core.Down)
	awaitLiveness(t, nodes[3], 1, core.Down)
	require.Equal(t, core.Up, nodes[1].Liveness(2))
	for _, m := range nodes[1:] {
		m.cuts.set("", "")
	}
	for a := 1; a <= 3; a++ {
		for b := uint64(1); b <= 3; b++ {
			awaitLiveness(t, nodes[a], b, core.Up)
		}
	}
}

func TestOtherClusterIsIgnored(t *testing.T) {
	nodes := startThree(t)
	stranger := start(t, 4, "other", nodes[1].Addr())
	defer stranger.Close()
	require.Error(t, stranger.Join([]string{nodes[1].Addr()}))
	require.Empty(t, stranger.Members())
	require.Len(t, nodes[1].Members(), 2)
}

// TestRequestOutcomes checks that failed requests mark a node Down before probes do, and that a
// successful request marks it Up.
func TestRequestOutcomes(t *testing.T) {
	t.Parallel()
	nodes := startThree(t)
	refused := fmt.Errorf("dial: %w", core.ErrRefused)
	nodes[1].Observe(2, refused)
	require.Equal(t, core.Up, nodes[1].Liveness(2), "one refusal is not enough")
	nodes[1].Observe(2, refused)
	require.Equal(t, core.Down, nodes[1].Liveness(2), "two refused connections mark the node down")
	nodes[1].Observe(2, nil)
	require.Equal(t, core.Up, nodes[1].Liveness(2))
	lost := errors.New("no answer")
	for range 2 {
		nodes[1].Observe(2, lost)
	}
	require.Equal(t, core.Suspect, nodes[1].Liveness(2))
	for range 3 {
		nodes[1].Observe(2, lost)
	}
	require.Equal(t, core.Down, nodes[1].Liveness(2))
	require.Equal(t, core.Down, nodes[1].notified.status(2))
	awaitLiveness(t, nodes[1], 2, core.Up) // the failures expire, and the probes decide again
	require.Equal(t, core.Up, nodes[1].notified.status(2))
	for range 9 {
		nodes[1].Observe(2, &core.OverloadedError{Detail: "too much"})
	}
	require.Equal(t, core.Up, nodes[1].Liveness(2), "an overloaded node has responded")
}

func TestBadOptions(t *testing.T) {
	for bind, want := range map[string]string{
		"localhost:1":   "not an IP address",
		"127.0.0.1":     "missing port",
		"127.0.0.1:x":   "invalid syntax",
		"203.0.113.1:1": "cannot assign",
	} {
		_, err := gossip.Start(gossip.Options{ClusterID: "c", Node: 1, Name: "n1", Bind: bind})
		require.ErrorContains(t, err, want)
	}
	// A failed Start must not leave a listener behind. TestMain detects that as a leak.
	_, err := gossip.Start(gossip.Options{ClusterID: "c", Node: 1, Name: "n1", Bind: "127.0.0.1:0", Key: []byte("short"), Faults: &cuts{}})
	require.ErrorContains(t, err, "key size")
}
