// Package repair makes a node's replica complete, and keeps it equal to the other replicas.
//
//	r := repair.New(options)
//	for _, loop := range r.Loops() {
//		go loop(ctx)
//	}
//
// A node gets data from others in five ways. All of them read pages (see package core), but their
// rules for enough sources differ:
//
//	procedure             waits for older epochs on  copies from
//	rebuild of records    all nodes, by gossip       all owners, or the live ones after a crash
//	rebuild of registers  the owners                 enough owners to intersect every majority
//	healing               all live nodes             enough owners to intersect every majority
//	join                  the old owners             all old owners; see package topology
//	salvage               no node                    the node's own old store
//
// Any node may coordinate an eventual write, so a rebuild of records and healing wait for all
// nodes. An acceptor fences Paxos requests itself, so the owners suffice for registers. A rebuild
// merges the copy into the node's entries, because the node accepts writes meanwhile. Healing
// replaces those entries, because the damaged range may show deleted values. A join copies from
// every old owner, because they give up their copies. A salvage has no other source.
//
// The code must follow the rules of package sched. A Repairer is safe for concurrent use.
package repair

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// DefaultRate is the default of the rate that Options.Comparisons and Options.Digests share.
const DefaultRate = 16 << 20

// tick is the interval of the background loops.
const tick = time.Second

// Options configures a Repairer. All fields are required unless they are numbers.
type Options struct {
	Self       core.Member
	Cluster    core.Cluster
	Gossip     Gossip
	Recoverer  Recoverer
	Store      *damage.Guard
	Recovery   *recovery.Tracker
	Data       *replica.Replica
	Hints      *hint.Hints
	Dirty      *antientropy.DirtySet
	Rebalancer *topology.Rebalancer
	Transport  core.Transport // must fail a request that makes no progress
	Meters     *transfer.Meters
	Stalls     *transfer.Stalls
	Scheduler  sched.Scheduler
	Logger     *slog.Logger

	// These limit the copies of records, the periodic repair, and the scans that compute digests.
	Copies, Comparisons, Digests transfer.Pacer

	// JustJoined means that this start has added the node to the topology.
	JustJoined bool
	// Corruptions is the number of quarantines during the start.
	Corruptions int64

	// ReadDecided returns a record that covers every write that key's register has decided.
	ReadDecided func(ctx context.Context, key []byte) (core.Record, error)

	// These are as in server.Options.
	Now                           func() time.Time
	OpenStaleStore                func(incarnation uint64) (StaleStore, error)
	Dir                           string
	ScrubInterval, RepairInterval time.Duration
	DigestLeafBytes               int64
}

// Gossip knows the state of the other nodes. Package gossip documents the methods.
type Gossip interface {
	Liveness(node uint64) core.Liveness
	Members() []core.Peer
}

// Recoverer knows which nodes have lost their data.
type Recoverer interface {
	// Survey queries the given nodes concurrently.
	Survey(ctx context.Context, nodes []uint64) recovery.Survey
	// LossAccepted reports whether a forced recovery has asked this node to continue without its
	// data.
	LossAccepted() bool
	// VersionTime returns the time for topology.RaiseVersions.
	VersionTime() time.Time
}

// StaleStore is a store that the Repairer closes itself.
type StaleStore interface {
	core.Store
	Close() error
}

// Repairer runs the rebuilds, the healing, the scrubs and the repairs of one incarnation of a node.
type Repairer struct {
	opts       Options
	sched      sched.Scheduler
	firstEpoch uint64 // the epoch in which the node finished its start

	lastCompletePass atomic.Pointer[pass] // nil until a pass has repaired all dirty slots
	delegations      atomic.Int64         // the ranges that other nodes have delegated to this one

	passFailure atomic.Pointer[error] // the latest error in the current call of repairDirty

	// caughtUp has the tokens that a rebuild after a crash has finished. They stay dirty while an
	// owner is down, so one failed request would otherwise make the rebuild start over.
	caughtUpMu sync.Mutex
	caughtUp   damage.Tokens

	lostRanges   atomic.Int64
	awaited      atomic.Value // a string; see AwaitedOwners
	registerCopy registerCopy
	healer       healer
}

// New returns a Repairer. It does no background work until the caller runs its Loops.
func New(opts Options) *Repairer {
	s := &Repairer{opts: opts, sched: opts.Scheduler, firstEpoch: opts.Cluster.Topology().Epoch}
	s.healer.idle = make(chan struct{}, 1)
	sched.Notify(s.healer.idle)
	s.healer.corruptions.Store(opts.Corruptions)
	return s
}

// Loops returns the background loops. Each runs until its context is done.
func (s *Repairer) Loops() []func(context.Context) {
	loops := []func(context.Context){s.repairLoop, s.restoreRegisters, s.healLoop, s.digestLoop}
	if s.opts.ScrubInterval > 0 {
		loops = append(loops, s.scrubLoop)
	}
	if s.opts.RepairInterval > 0 {
		loops = append(loops, s.periodicRepairLoop)
	}
	return loops
}

func (s *Repairer) state() recovery.ReplicaState { return s.opts.Recovery.State() }

func (s *Repairer) epoch() uint64 { return s.opts.Cluster.Topology().Epoch }

// otherNodes returns the IDs of all members and joining nodes except this one.
func (s *Repairer) otherNodes(t *core.Topology) (ids []uint64) {
	for _, m := range slices.Concat(t.Members, t.Joining) {
		if m.ID != s.opts.Self.ID {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// logError logs err at error level, unless it is nil or due to corruption, which the healer logs.
func (s *Repairer) logError(msg string, err error) {
	if err != nil && !errors.Is(err, core.ErrDamaged) {
		s.opts.Logger.Error(msg, "error", err)
	}
}
