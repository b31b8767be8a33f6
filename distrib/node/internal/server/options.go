package server

import (
	"context"
	"log/slog"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/handler"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/reclaim"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/repair"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// Options configures a Server.
type Options struct {
	// Self has the node's name, addresses, zone and weight.
	Self core.Member
	// Store is the node's open store. The caller closes it, or its replacement. If it is nil, the
	// caller must use SetStore.
	Store Store
	// ReplaceStore moves a stale store from the given incarnation aside, and opens an empty one.
	ReplaceStore func(incarnation uint64) (Store, error)
	// OpenStaleStore opens the store that ReplaceStore has moved aside. Its error matches
	// fs.ErrNotExist if that store has been deleted.
	OpenStaleStore func(incarnation uint64) (repair.StaleStore, error)
	Disk           Disk                             // optional
	Bulk           core.BulkGate                    // optional
	BulkRoom       func() (bytes int64, known bool) // as in backup.Service
	Metadata       Metadata
	Network        Network
	// Now is the wall clock, which may be wrong and may jump. The default is time.Now. Scheduler
	// has the monotonic clock.
	Now       func() time.Time
	Scheduler sched.Scheduler // optional
	Logger    *slog.Logger    // optional
	// Operations, if not nil, records the number and the latency of client operations.
	Operations *observe.Operations
	// Describe, if not nil, adds the release and the problems to the state that the node gossips.
	Describe func(*core.NodeState)
	// WriteDelay, if not nil, returns the longest time that a write to the store has taken since
	// the last call. It includes unfinished writes, and must not block.
	WriteDelay func() time.Duration
	// OnVersion, if not nil, is called with the cluster version of each topology before the node
	// adopts it. It must durably record the version in the node's directory.
	OnVersion func(uint32) error
	// OnTopology, if not nil, is called with each topology that the node finds, before the node
	// adopts it. The topology may be older than an earlier one.
	OnTopology func(*core.Topology)
	// OnStartStep, if not nil, receives a constant description of each step of Start.
	OnStartStep func(string)
	// Halt is called if the running node must not serve any longer. It must start to stop the node,
	// and not wait for it. Only a node with an etcd member needs it.
	Halt func(cause error)
	// Memory, if not nil, limits the size of the requests and responses in flight.
	Memory *admission.Budget

	// These settings are documented in node.Config.
	Dir                 string // only for error messages
	Join                []string
	BootstrapExpect     int
	BootstrapWait       time.Duration
	Replicas            int
	ExternalEtcd        bool
	Sync                core.Sync
	SyncIntervalLimit   time.Duration
	HintBytes, HintRate int64
	ReapAfter           time.Duration
	ScrubInterval       time.Duration // 0 disables the scrub
	RepairInterval      time.Duration // 0 disables the periodic repair
	RepairRate          int64
	TransferRate        int64
	MaxClockOffset      time.Duration

	// HotReadRate is as in service.Options.
	HotReadRate float64
	// CheckRevoked is as in service.Options.
	CheckRevoked func(*certs.Identity) error
	// IsRevoked, if not nil, reports whether the node's own certificate is revoked.
	IsRevoked func() bool
	// Serial, if not nil, returns the current value of core.Member.Serial.
	Serial func() string
	// DropWakeUps keeps the local replica from waking watches. The simulator sets it.
	DropWakeUps bool
	// Coordinator has the limits, timeouts and timers of the coordinators. The server sets the
	// fields that refer to other components.
	Coordinator coordinator.Options
	// BackfillBytes is as in replica.Options.
	BackfillBytes int

	// Only the simulator sets these. See the options of packages replica, quorum and topology.
	ScheduleSync    func(sync func())
	AsyncLocalCalls bool
	OnReap          func(key []byte, record core.Record)
	Placements      *topology.Placements
	// DigestLeafBytes, if not 0, is the size limit of a stored digest. The node then keeps digests
	// however small its store is.
	DigestLeafBytes int64
}

// Store holds all of a node's local data. It may also be a damage.Salvager.
type Store = damage.Store

// Disk is the disk that holds the store.
type Disk interface {
	handler.Disk
	reclaim.Disk
}

// Metadata is a node's access to the metadata store. It caches the topology on the node's disk, as
// meta.Cache does, and may include an embedded etcd member. The server never calls Close.
type Metadata interface {
	// Open starts the node's etcd member, if it has one, and connects to the store of the given
	// cluster. known is the newest topology that the node has found, or nil. Only Cached,
	// HasMember, Member and MoveAside may precede it. If hold is set, the member does not start
	// until Release.
	Open(ctx context.Context, cluster string, known *core.Topology, hold bool) error
	// Held reports whether the member is waiting for Release. A member that has been moved aside or
	// discarded by a forced recovery is not. Held does not block.
	Held() bool
	// Release starts the member if it is held.
	Release(ctx context.Context) error
	core.MetaStore
	// Cached returns the topology that is cached on disk, or nil.
	Cached() *core.Topology
	// Save caches t on disk, unless a topology of the same or a later epoch is cached.
	Save(t *core.Topology) error
	// Stale returns an error if the most recent Load did not reach the store.
	Stale() error
	// Endpoints returns the client endpoints of the store.
	Endpoints() []string
	// HasMember reports whether the node's directory contains an etcd member.
	HasMember() bool
	// Member describes that member, or returns the zero value. It is safe for concurrent use.
	Member() core.EtcdMember
	// MoveAside stops a stale etcd member from the given incarnation, and renames its directory.
	MoveAside(incarnation uint64) error
	// Recreate replaces a store that has no quorum, or is empty, with one that holds t. It records
	// the new store in t, and returns the revision.
	Recreate(ctx context.Context, t *core.Topology) (revision int64, err error)
}

// Network connects a server to the other nodes. The caller of New closes the connections.
type Network interface {
	// Hello and Stage call the methods of the Server at addr. serial is the serial number of the
	// certificate that the callee presented in the handshake, or "" without TLS.
	Hello(ctx context.Context, addr string, r *api.HelloRequest) (_ *api.HelloResponse, serial string, _ error)
	Stage(ctx context.Context, addr string, r *api.StageRequest) (*api.StageResponse, error)
	// StartGossip joins the gossip of the server's cluster. onChange must be called when the
	// liveness of a peer changes.
	StartGossip(seeds []string, onChange func()) (Gossip, error)
	// Transport is called once, when the server knows its identity.
	Transport() Transport
}

// Transport sends requests to the replicas of all nodes, including the local one.
type Transport interface {
	core.AsyncTransport
	core.RegisterTransport
	// Congested is as in coordinator.Options.
	Congested(node uint64) bool
	// StartClock obtains the result of Time.Answer from another node.
	StartClock(deadline time.Time, to uint64, done func(core.ClockReply, error))
}

// Gossip spreads the state of nodes and detects their failures. Package gossip documents the
// methods.
type Gossip interface {
	Addr() string
	Join(seeds []string) error
	Leave(timeout time.Duration) error
	SetState(s core.NodeState)
	Members() []core.Peer // sorted by node ID
	Liveness(node uint64) core.Liveness
	Observe(node uint64, err error)
	Prune(gone func(node uint64) bool)
}
