package gossip

import (
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestConvergence runs real members on the loopback interface, with the production settings. It
// requires only that they converge eventually, and logs the durations and the idle traffic.
//
// Only make acceptance measures the idle traffic, because that takes a whole interval of
// memberlist's full state sync. The interval is 10 s for 10 members and 30 s for 100.
func TestConvergence(t *testing.T) {
	t.Run("10", func(t *testing.T) {
		testConvergence(t, 10, time.Duration(testenv.Size(0, 0, 10))*time.Second)
	})
	t.Run("100", func(t *testing.T) {
		testenv.Slow(t)
		testConvergence(t, 100, time.Duration(testenv.Size(0, 0, 30))*time.Second)
	})
}

func testConvergence(t *testing.T, size int, idle time.Duration) {
	c := &testCluster{t: t}
	begin := time.Now()
	for range size {
		c.addMember()
	}
	t.Logf("%d members started in %v", size, since(begin))
	awaitAll(t, c.members, "know all others", func(g *Gossip) bool { return len(g.Members()) == size-1 })
	t.Logf("all know all after %v", since(begin))

	if idle > 0 {
		c.logIdleTraffic(idle)
	}
	for epoch := range uint64(5) {
		t.Logf("a state update reaches all after %v", c.spreadUpdate(epoch+1))
	}
	t.Logf("all see a killed member Down after %v", c.killLastMember())
	t.Logf("false Down reports: %d", c.falseDowns.Load())
}

// testCluster is a set of members in one process. The member at index i has the node ID i+1.
type testCluster struct {
	t          *testing.T
	members    []*Gossip
	traffic    traffic
	killed     atomic.Uint64 // ID of the killed member, or 0
	falseDowns atomic.Int64  // times that a member reported a running member as Down
}

// addMember starts a member whose only seed is the first member.
func (c *testCluster) addMember() {
	id := uint64(len(c.members) + 1)
	g, err := Start(Options{
		ClusterID: "convergence", Node: id, Name: fmt.Sprintf("n%d", id), Bind: "127.0.0.1:0",
		Key: []byte("0123456789abcdef"), OnChange: c.livenessChanged, wrapTransport: c.traffic.wrap,
	})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { g.Close() })
	if id > 1 {
		seeds := []string{c.members[0].Addr()}
		awaitAll(c.t, []*Gossip{g}, "join", func(g *Gossip) bool { return g.Join(seeds) == nil })
	}
	c.members = append(c.members, g)
}

func (c *testCluster) livenessChanged(node uint64, l core.Liveness) {
	if l == core.Down && node != c.killed.Load() {
		c.falseDowns.Add(1)
	}
}

// logIdleTraffic logs the traffic during d. It first waits for the announcements of the joins to
// end, and for the random delay of up to 10 s before each member starts its sync timer.
func (c *testCluster) logIdleTraffic(d time.Duration) {
	time.Sleep(10 * time.Second)
	c.traffic.reset()
	begin := time.Now()
	time.Sleep(d)
	memberSeconds := time.Since(begin).Seconds() * float64(len(c.members))
	rate := func(n *atomic.Int64) float64 { return float64(n.Load()) / memberSeconds }
	c.t.Logf("idle for %v, sent per member per second: %.1f UDP packets, %.0f UDP bytes, %.0f TCP bytes",
		d, rate(&c.traffic.packets), rate(&c.traffic.udpBytes), rate(&c.traffic.tcpBytes))
}

// spreadUpdate publishes epoch on the last member, and returns the time until all others have it.
func (c *testCluster) spreadUpdate(epoch uint64) time.Duration {
	last := len(c.members) - 1
	source := c.members[last]
	begin := time.Now()
	source.SetState(core.NodeState{Epoch: epoch})
	awaitAll(c.t, c.members[:last], "receive the update", func(g *Gossip) bool {
		return slices.ContainsFunc(g.Members(), func(p core.Peer) bool {
			return p.Node == source.opts.Node && p.State.Epoch == epoch
		})
	})
	return since(begin)
}

// killLastMember stops a member without an announcement, and returns the time until all others see
// it Down.
func (c *testCluster) killLastMember() time.Duration {
	last := len(c.members) - 1
	id := c.members[last].opts.Node
	c.killed.Store(id)
	begin := time.Now()
	require.NoError(c.t, c.members[last].Close())
	awaitAll(c.t, c.members[:last], "see the killed member Down", func(g *Gossip) bool {
		return g.Liveness(id) == core.Down
	})
	return since(begin)
}

// awaitAll waits until done has returned true for each member. The timeout covers several full
// state syncs, which deliver the broadcasts that a member missed.
func awaitAll(t *testing.T, members []*Gossip, goal string, done func(*Gossip) bool) {
	t.Helper()
	deadline := time.Now().Add(5 * time.Minute)
	for _, g := range members {
		for !done(g) {
			require.True(t, time.Now().Before(deadline), "%s should %s", g.opts.Name, goal)
			time.Sleep(10 * time.Millisecond)
		}
	}
}

func since(begin time.Time) time.Duration { return time.Since(begin).Round(10 * time.Millisecond) }

// traffic counts the payload that all members send, without IP, UDP and TCP headers.
type traffic struct{ packets, udpBytes, tcpBytes atomic.Int64 }

func (tr *traffic) reset() {
	tr.packets.Store(0)
	tr.udpBytes.Store(0)
	tr.tcpBytes.Store(0)
}

func (tr *traffic) wrap(inner memberlist.NodeAwareTransport) memberlist.NodeAwareTransport {
	return countingTransport{inner, tr}
}

type countingTransport struct {
	memberlist.NodeAwareTransport
	*traffic
}

func (c countingTransport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	c.packets.Add(1)
	c.udpBytes.Add(int64(len(b)))
	return c.NodeAwareTransport.WriteToAddress(b, to)
}

func (c countingTransport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := c.NodeAwareTransport.DialAddressTimeout(to, timeout)
	if err != nil {
		return nil, err
	}
	return countingConn{conn, &c.tcpBytes}, nil
}

// countingConn counts both directions of an outgoing connection, because the accepting member does
// not count it.
type countingConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c countingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.bytes.Add(int64(n))
	return n, err
}
