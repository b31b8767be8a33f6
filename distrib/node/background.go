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
	// tick is how often the node looks whether there is something to do.
	tick = time.Second
	// repairChunkTokens is how many tokens are compared at a time: a 64th of the ring.
	repairChunkTokens = uint64(1) << 58
)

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
		n.runPeriodically(ctx, nil, func(context.Context) { n.logError("clock", n.clock.ExtendCeiling()) })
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

// runPeriodically calls f each tick, and when woken.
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

func (n *Node) logError(msg string, err error) {
	if err != nil {
		n.cfg.Logger.Error(msg, "error", err)
	}
}

func (n *Node) onTopology(t *core.Topology, revision int64) {
	before := n.view()
	n.logError("topology", n.setView(t, revision))
	if n.view() != before {
		n.refreshTopology() // others wait to hear that it is known here
	}
}

// publishStart tells the metadata of the start of this node, and where it is, if that did not answer then.
func (n *Node) publishStart(ctx context.Context) {
	if _, changed := topology.RecordStart(n.view().topology, *n.self.Load()); changed && n.meta.Stale() == nil {
		_ = n.recordStart(ctx) // it is tried again
	}
}

// syncWithPeers tells others the node's state, and looks for a newer topology and for nodes that it does not hear of.
func (n *Node) syncWithPeers(ctx context.Context) {
	v, p := n.view(), n.components
	state := gossip.State{Epoch: n.rebalancer.Load().OldestEpoch(), Incarnation: n.actorEpochs.Incarnation(), DataBytes: uint64((*n.store.Load()).DiskBytes())}
	for _, k := range p.hints.Backlogs() {
		state.HintBytes += uint64(k.Bytes)
	}
	p.gossip.SetState(state)
	n.pruneRemovedNodes(v)
	members := p.gossip.Members()
	for _, g := range members { // whom it has told of its start may be down when it is to hear of that
		if g.Node != 0 && g.State.Incarnation > 0 {
			n.logError("start of another node", recovery.RecordPeerIncarnation(*n.store.Load(), g.Node, g.State.Incarnation))
		}
	}
	missing := slices.ContainsFunc(v.others(n.self.Load().ID), func(m core.Member) bool {
		return !slices.ContainsFunc(members, func(g gossip.Member) bool { return g.Node == m.ID && g.Liveness != core.Down && g.Addr != "" })
	})
	lagging := slices.ContainsFunc(members, func(g gossip.Member) bool { return g.State.Epoch > v.topology.Epoch })
	if !missing && !lagging {
		return
	}
	list, _ := n.helloAll(ctx, n.peerAddrs(v.topology), v.topology.ClusterID, false) // who does not answer is asked again
	if t := newestTopology(nil, list); t != nil {
		n.onTopology(t, 0)
	}
	if missing {
		_ = p.gossip.Join(seedsOf(list)) // likewise
	}
}

// pruneRemovedNodes drops what is kept of nodes that are no more in the cluster.
func (n *Node) pruneRemovedNodes(v *view) {
	n.components.hints.PruneTargets(v.isRemoved)
	n.components.gossip.Prune(v.isRemoved)
	n.conns.prune(v)
}

// hasLeft reports whether the node is no more one of the cluster. It may come back with an empty directory only, so it does
// not follow the ring metadata any more, which would be all over its log.
func (n *Node) hasLeft() bool {
	if !n.view().isRemoved(n.self.Load().ID) || meta.HasMember(n.metaDir()) {
		return false
	}
	if !n.left.Swap(true) {
		n.cfg.Logger.Info("the node has left the cluster: it can be stopped", "node", n.cfg.Name)
	}
	return true
}

// reconcileEtcd does the next thing for the ring metadata to be kept where it should be, and tells all where it is.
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
		n.cfg.Logger.Debug("seat of the ring metadata", "error", err)
	}
}

// wakeHints has hints handed over at once.
func (n *Node) wakeHints() {
	select {
	case n.hintsWake <- struct{}{}:
	default:
	}
}

// deliverHints gives nodes that are back what was kept for them. Who is not a key's any more, or no more, gets nothing: those
// who hold the key now do.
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
			n.cfg.Logger.Info("hints handed over", "node", v.displayName(k.Target), "records", sent, "error", err)
		}
	}
}

func owners(r *ring.Ring, t ring.Token) (ids []uint64) {
	for _, i := range r.Replicas(t) {
		ids = append(ids, r.Node(i).ID)
	}
	return ids
}

// rebuildState says whether the node may lack something.
func (n *Node) rebuildState() recovery.Rebuild { return *n.rebuild.Load() }

// setRebuildState notes whether the node may lack something.
func (n *Node) setRebuildState(r recovery.Rebuild) error {
	if err := recovery.MarkRebuild(*n.store.Load(), r); err != nil {
		return err
	}
	n.rebuild.Store(&r)
	return nil
}

// repairLoop compares now and then, and at first often where the node's reads wait for it.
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

// awaitRebuild waits until the node's reads count, for some seconds at most: with another node down it may take until
// that is back, and meanwhile this one can do all else.
func (n *Node) awaitRebuild(ctx context.Context) {
	for end := time.Now().Add(rebuildWait); n.rebuildState() != recovery.RebuildNone && time.Now().Before(end) && ctx.Err() == nil; {
		time.Sleep(rebuildWait / 300)
	}
}

// rebuildWait is how long the start of a node waits to be refilled.
const rebuildWait = 3 * time.Second

// repairDirty compares what may differ with the others that hold it. Once all was compared the node's reads count.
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
			n.cfg.Logger.Info("ranges that may differ could not be compared yet", "error", err)
		}
		n.logError("ranges that were compared", p.dirty.EndRepair(all, s))
		rebuilt = rebuilt && own
		next = s.Last + 1
		more = next != 0 && ctx.Err() == nil
	}
	if mode != recovery.RebuildNone && rebuilt && ctx.Err() == nil {
		n.logError("refill", n.setRebuildState(recovery.RebuildNone))
		n.cfg.Logger.Info("the node holds all that it should: its reads count")
	}
}

// epochPropagated reports whether all members know the topology of this node, and nothing goes on there under an older one: so no
// write is under way that leaves this node out.
func (n *Node) epochPropagated() bool {
	v := n.view()
	members := n.components.gossip.Members()
	return !slices.ContainsFunc(v.others(n.self.Load().ID), func(m core.Member) bool {
		return !slices.ContainsFunc(members, func(g gossip.Member) bool { return g.Node == m.ID && g.State.Epoch >= v.topology.Epoch })
	})
}

// markOwnedDirty marks all that the node holds: it may differ from what others hold.
func (n *Node) markOwnedDirty(dirty *antientropy.DirtySet) error {
	own, _ := n.segments(antientropy.TokenRange{Last: math.MaxUint64})
	list := make([]antientropy.TokenRange, len(own))
	for i, s := range own {
		list[i] = antientropy.TokenRange{First: s.First.Hi, Last: s.Last.Hi}
	}
	return dirty.MarkRange(list...)
}

// segments are those of slots: what this node holds, and what others do.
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

// repairRange makes those who hold tokens hold the same: first of what this node holds, and then of what it does not, since it may have
// written there for a client. all: nobody was left out since he is down. own: so it is of what the node holds, or with RefillUp it
// was compared with another at least.
func (n *Node) repairRange(ctx context.Context, s antientropy.TokenRange, mode recovery.Rebuild) (all, own bool, err error) {
	_, release := n.rebalancer.Load().View() // records are carried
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

// repairSegments compares slots within stretches. Those of which a node is down are left out, unless partly asks for
// the comparison of the others, if there is more than one. all: no node was down. some: more than one was not, of each.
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
