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

// findCluster finds the topology: in the metadata, where that does not answer in what other nodes say, or on
// disk. A node that is told of none, and has none, founds.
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
		return fmt.Errorf("%s holds data of node %s of cluster %s, but no ring metadata: name some of its nodes (join)", n.cfg.Dir, n.stored.Identity.Name, n.stored.Identity.ClusterID)
	}
	o := meta.Options{Dir: n.metaDir(), Name: n.cfg.Name, External: n.cfg.Etcd, TLS: n.cfg.metaTLS(), Logger: n.cfg.Logger}
	o.Address = meta.Address{ListenHost: n.listenHost, ClientPort: n.cfg.MetaClientPort, PeerPort: n.cfg.MetaPeerPort}
	if o.Address.Host, _, err = net.SplitHostPort(n.self.Load().Addr); err != nil {
		return err
	}
	if best != nil {
		if o.Seeds = best.MetadataEndpoints; len(o.Seeds) == 0 && len(o.External) == 0 {
			return fmt.Errorf("cluster %s keeps its ring metadata in an etcd of its operator's: say where (etcd)", best.ClusterID)
		}
	}
	if err := n.moveStaleMemberAside(best, replies); err != nil {
		return err
	}
	opening := ctx
	if best != nil && n.etcdUnconfirmed(best, replies) {
		// Its member cannot serve as long as no other does, and whoever comes may say that it is old: begin asks.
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
	case err != nil, n.meta.Stale() != nil: // the other nodes may know more than the file does
		return n.setView(best, 0)
	case best != nil && t != nil && t.Epoch < best.Epoch: // the only member was an old copy
		return n.updateTopology(ctx, func(t *core.Topology) *core.Topology {
			if t.Epoch < best.Epoch {
				return best
			}
			return nil
		})
	case revision == 0 && best != nil:
		return fmt.Errorf("the metadata store is empty, but other nodes have epoch %d of cluster %s", best.Epoch, best.ClusterID)
	case revision == 0:
		return n.bootstrap(ctx, n.metaStore.Endpoints())
	}
	return n.setView(t, revision)
}

// moveStaleMemberAside puts a member of the metadata's etcd aside where the directory is an old copy: it has forgotten what it agreed to.
// The only member is kept, since nobody else has what it holds.
func (n *Node) moveStaleMemberAside(best *core.Topology, replies []*helloReply) error {
	if n.stored.Identity == nil || !n.isStale(replies) || !meta.HasMember(n.metaDir()) || len(best.MetadataEndpoints) < 2 {
		return nil
	}
	return os.Rename(n.metaDir(), asidePath(n.metaDir(), n.stored.Incarnation))
}

// asidePath is a free name for what is put aside.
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

// isStale reports whether one of those heard knows of a later start of this node, or of a reaping without it: its directory is an old copy.
func (n *Node) isStale(replies []*helloReply) bool {
	return slices.ContainsFunc(replies, func(h *helloReply) bool {
		return n.stored.IsStale(recovery.ClusterInfo{Incarnation: h.KnownIncarnation, ReapFloor: h.ReapFloor})
	})
}

// canStartEtcd reports whether enough is known for the node's member of the metadata's etcd, if it has one, to start: a majority of
// the other nodes has answered and none of them knows a later start, or one does. They answer as soon as they listen, so
// nodes that start all at once do not wait for each other.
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
	if len(others) == 0 { // it may have been alone when the copy was made
		return len(n.cfg.Join) == 0 || len(replies) > 0
	}
	return answered > len(others)/2
}

// etcdUnconfirmed reports whether the node's member of the metadata's etcd, one of several, starts though nobody has said what he
// knows of the node.
func (n *Node) etcdUnconfirmed(best *core.Topology, replies []*helloReply) bool {
	return len(best.MetadataEndpoints) > 1 && !n.canStartEtcd(best, replies) && !slices.ContainsFunc(replies, func(h *helloReply) bool { return h.KnownId != 0 })
}

// unconfirmedEtcdWait is how long such a member is waited for.
const unconfirmedEtcdWait = 500 * time.Millisecond

// discover asks others what they know. A node that knows nothing itself waits for one that does, and one that keeps a
// part of the metadata for some seconds for those who know whether it is an old copy.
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
		waiting := fmt.Sprintf("it waits for a node of its cluster at %v", addrs)
		if best := newestTopology(last, list); best != nil {
			if n.canStartEtcd(best, list) {
				return list, nil
			}
			if time.Now().After(deadline) {
				n.cfg.Logger.Warn("starting: too few nodes answer to say whether this directory is an old copy: its member of the ring metadata starts", "error", failed)
				return list, nil
			}
			waiting = "it waits for others to say whether its directory is an old copy"
		}
		if failed == nil {
			failed = errors.New("those that answer know of none yet")
		}
		if err := n.waitToRetry(ctx, attempt, waiting, failed); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// isClusterMismatch reports whether a node said that this one is not of its cluster.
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

// bootstrap makes a new cluster of this node, unless another was faster.
func (n *Node) bootstrap(ctx context.Context, endpoints []string) error {
	var random [16 + 32]byte
	_, _ = rand.Read(random[:]) // it never fails
	if len(n.cfg.Etcd) > 0 {
		endpoints = nil // each node is told by its operator
	}
	t := topology.Bootstrap(hex.EncodeToString(random[:16]), random[16:], n.cfg.Replicas, endpoints, *n.self.Load())
	revision, err := n.meta.Update(ctx, t, 0)
	if errors.Is(err, core.ErrTopologyChanged) {
		t, revision, err = n.meta.Load(ctx)
	}
	if err != nil {
		return fmt.Errorf("found a cluster: %w", err)
	}
	return n.setView(t, revision)
}

// register makes the node one of the cluster, unless it is one.
func (n *Node) register(ctx context.Context) error {
	for {
		v := n.view()
		if m, ok := v.byName(n.cfg.Name); ok {
			own := *n.self.Load()
			if m.Addr != own.Addr {
				if h, err := n.hello(ctx, m.Addr, v.topology.ClusterID, false); err == nil && h.Self.GetName() == m.Name {
					return fmt.Errorf("node %s runs at %s already: give this one another name", m.Name, m.Addr)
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

// updateTopology replaces the topology by what next makes of it, once. nil: there is nothing to change. Where another changes it at
// the same time, next is asked again.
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

// startIncarnation judges the store by what others know of the node, and begins a run that they hear of.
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

// moveStoreAside opens an empty store in place of one that lacks what the node had stored.
func (n *Node) moveStoreAside() error {
	s := n.store.Swap(nil)
	if err := (*s).Close(); err != nil {
		return err
	}
	to := asidePath(n.dataDir(), n.stored.Incarnation)
	n.cfg.Logger.Warn("the store is older than the node's last start, or the last reaping: it is put aside, and the node is refilled from the others", "aside", to, "run", n.stored.Incarnation)
	if err := os.Rename(n.dataDir(), to); err != nil {
		return err
	}
	return n.openStore()
}

// queryLastIncarnation returns the last run of this node that others know of, and their topology.Floor. Where there are others, one of them or the metadata
// must have answered: an old copy would do again what the node did before. One that starts itself and does not know the
// cluster yet has not.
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
		if err := n.waitToRetry(ctx, attempt, "it waits for the metadata or another node, to know of its own last start", failed); err != nil {
			return 0, 0, err
		}
	}
}

// isKnownTo reports whether one of those heard knows this node, and so what it was told of its starts.
func (n *Node) isKnownTo(list []*helloReply) bool {
	id := n.self.Load().ID
	return slices.ContainsFunc(list, func(h *helloReply) bool { return h.KnownId == id })
}

// announceIncarnation tells the metadata and the other nodes that the run has begun. One of them must know.
func (n *Node) announceIncarnation(ctx context.Context) error {
	for attempt := 0; ; attempt++ {
		metaErr := n.recordStart(ctx)
		v := n.view()
		list, failed := n.helloAll(ctx, n.peerAddrs(v.topology), v.topology.ClusterID, true)
		if metaErr == nil || n.isKnownTo(list) || len(v.others(n.self.Load().ID)) == 0 {
			return nil
		}
		if err := n.waitToRetry(ctx, attempt, "it waits for the metadata or another node, to tell of its start", errors.Join(metaErr, failed)); err != nil {
			return err
		}
	}
}

// recordStart tells the metadata of this start, and where the node is, unless it knows.
func (n *Node) recordStart(ctx context.Context) error {
	return n.updateTopology(ctx, func(t *core.Topology) *core.Topology {
		if next, changed := topology.RecordStart(t, *n.self.Load()); changed {
			return next
		}
		return nil
	})
}

// setView takes a topology on, unless a newer one is known.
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
