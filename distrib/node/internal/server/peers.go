package server

import (
	"context"
	"log/slog"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
)

// Overview of contacts between nodes
//
// Gossip spreads only the epoch and the incarnation of each node. A node scans that information,
// and calls Hello to fetch a newer topology, to learn addresses and to reconnect gossip. In a small
// cluster it scans on every tick, and calls all nodes if one is missing, restarted or ahead.
//
// In a large cluster some node is always down, so the work per tick must not grow with the number
// of nodes. A node scans less often, unless it has a reason to scan now, and calls only a few of
// the nodes that the scan has found. Each node that is down is still called several times per
// second, because the nodes scan at different times.

const (
	// nodesPerTick is the number of nodes that the periodic scan visits per tick, on average.
	nodesPerTick = 8
	// maxContacts limits the Hello calls after one scan of a large cluster.
	maxContacts = 8
	// maxSeeds limits the nodes with which a node of a large cluster exchanges its whole gossip
	// state at once.
	maxSeeds = 3
	// watchGrace is how long a node of a large cluster waits for the metadata store to deliver an
	// epoch that a peer has.
	watchGrace = tick
)

// scanTicks returns the number of ticks between two periodic scans.
func (v *View) scanTicks() int { return max(1, len(v.Members)/nodesPerTick) }

// isSmall reports whether the cluster has at most 15 nodes.
func (v *View) isSmall() bool { return v.scanTicks() == 1 }

// peerSync scans the peers and contacts those that need attention. Only the goroutine that calls
// step may access its fields, except for the atomic ones.
type peerSync struct {
	node interface {
		membership
		onTopology(t *core.Topology, revision int64)
	}
	peers  *PeerClient
	gossip Gossip
	state  *statePublisher
	store  Store
	hints  *hint.Hints
	sched  sched.Scheduler
	logger *slog.Logger

	failedProbe atomic.Uint64 // a peer that has not answered since the last scan, or 0
	peerEpoch   atomic.Uint64 // a newer epoch that a peer has sent, or 0

	nextScan     time.Time
	awaited      uint64 // a value of peerEpoch, or 0
	awaitedUntil time.Time
	rotation     int             // selects which nodes the next scan calls
	hasUnseen    bool            // the last scan found a node that has never gossiped
	silent       map[uint64]bool // the unseen nodes that did not answer their last Hello
}

// peerScan lists the other nodes that need attention.
type peerScan struct {
	ahead     []core.Member // have gossiped a newer epoch
	restarted []core.Member // have gossiped an incarnation that they have not announced here
	missing   []core.Member // are down or unseen
	unseen    []core.Member // have not gossiped since this node started
	// unknownAhead means that a node outside the view has gossiped a newer epoch.
	unknownAhead bool
}

// step gossips this node's state, and scans the peers if that is due.
func (p *peerSync) step(ctx context.Context) {
	v := p.node.View()
	now := p.sched.Now()
	periodic := v.isSmall() || !now.Before(p.nextScan)
	if periodic {
		ticks := v.scanTicks()
		if p.nextScan.IsZero() { // nodes that start together must not scan together
			ticks = 1 + int(p.node.Self().ID)%ticks
		}
		p.nextScan = now.Add(time.Duration(ticks) * tick)
		p.state.measureSizes(p.store, p.hints)
		p.pruneRemovedNodes(v)
	}
	p.state.publish()
	failed, behind := p.failedProbe.Swap(0), p.isBehind(v, now)
	if periodic || failed != 0 || behind || p.hasUnseen {
		p.contactPeers(ctx, v, failed, behind)
	}
}

// isBehind reports whether a peer has sent an epoch that has not arrived within watchGrace. The
// metadata store normally delivers it, and all nodes would otherwise fetch it from peers too.
//
// A small cluster can afford those fetches, so it has no grace. The peer may be the only node with
// the topology. If it dies during an outage of the store, no other node can exceed its ballots.
// An early fetch makes that rare, but does not rule it out.
func (p *peerSync) isBehind(v *View, now time.Time) bool {
	if v.isSmall() {
		return p.peerEpoch.Swap(0) > v.Topology.Epoch
	}
	if p.awaited <= v.Topology.Epoch {
		p.awaited, p.awaitedUntil = p.peerEpoch.Swap(0), now.Add(watchGrace)
	}
	if p.awaited <= v.Topology.Epoch || now.Before(p.awaitedUntil) {
		return false
	}
	p.awaited = 0
	return true
}

// contactPeers scans the peers, and calls Hello if one has a newer topology, has restarted or is
// missing. failed is a peer that has not answered a probe, or 0. behind is the result of isBehind.
// The next scan retries failures.
func (p *peerSync) contactPeers(ctx context.Context, v *View, failed uint64, behind bool) {
	members := p.gossip.Members()
	p.recordIncarnations(v, members)
	scan := p.scanPeers(v, members)
	p.hasUnseen = len(scan.unseen) > 0
	if failed == 0 && !behind && !scan.unknownAhead && len(scan.ahead)+len(scan.restarted)+len(scan.missing) == 0 {
		return
	}
	addrs := p.chooseContacts(v, scan, failed)
	list, _ := p.peers.helloAll(ctx, addrs, v.Topology.ClusterID, false)
	if t := newestTopology(nil, list); t != nil {
		p.node.onTopology(t, 0)
	}
	if len(scan.missing) == 0 {
		return
	}
	p.reportUnseen(scan.unseen, addrs, list)
	if !v.isSmall() { // gossip already reaches the others
		list = slices.DeleteFunc(list, func(h *helloReply) bool { return !hasName(scan.missing, h.Self.GetName()) })
	}
	_ = p.gossip.Join(seedsOf(v, list))
}

func hasName(list []core.Member, name string) bool {
	return slices.ContainsFunc(list, func(m core.Member) bool { return m.Name == name })
}

// recordIncarnations stores the peers' incarnations. The few nodes that a peer announced its
// incarnation to may be down when the peer next asks for it. A large cluster leaves out those that
// the metadata store has, since all of its nodes cache them.
func (p *peerSync) recordIncarnations(v *View, members []core.Peer) {
	for _, g := range members {
		if g.Node != 0 && g.State.Incarnation > 0 && (v.isSmall() || v.revision == 0 || g.State.Incarnation > v.Members[g.Node].Incarnation) {
			logError(p.logger, "failed to record a peer's incarnation", recovery.RecordPeerIncarnation(p.store, g.Node, g.State.Incarnation))
		}
	}
}

// scanPeers compares the view with the result of Gossip.Members.
func (p *peerSync) scanPeers(v *View, members []core.Peer) (scan peerScan) {
	for _, g := range members {
		scan.unknownAhead = scan.unknownAhead || (g.State.Epoch > v.Topology.Epoch && v.IsRemoved(g.Node))
	}
	self := p.node.Self().ID
	for m := range nodesOf(v.Topology) {
		if m.ID == self {
			continue
		}
		g := findPeer(members, m.ID)
		if g.State.Epoch > v.Topology.Epoch {
			scan.ahead = append(scan.ahead, *m)
		}
		if g.Liveness != core.Down && g.State.Incarnation > p.peers.book.lastStart(*m).Incarnation {
			scan.restarted = append(scan.restarted, *m)
		}
		if g.Addr == "" {
			scan.unseen = append(scan.unseen, *m)
		}
		if !g.Gossips() || g.Liveness == core.Down {
			scan.missing = append(scan.missing, *m)
		}
	}
	return scan
}

// findPeer returns a node's entry in the result of Gossip.Members, or the zero value.
func findPeer(members []core.Peer, id uint64) core.Peer {
	if i := sort.Search(len(members), func(i int) bool { return members[i].Node >= id }); i < len(members) && members[i].Node == id {
		return members[i]
	}
	return core.Peer{}
}

// chooseContacts returns the addresses to call after a scan.
func (p *peerSync) chooseContacts(v *View, scan peerScan, failed uint64) []string {
	if v.isSmall() {
		return p.peers.peerAddrs(v.Topology)
	}
	p.rotation++
	var list []string
	// add takes up to n of the addresses. Each node begins at a different one, and moves on.
	add := func(n int, addrs []string) {
		n = min(n, len(addrs), maxContacts-len(list))
		first := (int(p.node.Self().ID) + p.rotation) * n
		for i := range n {
			if addr := addrs[(first+i)%len(addrs)]; addr != p.node.Self().Addr && !slices.Contains(list, addr) {
				list = append(list, addr)
			}
		}
	}
	if m, ok := v.Members[failed]; ok {
		add(1, []string{m.Addr})
	}
	add(1, addrsOf(scan.ahead)) // the reply has the whole topology
	add(1, addrsOf(scan.restarted))
	add(max(1, min(len(scan.restarted), maxContacts/2)), p.peers.book.candidates(v.Topology))
	// Any node may know where a missing one has moved, or have the topology with a new one.
	add(1, slices.Concat(p.peers.join, p.peers.nextAddrs(v, 0)))
	add(maxContacts, addrsOf(scan.missing))
	add(maxContacts, addrsOf(scan.restarted))
	return list
}

func addrsOf(list []core.Member) []string {
	addrs := make([]string, len(list))
	for i, m := range list {
		addrs[i] = m.Addr
	}
	return addrs
}

// reportUnseen tells the failure detector about the nodes that have neither gossiped nor answered
// their last Hello. Gossip does not probe a node that has been down since before this node started.
// Without client requests to it, that node would count as up, and healing and rebuilds would wait
// for it. A node whose address this node has taken over is never called, and counts as silent.
func (p *peerSync) reportUnseen(unseen []core.Member, called []string, replies []*helloReply) {
	silent := map[uint64]bool{}
	for _, m := range unseen {
		answered := slices.ContainsFunc(replies, func(h *helloReply) bool { return h.Self.GetName() == m.Name })
		if !answered && (p.silent[m.ID] || slices.Contains(called, m.Addr) || m.Addr == p.node.Self().Addr) {
			silent[m.ID] = true
			p.gossip.Observe(m.ID, core.ErrRefused)
		}
	}
	p.silent = silent
}

// pruneRemovedNodes releases the state kept for nodes that are no longer in the cluster.
func (p *peerSync) pruneRemovedNodes(v *View) {
	p.hints.PruneTargets(v.IsRemoved)
	p.gossip.Prune(v.IsRemoved)
	p.peers.book.prune(v)
}

// seedsOf returns gossip addresses from the replies.
func seedsOf(v *View, list []*helloReply) (seeds []string) {
	for _, h := range list {
		if h.Gossip != "" && (v.isSmall() || len(seeds) < maxSeeds) {
			seeds = append(seeds, h.Gossip)
		}
	}
	return seeds
}
