package node

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/gossip"
	"github.com/cambiumdb/cambium/distrib/internal/meta"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

const (
	// tick is the interval of the background loops.
	tick = time.Second
	// repairChunkTokens is the largest token range that is repaired in one exchange, 1/64 of the
	// ring.
	repairChunkTokens = uint64(1) << 58
)

// startBackground starts the loops that run until the node stops.
func (n *Node) startBackground() {
	ctx, cancel := context.WithCancel(context.Background())
	n.cancelBackground = cancel
	n.onClose(func() error { n.stopBackground(); return nil })
	watch, unwatch := context.WithCancel(ctx)
	n.loops.Go(func() { n.meta.Watch(watch, n.onTopology) })
	n.loops.Go(func() { n.rebalancer.Load().Run(ctx) })
	n.loops.Go(func() { n.runPeriodically(ctx, n.topologyWake, n.syncWithPeers) })
	n.loops.Go(func() { n.runPeriodically(ctx, nil, n.publishStart) })
	n.loops.Go(func() {
		n.runPeriodically(ctx, nil, func(context.Context) {
			n.logError("failed to persist the hybrid logical clock", n.clock.ExtendCeiling())
		})
	})
	n.loops.Go(func() { n.runPeriodically(ctx, n.hintsWake, n.deliverHints) })
	n.loops.Go(func() { n.repairLoop(ctx) })
	n.loops.Go(func() { n.restoreRegisters(ctx) })
	n.loops.Go(func() {
		defer unwatch()
		n.runPeriodically(ctx, nil, func(ctx context.Context) {
			if n.hasLeft() {
				unwatch()
				return
			}
			n.reconcileEtcd(ctx)
		})
	})
}

func (n *Node) stopBackground() {
	n.cancelBackground()
	n.loops.Wait()
}

// runPeriodically calls f immediately, then on every tick and every signal on wake, until ctx is
// done. wake may be nil.
func (n *Node) runPeriodically(ctx context.Context, wake <-chan struct{}, f func(ctx context.Context)) {
	t := time.NewTicker(tick)
	defer t.Stop()
	for {
		f(ctx)
		select {
		case <-t.C:
		case <-wake:
		case <-ctx.Done():
			return
		}
	}
}

// logError logs err at error level, unless it is nil.
func (n *Node) logError(msg string, err error) {
	if err != nil {
		n.cfg.Logger.Error(msg, "error", err)
	}
}

// onTopology handles a topology from the metadata store or from a peer.
func (n *Node) onTopology(t *core.Topology, revision int64) {
	before := n.view()
	n.logError("failed to adopt a new topology", n.setView(t, revision))
	if n.view() != before {
		n.refreshTopology() // gossip the new epoch promptly, because other nodes wait for it
	}
}

// publishStart records this node's incarnation and address in the metadata store, if the store was
// unavailable at startup.
func (n *Node) publishStart(ctx context.Context) {
	if _, changed := topology.RecordStart(n.view().topology, *n.self.Load()); changed && n.meta.Stale() == nil {
		_ = n.recordStart(ctx) // retried on the next tick
	}
}

// syncWithPeers gossips this node's state. If a peer has a newer topology or is missing from
// gossip, it also contacts the peers directly to fetch the topology and reconnect gossip.
func (n *Node) syncWithPeers(ctx context.Context) {
	v, p := n.view(), n.components
	state := gossip.State{Epoch: n.rebalancer.Load().OldestEpoch(), Incarnation: n.actorEpochs.Incarnation(), DataBytes: uint64((*n.store.Load()).DiskBytes())}
	for _, k := range p.hints.Backlogs() {
		state.HintBytes += uint64(k.Bytes)
	}
	p.gossip.SetState(state)
	n.pruneRemovedNodes(v)
	members := p.gossip.Members()
	// Record every peer's incarnation. The few nodes that a peer announced it to may be down when
	// the peer next asks for it.
	for _, g := range members {
		if g.Node != 0 && g.State.Incarnation > 0 {
			n.logError("failed to record a peer's incarnation", recovery.RecordPeerIncarnation(*n.store.Load(), g.Node, g.State.Incarnation))
		}
	}
	missing := slices.ContainsFunc(v.others(n.self.Load().ID), func(m core.Member) bool {
		return !slices.ContainsFunc(members, func(g gossip.Member) bool { return g.Node == m.ID && g.Liveness != core.Down && g.Addr != "" })
	})
	lagging := slices.ContainsFunc(members, func(g gossip.Member) bool { return g.State.Epoch > v.topology.Epoch })
	if !missing && !lagging {
		return
	}
	// Failures are retried on the next tick.
	list, _ := n.helloAll(ctx, n.peerAddrs(v.topology), v.topology.ClusterID, false)
	if t := newestTopology(nil, list); t != nil {
		n.onTopology(t, 0)
	}
	if missing {
		_ = p.gossip.Join(seedsOf(list)) // also retried on the next tick
	}
}

// pruneRemovedNodes releases the state kept for nodes that are no longer in the cluster.
func (n *Node) pruneRemovedNodes(v *view) {
	n.components.hints.PruneTargets(v.isRemoved)
	n.components.gossip.Prune(v.isRemoved)
	n.conns.prune(v)
}

// hasLeft reports whether this node has been removed from the cluster and has no etcd member left.
// Such a node can return only with an empty directory, so it stops watching the metadata, which
// would only fill its log with errors.
func (n *Node) hasLeft() bool {
	if !n.view().isRemoved(n.self.Load().ID) || meta.HasMember(n.metaDir()) {
		return false
	}
	if !n.left.Swap(true) {
		n.cfg.Logger.Info("the node has left the cluster and can be stopped", "node", n.cfg.Name)
	}
	return true
}

// reconcileEtcd makes the next change to the membership of the embedded etcd, if one is needed, and
// publishes the voters' endpoints in the topology.
func (n *Node) reconcileEtcd(ctx context.Context) {
	t := n.view().topology
	staying := t.Members
	if t.Change != nil {
		staying = t.Change.Next
	}
	var names []string
	for _, m := range staying {
		if slices.ContainsFunc(t.Members, func(is core.Member) bool { return is.ID == m.ID }) {
			names = append(names, m.Name)
		}
	}
	endpoints, err := n.metaStore.Reconcile(ctx, names, func(name string) bool { _, ok := n.view().byName(name); return ok })
	if err == nil && len(endpoints) > 0 && !slices.Equal(endpoints, t.MetadataEndpoints) {
		err = n.updateTopology(ctx, func(t *core.Topology) *core.Topology {
			if slices.Equal(endpoints, t.MetadataEndpoints) {
				return nil
			}
			next := *t
			next.MetadataEndpoints = endpoints
			return &next
		})
	}
	if err != nil && ctx.Err() == nil {
		n.cfg.Logger.Debug("failed to reconcile etcd membership", "error", err)
	}
}

// wakeHints triggers hinted handoff without waiting for the next tick.
func (n *Node) wakeHints() {
	select {
	case n.hintsWake <- struct{}{}:
	default:
	}
}

// deliverHints sends stored hints to the target nodes that are reachable again. If a target has
// left the cluster or no longer owns a key, the hint goes to the key's current owners.
func (n *Node) deliverHints(ctx context.Context) {
	p := n.components
	for _, k := range p.hints.Backlogs() {
		v := n.view()
		_, member := v.members[k.Target]
		if member && p.gossip.Liveness(k.Target) == core.Down {
			continue
		}
		sent, err := p.hints.Drain(ctx, k.Target, func(key []byte, record core.Record) error {
			return n.rebalancer.Load().DeliverHint(ctx, k.Target, key, record)
		})
		if sent > 0 || err != nil {
			n.cfg.Logger.Info("hinted handoff", "node", v.displayName(k.Target), "records", sent, "error", err)
		}
	}
}

// owners returns the IDs of the replicas of token t.
func owners(r *ring.Ring, t ring.Token) (ids []uint64) {
	for _, i := range r.Replicas(t) {
		ids = append(ids, r.Node(i).ID)
	}
	return ids
}

// rebuildState returns the node's pending rebuild, or RebuildNone if its data is complete.
func (n *Node) rebuildState() recovery.Rebuild { return *n.rebuild.Load() }

// setRebuildState durably changes the node's rebuild state.
func (n *Node) setRebuildState(r recovery.Rebuild) error {
	if err := recovery.MarkRebuild(*n.store.Load(), r); err != nil {
		return err
	}
	n.rebuild.Store(&r)
	return nil
}

// repairLoop repairs dirty ranges on every tick. During a rebuild it retries faster at first,
// because the node cannot serve reads until the rebuild completes.
func (n *Node) repairLoop(ctx context.Context) {
	const fastAttempts = 50
	for attempts := 0; ; attempts++ {
		n.repairDirty(ctx)
		wait := tick
		if n.rebuildState() != recovery.RebuildNone && attempts < fastAttempts {
			wait = tick / 10
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return
		}
	}
}

// awaitRebuild waits up to rebuildWait for the rebuild to complete. It does not wait longer,
// because the rebuild may need a node that is down, and this node can do everything except serve
// reads from its own replica in the meantime.
func (n *Node) awaitRebuild(ctx context.Context) {
	for end := time.Now().Add(rebuildWait); n.rebuildState() != recovery.RebuildNone && time.Now().Before(end) && ctx.Err() == nil; {
		time.Sleep(rebuildWait / 300)
	}
}

// rebuildWait limits how long Start waits for a rebuild.
const rebuildWait = 3 * time.Second

// repairDirty repairs every dirty range with its replicas. If that covers all the data that the
// node was missing, repairDirty ends the rebuild.
func (n *Node) repairDirty(ctx context.Context) {
	p := n.components
	mode, rebuilt := n.rebuildState(), true
	if mode == recovery.RebuildFromAll && !n.epochPropagated() {
		return
	}
	for next, more := uint64(0), true; more; {
		s, ok := p.dirty.Next(next)
		if !ok {
			break
		}
		s.Last = min(s.Last, s.First|(repairChunkTokens-1))
		p.dirty.BeginRepair(s)
		all, own, err := n.repairRange(ctx, s, mode)
		if err != nil {
			n.cfg.Logger.Info("could not repair a dirty range; will retry", "error", err)
		}
		n.logError("failed to record the result of a repair", p.dirty.EndRepair(all, s))
		rebuilt = rebuilt && own
		next = s.Last + 1
		more = next != 0 && ctx.Err() == nil
	}
	if mode != recovery.RebuildNone && rebuilt && ctx.Err() == nil {
		n.logError("failed to record the end of the rebuild", n.setRebuildState(recovery.RebuildNone))
		n.cfg.Logger.Info("rebuild complete: the node holds all that it should and now serves reads")
	}
}

// epochPropagated reports whether every other node has this node's topology and has finished all
// operations under older ones. If so, no in-flight write can omit this node.
func (n *Node) epochPropagated() bool {
	v := n.view()
	members := n.components.gossip.Members()
	return !slices.ContainsFunc(v.others(n.self.Load().ID), func(m core.Member) bool {
		return !slices.ContainsFunc(members, func(g gossip.Member) bool { return g.Node == m.ID && g.State.Epoch >= v.topology.Epoch })
	})
}

// markOwnedDirty marks every range that this node replicates as dirty.
func (n *Node) markOwnedDirty(dirty *antientropy.DirtySet) error {
	own, _ := n.segments(antientropy.TokenRange{Last: math.MaxUint64})
	list := make([]antientropy.TokenRange, len(own))
	for i, s := range own {
		list[i] = antientropy.TokenRange{First: s.First.Hi, Last: s.Last.Hi}
	}
	return dirty.MarkRange(list...)
}

// segments returns the ring segments that overlap s, split into those that this node replicates and
// the others.
func (n *Node) segments(s antientropy.TokenRange) (own, others []ring.Segment) {
	for _, segment := range n.view().keys.ReadRing().Segments() {
		switch first, last := max(s.First, segment.First.Hi), min(s.Last, segment.Last.Hi); {
		case first > last:
		case slices.Contains(segment.Nodes, n.self.Load().ID):
			own = append(own, segment)
		default:
			others = append(others, segment)
		}
	}
	return own, others
}

// repairRange synchronizes the replicas of s. It starts with the segments that this node
// replicates. It then repairs the other segments, where it may have coordinated a write that did
// not reach every replica.
//
// all reports that no replica was skipped for being down. own reports that the node's own segments
// were repaired well enough for the rebuild mode: with all replicas, or for RebuildFromLive with at
// least one other replica.
func (n *Node) repairRange(ctx context.Context, s antientropy.TokenRange, mode recovery.Rebuild) (all, own bool, err error) {
	_, release := n.rebalancer.Load().View() // records must not move under an outdated topology
	defer release()
	mine, others := n.segments(s)
	all, some, err := n.repairSegments(ctx, s, mine, mode == recovery.RebuildFromLive)
	if err != nil {
		return false, false, err
	}
	own = all || mode == recovery.RebuildFromLive && some
	rest, _, err := n.repairSegments(ctx, s, others, false)
	return all && rest, own, err
}

// repairSegments repairs the part of s within each segment. It skips a segment that has a replica
// down, unless allowPartial is set and at least two replicas are up.
//
// all reports that no replica was down. some reports that every segment with a replica down still
// had at least two replicas up.
func (n *Node) repairSegments(ctx context.Context, s antientropy.TokenRange, list []ring.Segment, allowPartial bool) (all, some bool, err error) {
	all, some = true, true
	for _, segment := range list {
		nodes := slices.DeleteFunc(slices.Clone(segment.Nodes), func(id uint64) bool { return n.components.gossip.Liveness(id) == core.Down })
		if len(nodes) < len(segment.Nodes) {
			all, some = false, some && len(nodes) > 1
			if !allowPartial || len(nodes) < 2 {
				continue
			}
		}
		first, last := max(s.First, segment.First.Hi), min(s.Last, segment.Last.Hi)
		if _, err := antientropy.Exchange(ctx, timeoutTransport{n.components.client}, nodes, first, last, antientropy.Options{}); err != nil {
			return false, false, err
		}
	}
	return all, some, nil
}
