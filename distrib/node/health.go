package node

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// Ready returns nil while the node can serve clients. Otherwise the error lists the critical
// problems: the node is starting or shutting down, its clock is wrong, its disk is full or failing,
// its data is damaged, or it cannot reach a quorum for some keys. The /readyz endpoint reports the
// same.
func (n *Node) Ready() error {
	var errs []error
	_, problems := health.Readiness(n.localProblems(), false)
	for _, p := range problems {
		if p.Severity == health.Critical {
			errs = append(errs, errors.New(p.String()))
		}
	}
	return errors.Join(errs...)
}

// serves is like Ready, but ignores the problems that all nodes share.
func (n *Node) serves() bool {
	ready, _ := health.Readiness(n.ownProblems(), true)
	return ready
}

// localProblems returns the node's own problems and those of the cluster as the node sees it.
func (n *Node) localProblems() []health.Problem {
	if !n.ready.Load() {
		return n.ownProblems()
	}
	return append(n.ownProblems(), n.clusterState().Problems()...)
}

// ownProblems returns the problems that only this node can detect. It never blocks on the disk or
// the network, and may be called at any time.
func (n *Node) ownProblems() (list []health.Problem) {
	add := func(kind health.Kind, format string, args ...any) {
		list = append(list, health.New(kind, format, args...).On(n.cfg.Name))
	}
	if !n.ready.Load() {
		add(health.NotServing, "the node is %s", cmp.Or(n.activity.get(), "starting or shutting down"))
		return list
	}
	s := n.server
	if topology.IsExpelled(s.View().Topology, s.Self().ID) {
		add(health.NotServing, "the node has left the cluster and can be stopped")
		return list
	}
	for _, p := range n.storage.Load().problems(s.Repairer.StorageHealth(), s.StoreMonitor.Speed(), n.reserve.Full(), n.cfg.RepairInterval, time.Now()) {
		list = append(list, p.On(n.cfg.Name))
	}
	if err := n.clockError(); err != nil {
		add(health.ClockSkewed, "%v", err)
	}
	if detail := s.Peers.Conflict(); detail != "" {
		add(health.ClusterConflict, "%s", detail)
	}
	if s.CreatesClusterIfEmptied() && len(s.View().Members) > 1 {
		add(health.JoinMissing, "with bootstrap-expect 1 and no other node in join, the node would create a new cluster if its disk were emptied")
	}
	if err := cmp.Or(s.EtcdGate.Reason(), n.metadataError()); err != nil {
		add(health.MetadataUnavailable, "%v", err)
	} else if n.meta.store.Joining(n.etcdCandidates(s.View().Topology)) {
		add(health.MetadataDegraded, "the node's etcd member does not vote yet, so etcd may not survive the loss of another node")
	}
	if p, ok := s.RebuildProblem(); ok {
		list = append(list, p.On(n.cfg.Name))
	}
	if s.DroppedTail() {
		add(health.TailDropped, "the node dropped a torn or damaged WAL tail at its start; writes in it that no other replica has may be lost")
	}
	if s.Recovery.State().HasRecords() && s.Repairer.Pending() {
		add(health.RepairPending, "the node has yet to repair %d of 65536 slots, whose replicas may differ", s.Dirty.Count())
	}
	var targets []string
	for _, id := range s.HintSender.PendingTargets() {
		targets = append(targets, s.NameOf(id))
	}
	if len(targets) > 0 {
		add(health.HintsPending, "the node holds undelivered writes for %s", strings.Join(targets, ", "))
	}
	if stalls := s.Stalls.List(); len(stalls) > 0 {
		add(health.BacklogStalled, "%s", strings.Join(stalls, "; "))
	}
	if c, problem := s.View().Topology.Change, s.Rebalancer.Problem(); c != nil && problem != "" {
		add(health.ChangeBlocked, "change %s: %s", c.ID, problem)
	}
	if n.cfg.security != nil {
		if n.isRevoked() {
			list = append(list, revokedProblem(n.cfg.Name, n.serial()))
		}
		if names, _ := n.rotationBlockers.Load().(string); names != "" {
			add(health.GossipKeyOverdue, "the rotation of the gossip key is waiting for %s to confirm a revocation", names)
		}
		if at, due := n.cfg.security.Expiry(); time.Until(at) <= 0 {
			add(health.CertificateExpired, "the certificate or its CA expired at %s", at.UTC().Format(time.RFC3339))
		} else if due != nil {
			add(health.CertificateExpiring, "the %s certificate %q expires at %s", due.Kind, due.Name, due.Until.Format(time.RFC3339))
		}
	}
	return list
}

func revokedProblem(node, serial string) health.Problem {
	return health.New(health.CertificateRevoked, "the certificate %s is revoked, so the other nodes refuse this node", serial).On(node)
}

// describe completes the state that the node gossips.
func (n *Node) describe(s *core.NodeState) {
	s.Release, s.RESP = release(), n.redis.addr
	s.Problems = health.Encode(n.ownProblems(), core.MaxProblemBytes-len(s.RESP))
}

// clusterState returns what this node knows about the members and the joining nodes.
func (n *Node) clusterState() health.Cluster {
	s := n.server
	t, peers, offsets := s.View().Topology, s.Gossip.Members(), s.Time.Offsets()
	c := health.Cluster{Topology: t, Ring: s.ReadRing(), Now: time.Now(), MaxClockOffset: s.Time.MaxOffset()}
	for _, m := range slices.Concat(t.Members, t.Joining) {
		node := health.Node{ID: m.ID, Name: m.Name, Liveness: core.Down, Reason: "not seen in gossip yet"}
		if m.ID == s.Self().ID {
			node.PeerStatus = core.PeerStatus{Liveness: core.Up, Since: n.startTime}
			node.Gossips = true
			node.Release = release()
			node.Versions = version.Supported()
			node.Problems = n.ownProblems()
		} else if i, found := slices.BinarySearchFunc(peers, m.ID, func(p core.Peer, id uint64) int { return cmp.Compare(p.Node, id) }); found {
			node.SetPeer(peers[i], s.Peers.LastIncarnation(m))
		}
		if m.ID != s.Self().ID && t.IsRevoked(m) { // a revoked node lacks the gossip key, so it cannot report this
			node.Liveness, node.Reason = core.Down, "its certificate is revoked"
			node.Problems = []health.Problem{revokedProblem(m.Name, m.Serial)}
		}
		if w, ok := n.refused.Load(m.ID); ok && node.Liveness == core.Down {
			node.Release, node.Versions, node.Refused = "", w.(version.Window), true
		}
		for _, o := range offsets {
			if o.Node == m.ID {
				node.ClockOffset = max(0, o.Ahead.Abs()-o.Uncertainty)
			}
		}
		c.Nodes = append(c.Nodes, node)
	}
	return c
}

// addHealth adds the problems and the versions of all nodes in c to r.
func (n *Node) addHealth(r *api.StatusResponse, c health.Cluster) {
	r.ClusterVersion = c.Topology.ClusterVersion()
	problems := c.Problems()
	for _, node := range c.Nodes {
		problems = append(problems, node.Problems...)
	}
	if n.view().IsRemoved(n.server.Self().ID) { // then it is not among c.Nodes
		problems = append(problems, n.ownProblems()...)
	}
	health.Sort(problems)
	for _, p := range problems {
		r.Problems = append(r.Problems, &api.Problem{
			Kind:     string(p.Kind),
			Severity: p.Severity.String(),
			Node:     p.Node,
			Detail:   p.Detail,
			Remedy:   p.Kind.Remedy(),
		})
	}
	for _, node := range c.Nodes {
		for _, m := range r.Members {
			if m.Member.Id != node.ID {
				continue
			}
			m.Release = node.Release
			if node.Versions != (version.Window{}) {
				m.Versions = node.Versions.String()
			}
			if _, relevant := health.Readiness(node.Problems, true); m.Reason == "" && len(relevant) > 0 {
				m.Reason = relevant[0].Detail
			}
		}
	}
}

// healthMetrics returns the values of the metrics about health.
func (n *Node) healthMetrics() observe.Health {
	c, storage := n.clusterState(), n.server.Repairer.StorageHealth()
	h := observe.Health{
		Corruptions: storage.Corruptions, LastRepair: storage.LastFullRepair, LastScrub: storage.LastScrub,
		Problems: n.localProblems(), MetadataReachable: n.metadataError() == nil,
		Release: release(), ClusterVersion: c.Topology.ClusterVersion(),
	}
	h.LastBackup = c.Topology.LastBackup.Start()
	h.WithoutQuorum, _ = c.WithoutQuorum()
	return h
}

const (
	// metadataProbeInterval is the time between two checks of a metadata store that responds.
	metadataProbeInterval = 3 * time.Second
	// metadataOutage is the time without a response after which the node logs a warning.
	metadataOutage = 30 * time.Second
)

// metadataProbe is the result of a read from the metadata store.
type metadataProbe struct{ err error }

// probeMetadata reads from the metadata store, which succeeds only if etcd has a quorum.
func (n *Node) probeMetadata(ctx context.Context) error {
	v := n.view()
	t, _, err := n.meta.store.Load(ctx)
	if err == nil {
		err = v.CheckStored(t)
	}
	if !errors.Is(ctx.Err(), context.Canceled) {
		n.lastProbe.Store(&metadataProbe{err})
	}
	return err
}

// metadataMonitor returns the background duty that keeps metadataError current. It logs an outage
// that lasts longer than an election or the start of a cluster.
func (n *Node) metadataMonitor() func(context.Context) {
	lastSuccess := time.Now()
	logged := false
	return func(ctx context.Context) {
		if p := n.lastProbe.Load(); n.server.HasLeft() || (p != nil && p.err == nil && time.Since(lastSuccess) < metadataProbeInterval) {
			return
		}
		switch err := n.probeMetadata(ctx); {
		case err == nil:
			if logged {
				n.cfg.Logger.Info("the metadata store is available again")
			}
			lastSuccess, logged = time.Now(), false
			if n.meta.Stale() != nil { // the server records its start only after a Load has succeeded
				_, _, _ = n.meta.Load(ctx) // retried after the next probe
			}
		case !logged && ctx.Err() == nil && time.Since(lastSuccess) > metadataOutage:
			n.cfg.Logger.Warn("the metadata store is unavailable", "error", err, "try", health.MetadataUnavailable.Remedy())
			logged = true
		}
	}
}

// metadataError returns the error of the latest probe of the metadata store.
func (n *Node) metadataError() error {
	if p := n.lastProbe.Load(); p != nil {
		return p.err
	}
	return nil
}
