package core

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Member describes a node of the cluster.
type Member struct {
	ID          uint64  // never reused, not even for a node that rejoins after losing its data
	Name        string  // unique; chosen by the operator
	Addr        string  // host:port of the gRPC server
	HTTP        string  // host:port of the metrics and health server, or empty
	Zone        string  // failure domain; if empty, the node is a zone of its own
	Weight      float64 // share of the data relative to other members; 0 means 1
	Incarnation uint64  `json:"Run"` // counts the node's starts
	// Serial is the serial number of the node's certificate, if it uses TLS.
	Serial string `json:",omitempty"`
	// AutoJoin marks a joining node that commits its own join while the cluster has fewer than N
	// members.
	AutoJoin bool `json:",omitempty"`
}

// UnknownNodeName returns the name that messages use for a node if only its ID is known.
func UnknownNodeName(id uint64) string { return "node " + strconv.FormatUint(id, 10) }

// Topology is the cluster's metadata: its members and the parameters of the ring. It is updated
// atomically, as a whole. Every update increments Epoch, unless it only records new incarnations,
// certificates, confirmed drops, a backup or the progress of a restore.
//
// A Topology is stored and sent as JSON, so the JSON keys of this type and of the types that it
// contains must not change. Where a field has a tag, the tag is its stored name.
type Topology struct {
	ClusterID string // chosen by the node that bootstraps the cluster
	Secret    []byte // authenticates tickets, and is the first gossip key; never sent to clients
	Version   uint32 `json:",omitempty"` // see ClusterVersion
	Epoch     uint64
	Replicas  int // the replication factor N
	VNodes    int
	NextID    uint64 // ID for the next node that joins
	Members   []Member
	// PeakMembers is the most members that the cluster had before any change that made it smaller.
	PeakMembers int `json:",omitempty"`
	// Joining lists nodes that have been admitted but own no ranges yet. Committing a plan makes
	// them members.
	Joining []Member
	// Change is the rebalance in progress, or nil.
	Change *Change
	// DeadRemovedEpoch is the epoch that ended the latest change that removed a dead node.
	DeadRemovedEpoch uint64 `json:",omitempty"`
	// Reaping is the current or most recent round of tombstone reaping.
	Reaping Reaping `json:",omitzero"`
	// LastBackup is the latest complete backup. Updating it starts no new epoch.
	LastBackup BackupInfo `json:",omitzero"`
	// Restore is the current or most recent restore into this cluster, or nil.
	Restore *Restore `json:",omitempty"`
	// Fence is the oldest epoch whose requests nodes accept. A request that started under an older
	// epoch must no longer take effect.
	Fence uint64
	// MetadataEndpoints lists the client endpoints of the embedded etcd cluster, if the nodes run
	// one.
	MetadataEndpoints []string `json:"Metadata"`
	// MetadataGeneration is the epoch of the forced recovery that created that etcd cluster, or 0.
	// Members from an earlier generation are obsolete.
	MetadataGeneration uint64     `json:",omitempty"`
	Namespaces         Namespaces `json:",omitempty"`
	// NamespaceDrops counts the namespaces that have been dropped.
	NamespaceDrops uint64 `json:",omitempty"`
	// ConfirmedDrops counts the drops that all nodes have confirmed. UnconfirmedNames has the names
	// of the later drops in order, but may lack the oldest ones.
	ConfirmedDrops   uint64   `json:",omitempty"`
	UnconfirmedNames []string `json:",omitempty"`
	// Revoked lists the certificates that nodes refuse. Entries are never removed.
	Revoked []Revocation `json:",omitempty"`
	// GossipKey replaces Secret for gossip after a rotation. It is never sent to clients.
	GossipKey []byte `json:",omitempty"`
	// RevokedBeforeKey counts the leading entries of Revoked whose owners cannot know GossipKey.
	RevokedBeforeKey int `json:",omitempty"`
}

// IsRevoked reports whether the certificate that m has recorded is revoked.
func (t *Topology) IsRevoked(m Member) bool {
	return m.Serial != "" && slices.ContainsFunc(t.Revoked, func(r Revocation) bool { return r.Serial == m.Serial })
}

// Revocation is a certs.Revocation with the time at which it was made.
type Revocation struct {
	Serial string `json:",omitempty"`
	Client string `json:",omitempty"`
	Millis int64  // since the Unix epoch
}

// ClusterVersion returns the version of the formats that the nodes store. See package version.
func (t *Topology) ClusterVersion() uint32 { return max(t.Version, version.Unnumbered) }

// EtcdMember describes a node's member of the embedded etcd cluster.
type EtcdMember struct {
	ClusterID          string // ID of the Cambium cluster; set only for a node's own member
	PeerURL, ClientURL string
}

// EtcdNodeName returns the name of the node in the URL of an embedded etcd member, which has the
// form SCHEME://NAME.TOKEN@HOST:PORT. It returns "" for any other URL.
func EtcdNodeName(memberURL string) string {
	u, err := url.Parse(memberURL)
	if err != nil {
		return ""
	}
	key := u.User.Username()
	return key[:max(0, strings.LastIndex(key, "."))]
}

// EtcdVoters returns the names of the nodes in MetadataEndpoints.
func (t *Topology) EtcdVoters() (names []string) {
	for _, endpoint := range t.MetadataEndpoints {
		if name := EtcdNodeName(endpoint); name != "" {
			names = append(names, name)
		}
	}
	return names
}

// Change is a rebalance, which moves ranges to new owners. Each of its stages starts a new epoch.
type Change struct {
	ID         string
	Driver     uint64 `json:"Owner"` // the node that advances the stages; another takes over if it fails
	Stage      Stage
	StageEpoch uint64 `json:"Since"` // the epoch in which Stage, or its fenced part, began
	// Fenced is set in the second part of the switch and clean-up stages, in which the nodes refuse
	// requests from earlier stages.
	Fenced bool     `json:",omitempty"`
	Next   []Member // the members once the change is complete
	// Replicas is the replication factor once the change is complete, or 0 if it stays the same.
	Replicas int `json:",omitempty"`
	// Dead lists members that the change removes and whose data is unavailable. Other nodes do not
	// wait for them, and reject their requests.
	Dead         []uint64
	Descriptions []string `json:"What"` // human-readable, one per membership change
	Bytes        int64    // planned size of the keys and values to move
	// Forced marks the change of a forced recovery. The operator has accepted the loss of the data
	// that only the dead members had. The change cannot be aborted.
	Forced bool `json:",omitempty"`
}

// Reaping is a round of garbage collection. It removes the records and registers whose siblings are
// all deleted or expired. Each of its stages starts a new epoch.
type Reaping struct {
	StartMillis int64  `json:"Began"` // milliseconds since the Unix epoch
	Stage       Stage  // empty once the round is over
	StageEpoch  uint64 `json:"Since"` // the epoch of Stage; any other epoch also ends the round
	// Skipped lists the IDs of the nodes that have dropped out of the round. The round removes no
	// key of which one of them is an owner or a fallback.
	Skipped []uint64 `json:",omitempty"`
	// Unswept lists the IDs of the nodes that may store other nodes' keys, because a change was
	// interrupted. No round removes anything until they have handed those keys off.
	Unswept []uint64 `json:",omitempty"`
	// MinStoreEpochs maps a node ID to the lowest epoch that the node's store must have reached.
	// Reaping and the clean-up of a change raise it. A store below it is an old copy, and may hold
	// values whose tombstones have been reaped.
	MinStoreEpochs map[uint64]uint64 `json:",omitempty"`
	// HandOffs has the latest HandOff of each node ID, until its minimum store epoch is later.
	HandOffs map[uint64]HandOff `json:",omitempty"`
	// Floor bounds the versions and times that this round and all earlier ones may remove.
	Floor ring.Floor `json:"Removed,omitzero"`
}

// HandOff identifies a Change in which a node gave up ranges. Reaping no longer waits for the node
// in those ranges, so a copy of its store is unsafe unless it has finished the stage or reached
// End.
type HandOff struct {
	Stage uint64 // the epoch in which the fenced part of the clean-up stage began
	End   uint64 // the epoch that ended the change
}

// Stage is a stage of a Change or of a Reaping.
type Stage string

// The stages of a Change, in order. A change can be aborted up to and including StageVerify.
const (
	StageWriteBoth Stage = "write-both" // writes need quorums of old and of new owners; reads use the old
	StageStream    Stage = "stream"     // data is copied to the new owners
	StageVerify    Stage = "verify"     // old and new owners are compared by hash
	StageSwitch    Stage = "switch"     // reads use the new owners; writes still go to both
	StageCleanUp   Stage = "clean-up"   // former owners delete the ranges that they lost
)

// ErrTopologyChanged is returned by MetaStore.Update if the stored topology is no longer at the
// given revision.
var ErrTopologyChanged = errors.New("the topology was modified concurrently")

// ErrMetaDown is returned if the metadata store is unreachable or has no quorum.
var ErrMetaDown = errors.New("the metadata store is unavailable, so the topology cannot be changed (reads and writes continue)")

// ErrOtherCluster is returned if a topology belongs to a different cluster than the node.
var ErrOtherCluster = errors.New("wrong cluster")

// Cluster is a node's access to the latest topology that it knows.
type Cluster interface {
	Topology() *Topology
	// NameOf returns the name of a node, for responses and errors.
	NameOf(id uint64) string
	// UpdateTopology replaces the stored topology with the result of next, unless that is nil. It
	// may call next several times.
	UpdateTopology(ctx context.Context, next func(t *Topology) *Topology) error
}

// MetaStore stores the topology. Reads and writes of keys do not depend on it, because every node
// caches the last topology that it saw.
type MetaStore interface {
	// Load returns the topology and its revision. The revision is 0 if no topology is stored yet.
	Load(ctx context.Context) (t *Topology, revision int64, err error)
	// Update stores t if the current revision equals revision, and returns the new revision.
	// Otherwise it returns ErrTopologyChanged. A revision of 0 creates the first topology.
	Update(ctx context.Context, t *Topology, revision int64) (int64, error)
	// Watch calls changed with each new topology, but may skip those that have already been
	// replaced. It reconnects by itself and returns only when ctx is done. If the store is restored
	// from an old copy, Watch may report an older topology than before.
	Watch(ctx context.Context, changed func(t *Topology, revision int64))
	Close() error
}

// Liveness is the state of a peer according to the local failure detector.
type Liveness uint8

// The values of Liveness. A Suspect peer is slow, or may have failed but is not Down yet.
const (
	Up Liveness = iota
	Suspect
	Down
)

// NodeState is the information that a node gossips about itself.
type NodeState struct {
	Epoch       uint64 // oldest topology epoch that in-flight operations on the node use
	Incarnation uint64 // increases with each start of the node
	DataBytes   uint64
	HintBytes   uint64
	Release     string // for display
	Problems    string // from health.Encode; at most MaxProblemBytes
	RESP        string // the advertised host:port for the Redis protocol, or empty

	// WriteDelay is how long the writes to the node's store have recently taken, in coarse steps.
	// It is 0 for a fast store.
	WriteDelay time.Duration
	// Slow means that the store is much slower than those of the other nodes, which then treat this
	// node as Suspect.
	Slow bool
}

// MaxProblemBytes is the space for NodeState.Problems in a gossip message. NodeState.RESP takes
// its bytes from that space.
const MaxProblemBytes = 378

// Peer is the local view of another node.
type Peer struct {
	Node  uint64
	Name  string
	Addr  string // gossip address
	State NodeState
	// Versions is the peer's compatibility window. It is zero until the peer has gossiped.
	Versions version.Window
	// Gone means that the peer has left gossip or fails its probes. It may still answer requests.
	Gone bool
	PeerStatus
}

// Gossips reports whether gossip currently reaches the peer.
func (p Peer) Gossips() bool { return p.Addr != "" && !p.Gone }

// PeerStatus is the local failure detector's assessment of a peer.
type PeerStatus struct {
	Liveness Liveness
	Since    time.Time
	Reason   string // explains why the peer is not Up
}
