// Package gossip spreads each node's state and detects failed nodes. It uses hashicorp/memberlist,
// which implements SWIM (Das et al., DSN 2002) with Lifeguard (Dadgar et al., DSN-W 2018). A node
// gossips to two random peers per round.
//
//	g, err := gossip.Start(gossip.Options{
//		ClusterID: id, Node: 1, Name: "n1", Bind: "10.0.0.1:7946", Seeds: seeds,
//	})
//	g.SetState(core.NodeState{Epoch: 7, DataBytes: 1 << 30})
//	g.Observe(3, err)            // report the outcome of a request to node 3
//	switch g.Liveness(3) { ... } // this node's view of node 3
//
// # Failure detection
//
// The failure detector combines memberlist's probes with the outcomes of ordinary requests. Probes
// mark a peer Down a second or two after it stops responding. Several consecutive failed requests
// mark it Down immediately. A successful request marks it Up, regardless of the probes. A
// peer that gossips NodeState.Slow is Suspect instead of Up.
//
// Liveness affects only latency, never safety. A coordinator contacts a Down node later or not at
// all, but quorums are always counted over all replicas.
//
// All methods are safe for concurrent use.
package gossip

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Faults injects network partitions for tests. Its methods report whether to drop the traffic to or
// from the named node.
type Faults interface {
	DropsTo(name string) bool
	DropsFrom(name string) bool
}

// Options configures a Gossip. ClusterID, Node, Name and Bind are required.
type Options struct {
	ClusterID   string // messages from other clusters are ignored
	Node        uint64
	Name        string
	Bind        string   // IP:port for UDP and TCP; port 0 picks a free port
	AdvertiseIP string   // the address of this node if Bind is a wildcard
	Seeds       []string // gossip addresses of some other nodes
	Key         []byte   // AES-GCM key of 16, 24 or 32 bytes, shared by all nodes
	Faults      Faults   // may be nil
	Logger      *slog.Logger
	// OnChange is called when a peer's liveness changes. If the change is caused only by old
	// request outcomes expiring, the call happens on the next query for that peer. OnChange must
	// not call methods of the Gossip.
	OnChange func(node uint64, l core.Liveness)

	// wrapTransport, if not nil, lets a test observe the node's traffic.
	wrapTransport func(memberlist.NodeAwareTransport) memberlist.NodeAwareTransport
}

// Gossip is one node's participation in the gossip protocol.
type Gossip struct {
	opts     Options
	list     *memberlist.Memberlist
	addr     string
	detector *failureDetector
	keyring  *memberlist.Keyring

	mu       sync.Mutex // guards the fields below
	state    core.NodeState
	key      []byte // see FollowKey
	keySince time.Time
}

// Start listens on opts.Bind and contacts the seeds. It succeeds even if no seed responds, because
// the seeds may start later. Call Join to retry.
func Start(opts Options) (*Gossip, error) {
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	g := &Gossip{opts: opts, detector: newFailureDetector(opts.Node, opts.OnChange)}
	config, err := g.config()
	if err == nil {
		if g.list, err = memberlist.Create(config); err != nil {
			err = errors.Join(err, config.Transport.Shutdown())
		}
	}
	if err != nil {
		return nil, fmt.Errorf("start gossip on %s: %w", opts.Bind, err)
	}
	g.keyring, g.key = config.Keyring, opts.Key
	g.addr = g.list.LocalNode().Address() // copied now, because memberlist modifies that node later
	if err := g.Join(opts.Seeds); err != nil {
		opts.Logger.Info("gossip: no seed is reachable yet", "seeds", opts.Seeds, "error", err)
	}
	return g, nil
}

// config returns memberlist's LAN configuration with faster probes, so that a stopped node is
// marked Down after about two seconds.
func (g *Gossip) config() (*memberlist.Config, error) {
	host, port, err := splitBind(g.opts.Bind)
	if err != nil {
		return nil, err
	}
	c := memberlist.DefaultLANConfig()
	c.Name, c.Label, c.SecretKey = g.opts.Name, g.opts.ClusterID, g.opts.Key
	c.BindAddr, c.BindPort, c.AdvertisePort = host, port, port
	c.AdvertiseAddr = g.opts.AdvertiseIP
	c.GossipNodes = 2
	c.EnableCompression = false // it would allocate 64 KiB for each packet of about 100 bytes
	c.GossipInterval = 100 * time.Millisecond
	c.ProbeInterval = 500 * time.Millisecond
	c.ProbeTimeout = 250 * time.Millisecond
	c.SuspicionMult = 2
	c.SuspicionMaxTimeoutMult = 3
	c.PushPullInterval = 10 * time.Second
	c.DeadNodeReclaimTime = time.Second // a node may restart at a different address
	c.GossipToTheDeadTime = 10 * time.Minute
	c.TCPTimeout = 2 * time.Second
	c.DisableTcpPings = true // a TCP ping could hide a one-way partition
	c.Delegate, c.Events, c.Alive = delegate{g}, events{g}, aliveFilter{g}
	logger := log.New(logWriter{g.opts.Logger}, "", 0)
	c.LogOutput, c.Logger = nil, logger
	net, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{host}, BindPort: port, Logger: logger})
	if err != nil {
		return nil, err
	}
	if port == 0 {
		c.BindPort, c.AdvertisePort = net.GetAutoBindPort(), net.GetAutoBindPort()
	}
	var transport memberlist.NodeAwareTransport = limitStreams(net)
	if g.opts.wrapTransport != nil {
		transport = g.opts.wrapTransport(transport)
	}
	c.Transport = withFaults(transport, g.opts.Faults)
	return c, nil
}

func splitBind(bind string) (host string, port int, err error) {
	host, p, err := net.SplitHostPort(bind)
	if err == nil {
		port, err = strconv.Atoi(p)
	}
	if err == nil && net.ParseIP(host) == nil {
		err = fmt.Errorf("%q is not an IP address", host)
	}
	return host, port, err
}

// Addr returns the node's gossip address, which other nodes can use as a seed.
func (g *Gossip) Addr() string { return g.addr }

// Join contacts the nodes at the given gossip addresses. It returns an error if seeds is not empty
// and none of them responds.
func (g *Gossip) Join(seeds []string) error {
	if len(seeds) == 0 {
		return nil
	}
	_, err := g.list.Join(seeds)
	return err
}

// SetState publishes this node's state. The other nodes receive it within a few gossip rounds.
func (g *Gossip) SetState(s core.NodeState) {
	g.mu.Lock()
	same := g.state == s
	g.state = s
	g.mu.Unlock()
	if !same {
		_ = g.list.UpdateNode(broadcastTimeout) // a timeout is harmless, because the broadcast stays queued
	}
}

// broadcastTimeout limits how long SetState waits for the broadcast to be sent.
const broadcastTimeout = 200 * time.Millisecond

// Observe records the outcome of a request to node. err is nil if the node responded, wraps
// core.ErrRefused if the connection was refused, and is any other error if no response arrived. An
// error that the node itself returned must not be reported as a failure.
func (g *Gossip) Observe(node uint64, err error) { g.detector.observe(node, err, time.Now()) }

// Liveness returns the local view of whether node is up. An unknown node is Up until requests to it
// fail.
func (g *Gossip) Liveness(node uint64) core.Liveness { return g.detector.status(node).Liveness }

// Members returns all peers seen since Start, sorted by node ID.
func (g *Gossip) Members() []core.Peer {
	list := g.detector.members()
	slices.SortFunc(list, func(a, b core.Peer) int { return cmp.Compare(a.Node, b.Node) })
	return list
}

// Prune discards the records of nodes for which gone returns true, unless they are still gossiping.
func (g *Gossip) Prune(gone func(node uint64) bool) { g.detector.prune(gone) }

// Leave announces that this node is shutting down, so that its peers need not wait for probes to
// fail.
func (g *Gossip) Leave(timeout time.Duration) error { return g.list.Leave(timeout) }

// Close stops gossiping.
func (g *Gossip) Close() error { return g.list.Shutdown() }

// delegate supplies this node's State to memberlist as node metadata.
type delegate struct{ *Gossip }

func (d delegate) NodeMeta(limit int) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return encodeMeta(core.Peer{Node: d.opts.Node, State: d.state, Versions: version.Supported()})
}

func (delegate) NotifyMsg([]byte)                {}
func (delegate) GetBroadcasts(_, _ int) [][]byte { return nil }
func (delegate) LocalState(bool) []byte          { return nil }
func (delegate) MergeRemoteState([]byte, bool)   {}

// events passes memberlist's membership events to the failure detector.
type events struct{ *Gossip }

func (e events) NotifyJoin(n *memberlist.Node)   { e.update(n) }
func (e events) NotifyUpdate(n *memberlist.Node) { e.update(n) }

func (e events) update(n *memberlist.Node) {
	if p, err := parseMeta(n.Meta); err == nil {
		p.Name, p.Addr = n.Name, n.Address()
		e.detector.markAlive(p, time.Now())
	}
}

func (e events) NotifyLeave(n *memberlist.Node) {
	if p, err := parseMeta(n.Meta); err == nil {
		e.detector.markGone(p.Node, "it left or does not respond to probes", time.Now()) // memberlist reports both alike
	}
}

// aliveFilter rejects peers whose metadata is invalid or claims this node's ID, and peers that
// share no version with this node.
type aliveFilter struct{ *Gossip }

func (a aliveFilter) NotifyAlive(n *memberlist.Node) error {
	p, err := parseMeta(n.Meta)
	if err == nil {
		_, err = version.Supported().Negotiate(n.Name, p.Versions)
	}
	if err == nil && p.Node == a.opts.Node && n.Name != a.opts.Name {
		err = errors.New("it claims this node's ID")
	}
	if err != nil {
		return fmt.Errorf("node %s at %s: %w", n.Name, n.Address(), err)
	}
	return nil
}

// logWriter forwards memberlist's log at debug level.
type logWriter struct{ *slog.Logger }

var _ io.Writer = logWriter{}

func (w logWriter) Write(line []byte) (int, error) {
	w.Debug("gossip", "memberlist", string(line))
	return len(line), nil
}
