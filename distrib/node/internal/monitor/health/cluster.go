package health

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Cluster is one node's knowledge of its cluster.
type Cluster struct {
	Topology       *core.Topology
	Ring           *ring.Ring // the ring that serves reads
	Nodes          []Node     // the members and the joining nodes
	Now            time.Time
	MaxClockOffset time.Duration
}

// Node is the state of one node in a Cluster.
type Node struct {
	ID   uint64
	Name string
	core.PeerStatus
	Gossips     bool // gossip reaches the node
	Disputed    bool // a fresh check has set Liveness, and the failure detector or gossip disagrees
	Release     string
	Versions    version.Window // zero if unknown
	Refused     bool           // the node tried to start with a release outside the window
	ClockOffset time.Duration  // the least possible distance between its clock and the local one
	Problems    []Problem      // as reported by the node itself

	// Only a fresh report has these node IDs.
	Unreachable []uint64 // the members that the node cannot reach
	HintTargets []uint64 // the nodes for which it holds hints from an outage
}

// SetPeer fills in the gossiped state of another node, whose latest known start had the given
// incarnation. It ignores a report from before that start, and the last one of a node that is down.
func (n *Node) SetPeer(p core.Peer, incarnation uint64) {
	n.PeerStatus = p.PeerStatus
	n.Gossips = p.Gossips()
	n.Release = p.State.Release
	n.Versions = p.Versions
	switch {
	case p.Liveness == core.Down:
	case p.State.Incarnation < max(1, incarnation):
		n.Problems = []Problem{New(NotServing, "the node has not reported its state yet").On(n.Name)}
	default:
		n.Problems = Decode(n.Name, p.State.Problems)
	}
}

// SetAnswered records that the node has answered a fresh check.
func (n *Node) SetAnswered() {
	n.Disputed = n.Liveness == core.Down || !n.Gossips
	if n.Disputed {
		n.Liveness = core.Up
	}
	if !n.Gossips {
		n.Reason = "it answers requests, but not gossip"
	}
}

// SetSilent records that the node has not answered a fresh check.
func (n *Node) SetSilent(reason string) {
	n.Disputed = n.Liveness != core.Down
	if n.Disputed {
		n.Liveness = core.Down
		n.Reason = reason
		n.Problems = nil
	}
}

// State returns "up", "suspect" or "down". A disputed node is suspect, because plans and
// coordinators follow the failure detector.
func (n *Node) State() string {
	if n.Disputed {
		return "suspect"
	}
	return [...]string{"up", "suspect", "down"}[n.Liveness]
}

func (n *Node) has(kinds ...Kind) bool {
	return slices.ContainsFunc(n.Problems, func(p Problem) bool { return slices.Contains(kinds, p.Kind) })
}

// rebuildGrace is the time after a node's start in which its rebuild does not count against
// quorums. A new node's rebuild is often over before the gossip about it has arrived.
const rebuildGrace = 5 * time.Second

// oldBackupAge is the age from which the last backup counts as old.
const oldBackupAge = 7 * 24 * time.Hour

// Problems returns the problems that follow from the state of several nodes. It does not repeat
// those in Node.Problems.
func (c Cluster) Problems() (list []Problem) {
	t := c.Topology
	windows := map[string]version.Window{}
	for _, n := range c.Nodes {
		switch {
		case n.Refused:
			list = append(list,
				New(IncompatibleVersion, "the node's release supports versions %s, but the cluster has version %d", n.Versions, t.ClusterVersion()).On(n.Name))
		case n.has(CertificateRevoked): // the remedy for NodeDown would not help
		case n.Liveness == core.Down:
			list = append(list, New(NodeDown, "the node is %s: %s", n.State(), n.Reason).On(n.Name))
		case n.Disputed && !n.Gossips:
			list = append(list, New(GossipDown, "the node answers requests but not gossip, so other nodes may treat it as down").On(n.Name))
		case n.ClockOffset > c.MaxClockOffset && !n.has(ClockSkewed):
			list = append(list,
				New(ClockOffset, "the node's clock is at least %s away from the reporting node's", n.ClockOffset.Round(time.Millisecond)).On(n.Name))
		}
		if names := c.liveNames(n.Unreachable); len(names) > 0 {
			list = append(list, New(LinkDown, "the node cannot reach %s", strings.Join(names, ", ")).On(n.Name))
		}
		if !n.Refused && n.Versions != (version.Window{}) {
			windows[n.Name] = n.Versions
		}
	}
	if share, causes := c.WithoutQuorum(); share > 0 {
		list = append(list, New(QuorumLost, "%.3g %% of the keys lack a quorum of their replicas: %s", 100*share, strings.Join(causes, ", ")))
	}
	if len(windows) > 0 {
		if v, lagging := version.Common(windows); len(lagging) > 0 {
			list = append(list, New(MixedVersions, "an earlier release runs on %s", strings.Join(lagging, ", ")))
		} else if v > t.ClusterVersion() && len(windows) == len(c.Nodes) {
			list = append(list, New(UpgradeUnfinalized, "all nodes support version %d, but the cluster has version %d", v, t.ClusterVersion()))
		}
	}
	if t.Change != nil {
		list = append(list, New(ChangeRunning, "change %s is in its %s stage", t.Change.ID, t.Change.Stage))
	}
	queued := 0 // nodes that will become members without an operator
	for _, m := range t.Joining {
		planned := t.Change != nil && slices.ContainsFunc(t.Change.Next, func(next core.Member) bool { return next.ID == m.ID })
		joinsItself := m.AutoJoin && len(t.Members) < t.Replicas // as in topology.WillAutoJoin
		if joinsItself {
			queued++
		} else if !planned {
			list = append(list, New(NodeNotAdded, "the node stores no keys until a plan adds it").On(m.Name))
		}
	}
	if r := t.Restore; r != nil && !r.Done && r.Into != nil {
		list = append(list, New(NamespaceRestoring, "namespace %s is unavailable: %v", r.Into.Name, r.Unfinished()))
	}
	if t.Restoring() != nil {
		list = append(list, New(RestoreUnfinished, "the cluster serves no clients until backup %s is restored", t.Restore.Backup))
	} else if last := t.LastBackup.Start(); last.IsZero() {
		list = append(list, New(BackupOld, "the cluster has never been backed up"))
	} else if c.Now.Sub(last) > oldBackupAge {
		list = append(list, New(BackupOld, "the last backup is from %s", last.UTC().Format(time.RFC3339)))
	}
	if len(t.Members) < t.Replicas {
		const format = "the replication factor is %d, but each key has only %d of its replicas"
		if len(t.Members) < t.PeakMembers {
			list = append(list, New(UnderReplicated, format, t.Replicas, len(t.Members)))
		} else if len(t.Members)+queued < t.Replicas {
			list = append(list, New(TooFewNodes, format, t.Replicas, len(t.Members)))
		}
	}
	return list
}

// liveNames returns the names of the nodes in ids that are not down.
func (c Cluster) liveNames(ids []uint64) (names []string) {
	if len(ids) == 0 {
		return nil
	}
	for _, n := range c.Nodes {
		if n.Liveness != core.Down && slices.Contains(ids, n.ID) {
			names = append(names, n.Name)
		}
	}
	return names
}

// ErrNoMajority means that too few members have reported for CheckCaughtUp to decide.
var ErrNoMajority = errors.New("half or more of the members are down")

// CheckCaughtUp returns an error if the node with the given ID may lack acknowledged writes, or
// does not vote in etcd yet. c must consist of fresh reports.
//
// A failed member, or a failed link between other members, does not delay this node. CheckCaughtUp
// then ignores the hints on the failed member, and the work that needs all members. A member that
// cannot reach this node does delay it. final reports that the node has caught up and that nothing
// was ignored.
func (c Cluster) CheckCaughtUp(id uint64) (final bool, err error) {
	members := slices.DeleteFunc(slices.Clone(c.Nodes), func(n Node) bool {
		return n.ID != id && !slices.ContainsFunc(c.Topology.Members, func(m core.Member) bool { return m.ID == n.ID })
	})
	down, complete, etcdWorks := 0, true, false
	for _, n := range members {
		if n.Liveness == core.Down {
			down++
		}
		complete = complete && !n.isImpaired() && len(n.Unreachable) == 0
		etcdWorks = etcdWorks || (n.Liveness != core.Down && !n.has(MetadataUnavailable))
	}
	if 2*down >= len(members) {
		return false, ErrNoMajority
	}
	for _, n := range members {
		switch {
		case n.ID == id && n.isImpaired():
			return false, errors.New("the node is rebuilding or has a critical problem")
		case n.ID == id && n.has(MetadataUnavailable) && etcdWorks:
			return false, errors.New("the node cannot use etcd, although other nodes can")
		case n.isImpaired():
			continue
		case slices.Contains(n.Unreachable, id):
			return false, fmt.Errorf("%s cannot reach this node", n.Name)
		case slices.Contains(n.HintTargets, id):
			return false, fmt.Errorf("%s holds writes that this node has missed", n.Name)
		case complete && n.has(RepairPending):
			return false, fmt.Errorf("%s is repairing ranges whose replicas may differ", n.Name)
		case complete && n.has(MetadataDegraded):
			return false, fmt.Errorf("the etcd member of %s does not vote yet", n.Name)
		}
	}
	return complete && etcdWorks, nil
}

// isImpaired reports whether the node is down, is rebuilding or is not ready.
func (n *Node) isImpaired() bool {
	ready, _ := Readiness(n.Problems, true)
	return n.Liveness == core.Down || n.has(Rebuilding) || !ready
}

// WithoutQuorum returns the fraction of all keys for which no majority of the replicas can read, or
// no majority can write. It also describes the members that are the cause.
func (c Cluster) WithoutQuorum() (share float64, causes []string) {
	noReads, noWrites := map[uint64]bool{}, map[uint64]bool{}
	for _, n := range c.Nodes {
		down := n.Liveness == core.Down || n.has(CertificateRevoked) // such a node sees itself as up
		cannotRead, cannotWrite := n.has(Rebuilding, RangesLost) && c.Now.Sub(n.Since) > rebuildGrace, n.has(DiskFull, StoreFailing)
		switch {
		case !slices.ContainsFunc(c.Ring.Nodes(), func(r ring.Node) bool { return r.ID == n.ID }):
			continue
		case down:
			causes = append(causes, n.Name+" is down")
		case cannotWrite:
			causes = append(causes, n.Name+" cannot write")
		case cannotRead:
			causes = append(causes, n.Name+" is rebuilding")
		}
		noReads[n.ID], noWrites[n.ID] = down || cannotRead, down || cannotWrite
	}
	if len(causes) == 0 {
		return 0, nil
	}
	for r, replicas := range c.Ring.Ranges() {
		readers, writers := 0, 0
		for _, i := range replicas {
			id := c.Ring.Node(i).ID
			if !noReads[id] {
				readers++
			}
			if !noWrites[id] {
				writers++
			}
		}
		if min(readers, writers) <= len(replicas)/2 {
			share += r.Share()
		}
	}
	return min(share, 1), causes
}
