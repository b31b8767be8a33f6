package node

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/meta"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// findCluster opens the metadata store and sets the node's first view. It prefers the topology in
// the metadata store. If the store is unavailable, it uses the newest topology from the other nodes
// or from the cache file. If there is no topology anywhere, it creates a new cluster.
func (n *Node) findCluster(ctx context.Context) error {
	path := filepath.Join(n.cfg.Dir, "topology")
	last := meta.ReadCached(path)
	if last != nil {
		v, err := newView(last, 0)
		if err != nil {
			return err
		}
		n.cachedView.Store(v)
	}
	addrs := n.peerAddrs(last)
	replies, err := n.discover(ctx, last, addrs)
	if err != nil {
		return err
	}
	best := newestTopology(last, replies)
	if n.stored.Identity != nil && best == nil && len(n.cfg.Etcd) == 0 && !meta.HasMember(n.metaDir()) {
		return fmt.Errorf("%s has the data of node %s of cluster %s, but no cluster metadata: set join to the addresses of some nodes of that cluster", n.cfg.Dir, n.stored.Identity.Name, n.stored.Identity.ClusterID)
	}
	o := meta.Options{Dir: n.metaDir(), Name: n.cfg.Name, External: n.cfg.Etcd, TLS: n.cfg.metaTLS(), Logger: n.cfg.Logger}
	o.Address = meta.Address{ListenHost: n.listenHost, ClientPort: n.cfg.MetaClientPort, PeerPort: n.cfg.MetaPeerPort}
	if o.Address.Host, _, err = net.SplitHostPort(n.self.Load().Addr); err != nil {
		return err
	}
	if best != nil {
		if o.Seeds = best.MetadataEndpoints; len(o.Seeds) == 0 && len(o.External) == 0 {
			return fmt.Errorf("cluster %s stores its metadata in an external etcd: set etcd to its endpoints", best.ClusterID)
		}
	}
	if err := n.moveStaleMemberAside(best, replies); err != nil {
		return err
	}
	opening := ctx
	if best != nil && n.etcdUnconfirmed(best, replies) {
		// The member cannot become ready while all other nodes are down, so wait only briefly. A
		// node that starts later may report that this directory is stale, and startIncarnation
		// checks for that.
		short, cancel := context.WithTimeout(ctx, unconfirmedEtcdWait)
		defer cancel()
		opening = short
	}
	if n.metaStore, err = meta.Open(opening, o); err != nil {
		return err
	}
	n.onClose(n.metaStore.Close)
	if n.meta, err = meta.OpenCache(n.metaStore, path); err != nil {
		return err
	}
	t, revision, err := n.meta.Load(opening)
	switch {
	case err != nil && best == nil:
		return err
	case err != nil, n.meta.Stale() != nil: // the other nodes may have a newer topology than the cache file
		return n.setView(best, 0)
	// The only etcd member was restored from an old copy.
	case best != nil && t != nil && t.Epoch < best.Epoch:
		return n.updateTopology(ctx, func(t *core.Topology) *core.Topology {
			if t.Epoch < best.Epoch {
				return best
			}
			return nil
		})
	case revision == 0 && best != nil:
		return fmt.Errorf("the metadata store is empty, but other nodes have epoch %d of cluster %s: check the etcd endpoints, or restore etcd's data", best.Epoch, best.ClusterID)
	case revision == 0:
		return n.bootstrap(ctx, n.metaStore.Endpoints())
	}
	return n.setView(t, revision)
}

// moveStaleMemberAside renames the etcd member's directory if the node's directory is a stale copy,
// because that member has forgotten Raft votes and log entries. It keeps a sole member, which has
// the only copy of the metadata.
func (n *Node) moveStaleMemberAside(best *core.Topology, replies []*helloReply) error {
	if n.stored.Identity == nil || !n.isStale(replies) || !meta.HasMember(n.metaDir()) || len(best.MetadataEndpoints) < 2 {
		return nil
	}
	return os.Rename(n.metaDir(), asidePath(n.metaDir(), n.stored.Incarnation))
}

// asidePath returns an unused name to which a stale directory can be renamed.
func asidePath(dir string, incarnation uint64) string {
	to := fmt.Sprintf("%s.aside-%d", dir, incarnation)
	for i := 2; ; i++ {
		if _, err := os.Stat(to); err != nil {
			return to
		}
		to = fmt.Sprintf("%s.aside-%d-%d", dir, incarnation, i)
	}
}

func (n *Node) metaDir() string { return filepath.Join(n.cfg.Dir, "meta") }

// isStale reports whether the node's directory is an old copy. That is the case if any peer knows
// of a later incarnation of this node, or of a round of tombstone reaping that the store has
// missed.
func (n *Node) isStale(replies []*helloReply) bool {
	return slices.ContainsFunc(replies, func(h *helloReply) bool {
		return n.stored.IsStale(recovery.ClusterInfo{Incarnation: h.KnownIncarnation, ReapFloor: h.ReapFloor})
	})
}

// canStartEtcd reports whether the node knows enough about its directory to proceed with its etcd
// member, if it has one. It does once a majority of the other nodes have confirmed that the
// directory is current, or one of them has shown it to be stale.
//
// Nodes answer Hello as soon as they listen, so nodes that start at the same time do not deadlock.
func (n *Node) canStartEtcd(t *core.Topology, replies []*helloReply) bool {
	if n.stored.Identity == nil || len(n.cfg.Etcd) > 0 || !meta.HasMember(n.metaDir()) || n.isStale(replies) {
		return true
	}
	others, answered := map[string]bool{}, 0
	for _, m := range slices.Concat(t.Members, t.Joining) {
		others[m.Name] = m.Name != n.cfg.Name
	}
	delete(others, n.cfg.Name)
	for _, h := range replies {
		if name := h.Self.GetName(); others[name] && h.KnownId != 0 {
			others[name] = false
			answered++
		}
	}
	if len(others) == 0 { // the node may have been alone when the copy was made
		return len(n.cfg.Join) == 0 || len(replies) > 0
	}
	return answered > len(others)/2
}

// etcdUnconfirmed reports whether the node is about to start one of several etcd members although
// no peer has reported the node's last incarnation.
func (n *Node) etcdUnconfirmed(best *core.Topology, replies []*helloReply) bool {
	return len(best.MetadataEndpoints) > 1 && !n.canStartEtcd(best, replies) && !slices.ContainsFunc(replies, func(h *helloReply) bool { return h.KnownId != 0 })
}

// unconfirmedEtcdWait limits how long findCluster waits for such a member to become ready.
const unconfirmedEtcdWait = 500 * time.Millisecond

// discover queries the nodes at addrs and returns their replies. If the node has no cached
// topology, discover retries until a peer supplies one. If the node has an etcd member, discover
// also waits up to staleCheckTimeout for the peers to report whether its directory is stale.
func (n *Node) discover(ctx context.Context, last *core.Topology, addrs []string) ([]*helloReply, error) {
	cluster := ""
	if n.stored.Identity != nil {
		cluster = n.stored.Identity.ClusterID
	}
	deadline := time.Now().Add(n.cfg.hooks.staleCheckTimeout)
	for attempt := 0; len(addrs) > 0; attempt++ {
		list, failed := n.helloAll(ctx, addrs, cluster, false)
		if isClusterMismatch(failed) {
			return nil, failed
		}
		waiting := fmt.Sprintf("waiting for a node of the cluster at %v", addrs)
		if best := newestTopology(last, list); best != nil {
			if n.canStartEtcd(best, list) {
				return list, nil
			}
			if time.Now().After(deadline) {
				n.cfg.Logger.Warn("starting: too few nodes responded to rule out that this directory is an old copy; starting its etcd member anyway", "error", failed)
				return list, nil
			}
			waiting = "waiting for other nodes to confirm that this directory is not an old copy"
		}
		if failed == nil {
			failed = errors.New("the nodes that responded do not have that information yet")
		}
		if err := n.waitToRetry(ctx, attempt, waiting, failed); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// isClusterMismatch reports whether err, from helloAll, contains a reply that this node belongs to
// a different cluster.
func isClusterMismatch(err error) bool {
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return false
	}
	for _, err := range joined.Unwrap() {
		var s interface{ GRPCStatus() *status.Status }
		if errors.As(err, &s) && s.GRPCStatus().Code() == codes.FailedPrecondition {
			return true
		}
	}
	return false
}

// bootstrap creates a cluster that contains only this node. If another node created one in the same
// metadata store first, bootstrap adopts that cluster.
func (n *Node) bootstrap(ctx context.Context, endpoints []string) error {
	var random [16 + 32]byte
	_, _ = rand.Read(random[:]) // never fails
	if len(n.cfg.Etcd) > 0 {
		endpoints = nil // each node gets an external etcd's endpoints from its configuration
	}
	t := topology.Bootstrap(hex.EncodeToString(random[:16]), random[16:], n.cfg.Replicas, endpoints, *n.self.Load())
	revision, err := n.meta.Update(ctx, t, 0)
	if errors.Is(err, core.ErrTopologyChanged) {
		t, revision, err = n.meta.Load(ctx)
	}
	if err != nil {
		return fmt.Errorf("create a new cluster: %w", err)
	}
	return n.setView(t, revision)
}

// register adds the node to the topology if it is not there yet, and adopts the member entry for
// its name. It fails if another running node has that name, or if the node was removed from the
// cluster.
func (n *Node) register(ctx context.Context) error {
	for {
		v := n.view()
		if m, ok := v.byName(n.cfg.Name); ok {
			own := *n.self.Load()
			if m.Addr != own.Addr {
				if h, err := n.hello(ctx, m.Addr, v.topology.ClusterID, false); err == nil && h.Self.GetName() == m.Name {
					return fmt.Errorf("node %s is already running at %s: give this node a different name", m.Name, m.Addr)
				}
			}
			m.Addr, m.HTTP = own.Addr, own.HTTP
			n.self.Store(&m)
			return nil
		}
		if n.stored.Identity != nil {
			_, err := recovery.Decide(n.stored, n.cfg.Name, recovery.ClusterInfo{ClusterID: v.topology.ClusterID})
			return err
		}
		if err := n.updateTopology(ctx, func(t *core.Topology) *core.Topology { return topology.AddNode(t, *n.self.Load()) }); err != nil {
			return fmt.Errorf("join cluster %s: %w", v.topology.ClusterID, err)
		}
		n.justJoined = true
	}
}

// updateTopology replaces the stored topology t with next(t) and updates the node's view. next
// returns nil if no change is needed. If another node changes the topology concurrently,
// updateTopology calls next again.
func (n *Node) updateTopology(ctx context.Context, next func(t *core.Topology) *core.Topology) error {
	for {
		t, revision, err := n.meta.Load(ctx)
		if err == nil {
			err = n.meta.Stale()
		}
		if err != nil {
			return err
		}
		to := next(t)
		if to == nil {
			return n.setView(t, revision)
		}
		revision, err = n.meta.Update(ctx, to, revision)
		switch {
		case err == nil:
			return n.setView(to, revision)
		case !errors.Is(err, core.ErrTopologyChanged):
			return err
		}
	}
}

// startIncarnation checks the store against the cluster's record of this node, and replaces the
// store if it is stale. It then allocates a new incarnation and announces it.
func (n *Node) startIncarnation(ctx context.Context) error {
	incarnation, reapFloor, err := n.queryLastIncarnation(ctx)
	if err != nil {
		return err
	}
	v, m := n.view(), *n.self.Load()
	info := recovery.ClusterInfo{ClusterID: v.topology.ClusterID, ID: m.ID, Incarnation: max(incarnation, m.Incarnation), HasPeers: len(v.others(m.ID)) > 0, ReapFloor: max(reapFloor, topology.ReapFloor(v.topology))}
	if n.decision, err = recovery.Decide(n.stored, n.cfg.Name, info); err != nil {
		return err
	}
	if n.decision.MoveAside {
		if err := n.moveStoreAside(); err != nil {
			return err
		}
		if err := n.metaStore.MoveAside(asidePath(n.metaDir(), n.stored.Incarnation)); err != nil {
			return err
		}
	}
	s := *n.store.Load()
	rebuild := n.decision.Rebuild
	if err := recovery.MarkStarted(s, recovery.Identity{ClusterID: info.ClusterID, ID: m.ID, Name: m.Name}, rebuild, n.cfg.Sync.storeSync()); err != nil {
		return err
	}
	n.rebuild.Store(&rebuild)
	if n.registers, err = recovery.OpenRegisters(s); err != nil {
		return err
	}
	if n.clock, err = hlc.Open(s, n.cfg.hooks.now); err != nil {
		return err
	}
	if n.actorEpochs, err = replica.NextIncarnation(s, info.Incarnation); err != nil {
		return err
	}
	m.Incarnation = n.actorEpochs.Incarnation()
	n.self.Store(&m)
	return n.announceIncarnation(ctx)
}

// moveStoreAside renames a stale store and opens an empty one in its place.
func (n *Node) moveStoreAside() error {
	s := n.store.Swap(nil)
	if err := (*s).Close(); err != nil {
		return err
	}
	to := asidePath(n.dataDir(), n.stored.Incarnation)
	n.cfg.Logger.Warn("the store is an old copy that predates the node's last start or the last tombstone reaping; moving it aside and rebuilding from the other replicas", "moved_to", to, "incarnation", n.stored.Incarnation)
	if err := os.Rename(n.dataDir(), to); err != nil {
		return err
	}
	return n.openStore()
}

// queryLastIncarnation returns the highest incarnation of this node and the highest
// topology.ReapFloor that the peers report.
//
// If the cluster has other nodes, it retries until the metadata store or a peer that knows this
// node has responded. Otherwise an old copy could go undetected and reuse an incarnation. A reply
// from a starting peer that does not know the cluster yet does not count.
func (n *Node) queryLastIncarnation(ctx context.Context) (incarnation, reapFloor uint64, err error) {
	for attempt := 0; ; attempt++ {
		v := n.view()
		addrs := n.peerAddrs(v.topology)
		list, failed := n.helloAll(ctx, addrs, v.topology.ClusterID, false)
		for _, h := range list {
			incarnation, reapFloor = max(incarnation, h.KnownIncarnation), max(reapFloor, h.ReapFloor)
		}
		if len(v.others(n.self.Load().ID)) == 0 || n.isKnownTo(list) || v.revision > 0 && n.meta.Stale() == nil {
			return incarnation, reapFloor, nil
		}
		if err := n.waitToRetry(ctx, attempt, "waiting for the metadata store or another node to report this node's last incarnation", failed); err != nil {
			return 0, 0, err
		}
	}
}

// isKnownTo reports whether any reply is from a peer that knows this node and therefore tracks its
// incarnations.
func (n *Node) isKnownTo(list []*helloReply) bool {
	id := n.self.Load().ID
	return slices.ContainsFunc(list, func(h *helloReply) bool { return h.KnownId == id })
}

// announceIncarnation sends the new incarnation to the metadata store and the other nodes. It
// retries until at least one of them has recorded it.
func (n *Node) announceIncarnation(ctx context.Context) error {
	for attempt := 0; ; attempt++ {
		metaErr := n.recordStart(ctx)
		v := n.view()
		list, failed := n.helloAll(ctx, n.peerAddrs(v.topology), v.topology.ClusterID, true)
		if metaErr == nil || n.isKnownTo(list) || len(v.others(n.self.Load().ID)) == 0 {
			return nil
		}
		if err := n.waitToRetry(ctx, attempt, "waiting for the metadata store or another node to record this node's new incarnation", errors.Join(metaErr, failed)); err != nil {
			return err
		}
	}
}

// recordStart writes this node's incarnation and addresses to the metadata store, unless they are
// already there.
func (n *Node) recordStart(ctx context.Context) error {
	return n.updateTopology(ctx, func(t *core.Topology) *core.Topology {
		if next, changed := topology.RecordStart(t, *n.self.Load()); changed {
			return next
		}
		return nil
	})
}

// setView adopts t, unless the node already has a newer topology.
func (n *Node) setView(t *core.Topology, revision int64) error {
	v, err := newView(t, revision)
	if err != nil {
		return err
	}
	if m := n.rebalancer.Load(); m != nil {
		if err := m.Adopt(t); err != nil {
			return err
		}
	}
	n.views.update(v)
	return nil
}
