package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// findCluster opens the metadata store and sets the node's first view. It prefers the topology in
// the metadata store. If the store is unavailable, it uses the newest topology from the other nodes
// or from the cache file. If there is no topology anywhere, see meet.
func (s *Server) findCluster(ctx context.Context) (err error) {
	last := s.opts.Metadata.Cached()
	if err := s.checkRemoved(last); err != nil {
		return err
	}
	if last != nil {
		s.cachedView.Store(newView(last, 0))
	}
	cluster := ""
	if s.stored.Identity != nil {
		cluster = s.stored.Identity.ClusterID
	}
	s.storedCluster.Store(new(cluster))
	var replies []*helloReply
	var founders []core.Member
	if cluster, _ = s.clusterID(); cluster == "" {
		replies, founders, err = s.meet(ctx)
	} else {
		replies, err = s.discover(ctx, last, cluster)
	}
	if err != nil {
		return err
	}
	s.founder = founders != nil || s.election.ownVote() != "" // startIncarnation confirms it
	best := newestTopology(last, replies)
	if err := s.checkRemoved(best); err != nil {
		return err
	}
	if s.stored.Identity != nil && best == nil && !s.opts.ExternalEtcd && !s.opts.Metadata.HasMember() {
		return fmt.Errorf("%s has the data of node %s of cluster %s, but no cluster metadata: set join to the addresses of some nodes of that cluster",
			s.opts.Dir, s.stored.Identity.Name, s.stored.Identity.ClusterID)
	}
	if best == nil { // an interrupted bootstrap has chosen an ID already
		cluster = cmp.Or(cluster, s.opts.Metadata.Member().ClusterID, newClusterID())
	} else {
		cluster = best.ClusterID
		if len(best.MetadataEndpoints) == 0 && !s.opts.ExternalEtcd {
			return core.InvalidConfig(fmt.Errorf("cluster %s stores its metadata in an external etcd: set etcd to its endpoints", best.ClusterID))
		}
	}
	if err := s.moveStaleMemberAside(best, replies); err != nil {
		return err
	}
	if err := s.opts.Metadata.Open(ctx, cluster, best, s.EtcdGate.hold(best, replies)); err != nil {
		return err
	}
	if reason := s.EtcdGate.Reason(); reason != nil {
		s.opts.Logger.Info("starting: using the cached topology", "reason", reason)
		return s.setView(best, 0)
	}
	for attempt := 1; ; attempt++ {
		err := s.loadOrCreateCluster(ctx, cluster, best, replies, founders)
		if founders == nil || s.opts.ExternalEtcd || !errors.Is(err, core.ErrMetaDown) || attempt == bootstrapAttempts {
			return err
		}
		if err := s.waitToRetry(ctx, attempt-1, "waiting for this node's etcd member", err); err != nil {
			return err
		}
	}
}

// bootstrapAttempts limits the attempts to create a cluster in the node's own etcd member. One slow
// fsync can make an attempt time out.
const bootstrapAttempts = 10

// loadOrCreateCluster sets the first view. best is the newest topology of the cache file and the
// replies, or nil. It creates a cluster only if founders is not nil.
func (s *Server) loadOrCreateCluster(ctx context.Context, cluster string, best *core.Topology, replies []*helloReply, founders []core.Member) error {
	t, revision, err := s.opts.Metadata.Load(ctx)
	switch {
	case err != nil && best == nil:
		return err
	case errors.Is(s.opts.Metadata.Stale(), version.ErrIncompatible):
		return s.opts.Metadata.Stale()
	case err != nil, s.opts.Metadata.Stale() != nil: // the other nodes may have a newer topology than the cache file
		return s.setView(best, 0)
	case best != nil && t != nil && t.ClusterID != best.ClusterID:
		return fmt.Errorf("the metadata store belongs to cluster %s, but the other nodes belong to cluster %s: check the etcd endpoints",
			t.ClusterID, best.ClusterID)
	case best != nil && t != nil && t.Epoch < best.Epoch:
		if err := s.checkKeepsRevocations(t, best); err != nil {
			return err
		}
		return s.repairRollback(ctx, best, replies)
	case revision == 0 && best != nil:
		return fmt.Errorf("the metadata store is empty, but other nodes have epoch %d of cluster %s: check the etcd endpoints, or run kvctl cluster recover",
			best.Epoch, best.ClusterID)
	case revision == 0 && s.stored.Identity != nil:
		return fmt.Errorf("the metadata store is empty, but %s has the data of cluster %s: check the etcd endpoints, or restore etcd's data",
			s.opts.Dir, cluster)
	case revision == 0 && founders == nil:
		return s.errNoCluster()
	case revision == 0:
		return s.bootstrap(ctx, cluster, founders)
	}
	return s.setView(t, revision)
}

// checkKeepsRevocations returns an error if best lacks a revoked serial number of stored, and so
// cannot be its successor. The start cannot continue then, because Metadata.Open has used best.
func (s *Server) checkKeepsRevocations(stored, best *core.Topology) error {
	for _, r := range stored.Revoked {
		if r.Serial == "" || best.IsRevoked(core.Member{Serial: r.Serial}) {
			continue
		}
		if s.opts.OnTopology != nil { // the next start refuses the certificate
			s.opts.OnTopology(stored)
		}
		return fmt.Errorf("the topology of epoch %d lacks the revocation of certificate %s, which the metadata store has, so it may be forged: "+
			"block the revoked node's host, and start this node again", best.Epoch, r.Serial)
	}
	return nil
}

// repairRollback writes best to a metadata store that was restored from an old copy, if all other
// nodes have reported their topologies. Otherwise a later topology may exist, and the node starts
// as it does during an outage of the store.
func (s *Server) repairRollback(ctx context.Context, best *core.Topology, replies []*helloReply) error {
	for m := range nodesOf(best) {
		reported := slices.ContainsFunc(replies, func(h *helloReply) bool { return h.Self.GetName() == m.Name && h.topology != nil })
		if !reported && m.Name != s.opts.Self.Name {
			return s.setView(best, 0)
		}
	}
	return s.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		if t.Epoch < best.Epoch {
			return best
		}
		return nil
	})
}

// moveStaleMemberAside renames the etcd member's directory if the node's directory is a stale copy,
// because that member has forgotten Raft votes and log entries. It keeps a sole member, which has
// the only copy of the metadata.
func (s *Server) moveStaleMemberAside(best *core.Topology, replies []*helloReply) error {
	if s.stored.Identity == nil || best == nil || !s.isStale(replies) || !s.opts.Metadata.HasMember() || len(best.MetadataEndpoints) < 2 {
		return nil
	}
	return s.opts.Metadata.MoveAside(s.stored.Incarnation)
}

// isStale reports whether the replies show that the node's directory is an old copy.
func (s *Server) isStale(replies []*helloReply) bool {
	return s.stored.IsStale(withReplies(recovery.ClusterInfo{}, replies))
}

// withReplies returns info with the latest incarnation, reaping round and hand-off of this node
// that it or any reply knows of.
func withReplies(info recovery.ClusterInfo, replies []*helloReply) recovery.ClusterInfo {
	for _, h := range replies {
		info.Incarnation, info.MinStoreEpoch = max(info.Incarnation, h.KnownIncarnation), max(info.MinStoreEpoch, h.ReapFloor)
		if h.HandOffEnd > info.HandOff.End {
			info.HandOff = core.HandOff{Stage: h.HandOffStage, End: h.HandOffEnd}
		}
	}
	return info
}

// discover queries the other nodes of the node's cluster and returns their replies. If the node has
// no cached topology, discover retries until a peer supplies one. A node of another cluster counts
// as a node that is down.
func (s *Server) discover(ctx context.Context, last *core.Topology, cluster string) ([]*helloReply, error) {
	var v *View
	if last != nil {
		v = newView(last, 0)
	}
	for attempt := 0; len(s.Peers.startAddrs(v, attempt)) > 0; attempt++ {
		list, failed := s.Peers.helloAll(ctx, s.Peers.startAddrs(v, attempt), cluster, false)
		if last == nil && errors.Is(failed, version.ErrIncompatible) {
			return nil, failed
		}
		if newestTopology(last, list) != nil {
			return list, nil
		}
		if failed == nil {
			failed = errors.New("the nodes that responded do not have that information yet")
		}
		if err := s.waitToRetry(ctx, attempt, "waiting for a node of the cluster", failed); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// register adds the node to the topology if it is not there yet, and adopts the member entry for
// its name. It fails if another running node has that name, or if the node was removed from the
// cluster.
func (s *Server) register(ctx context.Context) error {
	for {
		v := s.View()
		if err := s.checkRemoved(v.Topology); err != nil {
			return err
		}
		if m, ok := v.ByName(s.opts.Self.Name); ok {
			if topology.IsExpelled(v.Topology, m.ID) {
				return fmt.Errorf("a forced recovery is still removing the lost node %s: start this node when kvctl cluster status shows no change", m.Name)
			}
			own := s.Self()
			if m.Addr != own.Addr {
				h, err := s.Peers.hello(ctx, m.Addr, v.Topology.ClusterID, false)
				if err == nil && h.ClusterId != "" && h.Self.GetName() == m.Name && !s.Peers.isSelf(h) {
					return fmt.Errorf("node %s is already running at %s: give this node a different name", m.Name, m.Addr)
				}
			}
			m.Addr, m.HTTP = own.Addr, own.HTTP
			s.self.Store(&m)
			return nil
		}
		if s.stored.Identity != nil {
			_, err := recovery.Decide(s.stored, s.opts.Self.Name, recovery.ClusterInfo{ClusterID: v.Topology.ClusterID})
			return err
		}
		self := s.Self()
		self.AutoJoin = len(v.Topology.Members) < v.Topology.Replicas && s.mayHoldData(ctx, v.Topology)
		if err := s.UpdateTopology(ctx, func(t *core.Topology) *core.Topology { return topology.AddNode(t, self) }); err != nil {
			return fmt.Errorf("join cluster %s: %w", v.Topology.ClusterID, err)
		}
		s.justJoined = true
	}
}

// checkRemoved returns an error if t or an earlier topology has removed this node. t may be nil.
// It records a removal in the store, so that the node does not start again from its cached topology
// or its old etcd member while the other nodes are unreachable.
func (s *Server) checkRemoved(t *core.Topology) error {
	id := s.stored.Identity
	if s.started.Load() {
		id = &recovery.Identity{ClusterID: t.ClusterID, ID: s.Self().ID, Name: s.opts.Self.Name}
	}
	switch {
	case id == nil:
		return nil
	case s.stored.Removed:
	case t == nil || t.ClusterID != id.ClusterID || !topology.IsExpelled(t, id.ID):
		return nil
	default:
		logError(s.opts.Logger, "failed to record the removal of this node", recovery.MarkRemoved(s.Store()))
	}
	return fmt.Errorf("node %s was removed from cluster %s: to rejoin, start it with an empty directory", id.Name, id.ClusterID)
}

// mayHoldData reports whether a member of t has keys, or no member answers.
func (s *Server) mayHoldData(ctx context.Context, t *core.Topology) bool {
	replies, _ := s.Peers.helloAll(ctx, addrsOf(t.Members), t.ClusterID, false) // each member has all keys
	return len(replies) == 0 || slices.ContainsFunc(replies, func(h *helloReply) bool { return h.HoldsData })
}

// startIncarnation checks the store against the cluster's record of this node, and replaces the
// store if it is stale. It then allocates a new incarnation and announces it.
func (s *Server) startIncarnation(ctx context.Context) error {
	floor, replies, err := s.decideStart(ctx)
	if err != nil {
		return err
	}
	if s.Decision.MoveAside {
		if err := s.moveStoreAside(); err != nil {
			return err
		}
		if err := s.opts.Metadata.MoveAside(s.stored.Incarnation); err != nil {
			return err
		}
	}
	s.EtcdGate.release(ctx, s.Topology(), replies)
	store := s.Store()
	if err := s.recordLoss(); err != nil {
		return err
	}
	m := s.Self()
	identity := recovery.Identity{ClusterID: s.Topology().ClusterID, ID: m.ID, Name: m.Name}
	if s.actorEpochs, err = recovery.MarkStarted(store, identity, s.Decision.Rebuild, s.opts.Sync, floor); err != nil {
		return err
	}
	if s.Recovery, err = recovery.OpenTracker(store); err != nil {
		return err
	}
	if s.Clock, err = hlc.Open(store, s.Time.Wall); err != nil {
		return err
	}
	m.Incarnation = s.actorEpochs.Incarnation()
	s.self.Store(&m)
	return s.announceIncarnation(ctx)
}

// recordDroppedTail carries out step 2 of the overview in recovery/dropped_tail.go.
func (s *Server) recordDroppedTail() error {
	reporter, ok := s.opts.Store.(recovery.TailReporter)
	if !ok || mutants.Enabled(mutants.IgnoreDroppedTail) {
		return nil
	}
	if dropped, err := reporter.HasDroppedTail(); err != nil || !dropped {
		return err
	}
	s.opts.Logger.Warn("the store has dropped a torn or damaged tail, which may have held acknowledged writes; " +
		"the node neither votes nor serves reads until it has merged with all other replicas")
	if err := errors.Join(topology.ForgetProgress(s.Store()), recovery.MarkDroppedTail(s.Store())); err != nil {
		return err
	}
	return reporter.ClearDroppedTail()
}

// recordLoss carries out step 1 of the overview in repair/loss.go.
func (s *Server) recordLoss() error {
	if !s.Decision.Lost {
		return nil
	}
	loss := &recovery.Loss{}
	if s.Decision.MoveAside {
		loss.StaleIncarnation = s.stored.Incarnation
	} else if s.stored.Loss != nil { // an interrupted start may have moved an old copy aside
		loss.StaleIncarnation = s.stored.Loss.StaleIncarnation
	}
	return recovery.MarkLoss(s.Store(), loss)
}

// moveStoreAside replaces a stale store with an empty one.
func (s *Server) moveStoreAside() error {
	s.store.Store(nil)
	empty, err := s.opts.ReplaceStore(s.stored.Incarnation)
	if err == nil {
		s.setStore(empty)
	}
	return err
}

// queryLastIncarnation asks the peers for their records of this node, and returns all replies. It
// may ask only the node's neighbors, unless askAll is set.
//
// If the cluster has other nodes, it retries until the metadata store or a peer that knows this
// node has responded. Otherwise an old copy could go undetected and reuse an incarnation. A reply
// from a starting peer that does not know the cluster yet does not count.
func (s *Server) queryLastIncarnation(ctx context.Context, askAll bool) (replies []*helloReply, err error) {
	for attempt := 0; ; attempt++ {
		v := s.View()
		addrs := s.Peers.startAddrs(v, attempt)
		confirmed := s.isConfirmed(v)
		if askAll || !confirmed { // the node's neighbors may have been restored from old copies too
			addrs = s.Peers.peerAddrs(v.Topology)
		}
		list, failed := s.Peers.helloAll(ctx, addrs, v.Topology.ClusterID, false)
		replies = append(replies, list...)
		if err := s.adoptFromPeers(list); err != nil {
			return nil, err
		}
		if v := s.View(); v.IsRemoved(s.Self().ID) { // no peer will ever know this node
			return nil, fmt.Errorf("node %s was removed from cluster %s while it was starting: to rejoin, start it with an empty directory",
				s.opts.Self.Name, v.Topology.ClusterID)
		}
		if len(v.Others(s.Self().ID)) == 0 || s.isKnownTo(list) || confirmed {
			return replies, nil
		}
		metaErr := s.retryMetadata(ctx)
		if errors.Is(metaErr, version.ErrIncompatible) || errors.Is(metaErr, core.ErrOtherCluster) {
			return nil, metaErr
		}
		const waiting = "waiting for the metadata store or another node to report this node's last incarnation; " +
			"if they are lost for good, run kvctl cluster recover"
		if err := s.waitToRetry(ctx, attempt, waiting, errors.Join(metaErr, failed)); err != nil {
			return nil, err
		}
	}
}

// isConfirmed reports whether v comes from a metadata store that is still available.
func (s *Server) isConfirmed(v *View) bool { return v.revision > 0 && s.opts.Metadata.Stale() == nil }

// adoptFromPeers adopts the newest topology in replies, if it is newer than the node's view. It
// fails if that topology shows that the node was removed.
func (s *Server) adoptFromPeers(replies []*helloReply) error {
	if t := newestTopology(s.Topology(), replies); t.Epoch > s.epoch() {
		return errors.Join(s.checkRemoved(t), s.setView(t, 0))
	}
	return nil
}

// retryMetadata adopts the topology in the metadata store, which may have become available since
// findCluster.
func (s *Server) retryMetadata(ctx context.Context) error {
	if err := s.EtcdGate.Reason(); err != nil {
		return err
	}
	ctx, cancel := s.sched.WithTimeout(ctx, tick) // a peer may answer first
	defer cancel()
	return s.UpdateTopology(ctx, func(*core.Topology) *core.Topology { return nil })
}

// isKnownTo reports whether any reply is from a peer that knows this node and therefore tracks its
// incarnations.
func (s *Server) isKnownTo(list []*helloReply) bool {
	id := s.Self().ID
	return slices.ContainsFunc(list, func(h *helloReply) bool { return h.KnownId == id })
}

// announceIncarnation sends the new incarnation to the metadata store and the other nodes. It
// retries until at least one of them has recorded it.
func (s *Server) announceIncarnation(ctx context.Context) error {
	for attempt := 0; ; attempt++ {
		metaErr := s.recordStart(ctx)
		v := s.View()
		addrs := s.Peers.startAddrs(v, 0)
		if metaErr != nil { // the topology does not carry the incarnation to the other nodes
			addrs = s.Peers.peerAddrs(v.Topology)
		}
		list, failed := s.Peers.helloAll(ctx, addrs, v.Topology.ClusterID, true)
		if metaErr == nil || s.isKnownTo(list) || len(v.Others(s.Self().ID)) == 0 {
			return nil
		}
		const waiting = "waiting for the metadata store or another node to record this node's new incarnation"
		if err := s.waitToRetry(ctx, attempt, waiting, errors.Join(metaErr, failed)); err != nil {
			return err
		}
	}
}

// recordStart writes this node's incarnation and addresses to the metadata store, unless they are
// already there. It fails while the node's etcd member is held; see showsLostIncarnation.
func (s *Server) recordStart(ctx context.Context) error {
	if err := s.EtcdGate.Reason(); err != nil {
		return err
	}
	return s.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		if next, changed := topology.RecordStart(t, s.selfWithSerial()); changed {
			return next
		}
		return nil
	})
}

// selfWithSerial is like Self, but reflects a renewal of the node's certificate.
func (s *Server) selfWithSerial() core.Member {
	self := s.Self()
	if s.opts.Serial != nil {
		self.Serial = s.opts.Serial()
	}
	return self
}
