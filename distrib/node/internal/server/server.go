// Package server is the logic of a cluster node: its startup and shutdown, the wiring of its
// components, hinted handoff and forced recovery. It reaches the disk, the network, the metadata
// store and time only through Options. Package node runs it on the engine, gRPC, etcd and gossip,
// and the simulator runs the same code in virtual time.
//
//	s := server.New(options) // answers Hello and Stage from now on
//	err := s.Start(ctx)      // afterwards, s.Handler serves peers and s.Service serves clients
//	s.Drain(closePeerStreams)
//	err = s.MarkClean()
//
// The code in this package must follow the rules of package sched. All methods are safe for
// concurrent use once Start has returned nil. Those of Peers, Recoverer and EtcdGate are safe
// during Start too.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/watch"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/handler"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/backup"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/repair"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Server is one incarnation of a node.
type Server struct {
	api.UnimplementedMembershipServer

	// New sets these fields. The caller must not modify them.
	Time         *clockoffset.Monitor // the cluster's time, for expiry
	Peers        *PeerClient
	EtcdGate     *EtcdGate
	Recoverer    *Recoverer
	StoreMonitor *StoreMonitor
	DirtyMarker  *DirtyMarker

	// Start sets these.
	Decision   recovery.Decision
	Clock      *hlc.Clock // timestamps of ballots
	Recovery   *recovery.Tracker
	Gossip     Gossip
	Data       *replica.Replica
	Hints      *hint.Hints
	HintSender *HintSender
	Dirty      *antientropy.DirtySet
	Rebalancer *topology.Rebalancer
	Repairer   *repair.Repairer
	Stalls     transfer.Stalls
	Linear     *linear.Coordinator
	Quorum     *quorum.Coordinator
	Txn        *txn.Coordinator
	Watches    *watch.Hub
	Service    *service.Server
	Handler    handler.Handler // not a pointer, so that it can be registered before Start
	Backup     backup.Service  // likewise

	opts          Options
	sched         sched.Scheduler
	self          atomic.Pointer[core.Member]
	store         atomic.Pointer[Store]  // nil while a stale store is being replaced
	view          atomic.Pointer[View]   // nil until the cluster is found
	cachedView    atomic.Pointer[View]   // from Metadata.Cached at startup; nil if there was none
	storedCluster atomic.Pointer[string] // cluster ID in the store; nil until the directory has been read
	started       atomic.Bool            // see Started
	left          atomic.Bool            // the node has been removed from the cluster

	election     election
	storeIsStale atomic.Bool // Start will move the store aside

	unadoptedEpoch atomic.Uint64 // of the last topology that setView has failed to store

	stored      recovery.StoredState
	justJoined  bool  // this start added the node to the topology
	founder     bool  // see IsFounder
	corruptions int64 // quarantines during Start
	actorEpochs *replica.ActorEpochs
	transport   Transport
	state       *statePublisher
	peerSync    *peerSync
	meters      transfer.Meters

	transferRate, repairRate *transfer.Bucket // shared by all background jobs

	topologyWake chan struct{}   // signals that the topology may have changed
	hintsWake    chan struct{}   // signals that a peer may be reachable again
	running      context.Context // ends when the background loops must stop
	cancel       context.CancelFunc
	loops        sched.WaitGroup
}

// New returns a server that has not started yet.
func New(opts Options) *Server {
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	if opts.Now == nil {
		opts.Now = time.Now
	}
	s := &Server{opts: opts, sched: sched.OrSystem(opts.Scheduler), topologyWake: make(chan struct{}, 1), hintsWake: make(chan struct{}, 1)}
	s.running, s.cancel = context.WithCancel(context.Background())
	s.self.Store(&opts.Self)
	s.setStore(opts.Store)
	s.transferRate = transfer.NewBucket(s.sched, cmp.Or(opts.TransferRate, transfer.DefaultRate))
	s.repairRate = transfer.NewBucket(s.sched, cmp.Or(opts.RepairRate, repair.DefaultRate))
	s.meters.Scheduler = s.sched
	s.Stalls.Scheduler, s.Stalls.Logger = s.sched, opts.Logger
	s.Time = s.newClockMonitor()
	s.EtcdGate = &EtcdGate{name: opts.Self.Name, external: opts.ExternalEtcd, metadata: opts.Metadata, logger: opts.Logger}
	s.Peers = &PeerClient{
		node: s, network: opts.Network, metadata: opts.Metadata, etcd: s.EtcdGate, election: &s.election, join: opts.Join,
		sched: s.sched, logger: opts.Logger,
	}
	s.Recoverer = &Recoverer{name: opts.Self.Name, node: s, peers: s.Peers, metadata: opts.Metadata, time: s.Time, sched: s.sched, logger: opts.Logger}
	s.StoreMonitor = &StoreMonitor{name: opts.Self.Name, logger: opts.Logger}
	s.DirtyMarker = &DirtyMarker{sched: s.sched, logger: opts.Logger}
	return s
}

// Self returns this node's member entry. Start fills in the ID and the incarnation.
func (s *Server) Self() core.Member { return *s.self.Load() }

// Store returns the node's store. It must not be called during Start.
func (s *Server) Store() Store { return *s.store.Load() }

// setStore makes all components use store, through a guard.
func (s *Server) setStore(store Store) {
	s.store.Store(new(Store(damage.NewGuard(store, s.sched))))
}

// SetStore supplies Options.Store after New. It must precede Start and all requests.
func (s *Server) SetStore(store Store) {
	s.opts.Store = store
	s.setStore(store)
}

func (s *Server) reportStep(step string) {
	if s.opts.OnStartStep != nil {
		s.opts.OnStartStep("starting: " + step)
	}
}

func (s *Server) guard() *damage.Guard { return s.Store().(*damage.Guard) }

// Start finds the cluster, registers the node, begins a new incarnation, and starts the components
// and the background loops. It waits as long as necessary for the cluster to become reachable, or
// until ctx is done. If it fails, no goroutine of the server is left running.
func (s *Server) Start(ctx context.Context) (err error) {
	s.reportStep("checking the store, and quarantining any corrupt files")
	if s.guard().Found() {
		s.corruptions++
	}
	if err := s.guard().Open(ctx); err != nil { // before any read of the store
		return err
	}
	if err := s.recordDroppedTail(); err != nil {
		return err
	}
	if s.stored, err = recovery.Inspect(s.Store()); err != nil {
		return err
	}
	if id, name := s.stored.Identity, s.opts.Self.Name; id != nil && id.Name != name {
		return core.InvalidConfig(fmt.Errorf("%s belongs to node %s, not %s: start the node with the name %s, or use an empty directory",
			s.opts.Dir, id.Name, name, id.Name))
	}
	for _, step := range []func(context.Context) error{s.findCluster, s.register, s.startIncarnation, s.startGossip} {
		s.reportStep("contacting etcd and the other nodes")
		if err := step(ctx); err != nil {
			return err
		}
	}
	s.reportStep("loading hints and range digests")
	if err := damage.RetryDamaged(func() error { return s.openStorageOrQuarantine(ctx) }); err != nil {
		return err
	}
	if err := s.connectComponents(); err != nil {
		return err
	}
	s.started.Store(true)
	s.startBackground()
	return nil
}

// startGossip starts gossip, seeded with the gossip addresses that the other nodes report.
func (s *Server) startGossip(ctx context.Context) (err error) {
	v := s.View()
	list, _ := s.Peers.helloAll(ctx, s.Peers.startAddrs(v, 0), v.Topology.ClusterID, false) // peerSync retries failures
	s.Gossip, err = s.opts.Network.StartGossip(seedsOf(v, list), func() { sched.Notify(s.hintsWake) })
	return err
}

// openStorageOrQuarantine is like openStorage, but removes any damage that has made it fail.
func (s *Server) openStorageOrQuarantine(ctx context.Context) error {
	err := s.openStorage()
	if !errors.Is(err, core.ErrDamaged) {
		return err
	}
	s.corruptions++
	s.reportStep("quarantining corrupt files")
	return cmp.Or(s.guard().Quarantine(ctx, func() error { return nil }), err) // nothing else has read the hints or digests yet
}

// openStorage opens the components that keep their state in the store.
func (s *Server) openStorage() (err error) {
	store, id := s.Store(), s.Self().ID
	if mutants.Enabled(mutants.LoseAcceptorState) {
		_ = store.DeleteRange([]byte{byte(core.SpaceRegister)}, []byte{byte(core.SpaceRegister) + 1}, core.SyncNow)
	}
	s.actorEpochs.StartFor(s.View().Topology.ClusterID, s.opts.Now())
	isOrphan := func(key []byte) bool { return s.Topology().IsOrphan(key) }
	s.Watches = watch.NewHub(s.sched, service.MaxWatches)
	s.Data = replica.New(replica.Options{
		Store: store, Prefix: core.DataPrefix(), Node: id, ActorEpochs: s.actorEpochs, IsOrphan: isOrphan, Bulk: s.opts.Bulk,
		SyncIntervalLimit: s.opts.SyncIntervalLimit, ScheduleSync: s.opts.ScheduleSync, OnChange: s.wakeWatches, BackfillBytes: s.opts.BackfillBytes,
	})
	if err := errors.Join(s.Data.Versions.Load(store), repair.LoadDigests(s.Data, s.opts.DigestLeafBytes)); err != nil {
		return err
	}
	s.Hints, err = hint.Open(hint.Options{
		Store: store, Node: id, ActorEpochs: s.actorEpochs, IsOrphan: isOrphan, MaxBytes: s.opts.HintBytes, Bulk: s.opts.Bulk,
		Pacer: transfer.NewBucket(s.sched, s.opts.HintRate).NewPacer(nil), Scheduler: s.sched, NodeName: s.NameOf,
	})
	if err != nil {
		return err
	}
	s.Dirty, err = antientropy.OpenDirty(store, s.sched.Now)
	s.DirtyMarker.dirty = s.Dirty
	return err
}

// OnReap releases the memory that a reaped key still uses.
func (s *Server) OnReap(key []byte, record core.Record) {
	s.Linear.Forget(key)
	if s.opts.OnReap != nil {
		s.opts.OnReap(key, record)
	}
}

// UpdateRegister implements topology.Node.
func (s *Server) UpdateRegister(ctx context.Context, key []byte) error {
	var err error
	ended := make(chan struct{})
	cancel := s.Linear.StartOperate(ctx, key, register.Operation{Kind: register.Barrier}, func(_ *linear.Result, failure error) {
		err = failure
		close(ended)
	})
	if cause := s.sched.Wait(ctx, ended, sched.Forever); cause != nil {
		cancel(cause)
		return cause
	}
	return err
}

// Busy reports whether the node is coordinating an operation.
func (s *Server) Busy() bool {
	operations, _ := s.Linear.Admitted()
	return operations > 0
}

// connectComponents creates the rebalancer, the coordinators, the peer handler and the services.
func (s *Server) connectComponents() (err error) {
	self, peers := s.Self(), s.opts.Network.Transport()
	s.transport = peers
	o, tracked := s.opts.Coordinator, trackedTransport{peers, s}
	o.Self, o.Transport, o.NodeName, o.Scheduler = self.ID, tracked, s.NameOf, s.sched
	o.Detector = s.Gossip
	o.MarkDirty = s.DirtyMarker.mark
	o.Congested = func(node uint64) bool { return peers.Congested(node) }
	rt := coordinator.NewRuntime(o)
	background := transfer.Transport{Pacer: transfer.Pacer{Scheduler: s.sched, Busy: s.Busy}, Peers: peers}
	s.Rebalancer, err = topology.New(s.rebalancerOptions(background))
	if err != nil {
		return err
	}
	if err := s.Rebalancer.Adopt(s.View().Topology); err != nil {
		return err
	}
	rt.View, rt.CanServe = s.Rebalancer.View, func() error { return cmp.Or(s.StoreMonitor.check(), s.Rebalancer.CanServe()) }
	s.Linear = linear.New(rt, linear.Options{
		Registers: tracked, Incarnation: s.actorEpochs.StartID(), Time: s.Time, HLC: s.Clock, StoredBytes: s.Data.StoredBytes,
		Slow: func() bool { return s.StoreMonitor.Speed().Slow },
		Incomplete: func(t ring.Token) bool {
			state := s.Recovery.State()
			return !state.CanVote() || !state.HasRegisters() || s.guard().Lost().Registers.Overlaps(t.Hi, t.Hi)
		},
		Push: func(key []byte, intent *register.Intent, done func(error)) { s.Txn.Push(key, intent, done) },
	})
	s.Txn = txn.New(txn.Options{Linear: s.Linear, Time: s.Time, Incarnation: s.actorEpochs.StartID(), Topology: s.Topology})
	s.Quorum = quorum.New(rt, quorum.Options{
		Linear: s.Linear, SyncAsync: s.Data.SyncAsync, CanAcceptWrites: s.Rebalancer.CanAcceptWrites,
		AsyncLocalCalls: s.opts.AsyncLocalCalls,
	})
	s.Repairer = repair.New(s.repairOptions(background))
	s.Handler = handler.Handler{
		Name: s.opts.Self.Name, Data: s.Data, Hints: s.Hints, Recovery: s.Recovery, Clock: s.Clock, Disk: s.opts.Disk,
		Node: s, Placement: s.Rebalancer, Repairer: s.Repairer, RunningAttempt: s.Txn.RunningAttempt,
	}
	s.Service = service.New(service.Options{
		Self: self.Name, Node: s, Quorum: s.Quorum, Linear: s.Linear, Txn: s.Txn, Sync: s.writeSync(), Now: s.sched.Now, Time: s.Time,
		Scheduler: s.sched, Memory: s.opts.Memory, Operations: s.opts.Operations, HotKeys: hotkey.NewDetector(s.sched.Now), Logger: s.opts.Logger,
		HotReadRate: s.opts.HotReadRate, Watches: s.Watches, CheckRevoked: s.opts.CheckRevoked,
	})
	s.HintSender = &HintSender{
		node: s, hints: s.Hints, rebalancer: s.Rebalancer, gossip: s.Gossip, meters: &s.meters, stalls: &s.Stalls,
		sched: s.sched, logger: s.opts.Logger, handoffs: map[uint64]*handoff{},
	}
	s.state = &statePublisher{node: s, gossip: s.Gossip, rebalancer: s.Rebalancer, monitor: s.StoreMonitor, describe: s.opts.Describe}
	s.peerSync = &peerSync{node: s, peers: s.Peers, gossip: s.Gossip, state: s.state, store: s.Store(), hints: s.Hints, sched: s.sched, logger: s.opts.Logger}
	s.Backup = backup.Service{
		Hints: s.Hints, Quorum: s.Quorum, Rebalancer: s.Rebalancer, Time: s.Time, Scheduler: s.sched,
		Cluster: s, AwaitEpoch: s.Peers.AwaitEpoch, DrainHints: s.HintSender.drain,
		Pacer: s.transferRate.NewPacer(s.Busy), CheckStore: s.StoreMonitor.check, BulkRoom: s.opts.BulkRoom,
	}
	if s.Decision.Dirty {
		return s.Repairer.MarkOwnedDirty()
	}
	return nil
}

// CanServe returns an error while the node must reject the operations of clients.
func (s *Server) CanServe() error {
	if err := cmp.Or(s.Topology().Restoring(), s.StoreMonitor.check()); err != nil {
		return err
	}
	// The replica of a revoked node is stale, and its writes would reach no other node.
	if s.opts.IsRevoked != nil && s.opts.IsRevoked() {
		return fmt.Errorf("the certificate of node %s is revoked; use another node: %w", s.opts.Self.Name, core.ErrRefused)
	}
	return nil
}

func (s *Server) rebalancerOptions(background core.Transport) topology.Options {
	return topology.Options{
		Self: s.Self().ID, Store: s.Store(), Replica: s.Data, Hints: s.Hints, Dirty: s.Dirty, Meters: &s.meters,
		Meta: adoptingMetadata{s.checkedMetadata(), s.onTopology}, Transport: background, Liveness: s.Gossip.Liveness, QueryStage: s.Peers.QueryStage,
		Node: s, ReapAfter: s.opts.ReapAfter, Placements: s.opts.Placements,
		Time: s.Time, Scheduler: s.sched, Pacer: s.transferRate.NewPacer(s.Busy), Logger: s.opts.Logger,
	}
}

func (s *Server) repairOptions(background core.Transport) repair.Options {
	o := &s.opts
	return repair.Options{
		Self: s.Self(), Store: s.guard(), Recovery: s.Recovery, Data: s.Data, Hints: s.Hints, Dirty: s.Dirty, Rebalancer: s.Rebalancer,
		Transport: background, Meters: &s.meters, Scheduler: s.sched, Logger: o.Logger, JustJoined: s.justJoined, Corruptions: s.corruptions,
		Cluster: s, Gossip: s.Gossip, Recoverer: s.Recoverer, ReadDecided: s.Quorum.ReadDecided, Now: o.Now, OpenStaleStore: o.OpenStaleStore, Dir: o.Dir,
		ScrubInterval: o.ScrubInterval, RepairInterval: o.RepairInterval, DigestLeafBytes: o.DigestLeafBytes, Stalls: &s.Stalls,
		Copies: s.transferRate.NewPacer(s.Busy), Comparisons: s.repairRate.NewPacer(s.Busy), Digests: s.repairRate.NewPacer(s.Busy),
	}
}

// PersistEpoch implements topology.Node.
func (s *Server) PersistEpoch(epoch uint64) error { return s.Recovery.RaiseFence(epoch) }

// CanRemoveDead implements topology.Node.
func (s *Server) CanRemoveDead(ctx context.Context, dead []uint64) error {
	return s.Repairer.CanRemoveDead(ctx, dead)
}

// Rebuilt reports whether the node has all of its records and registers.
func (s *Server) Rebuilt() bool { return s.Recovery.State().Complete() }

// completeWait limits how long AwaitComplete waits.
const completeWait = 3 * time.Second

// AwaitComplete waits up to completeWait until the node has all its records and registers, and has
// finished an automatic join. It does not wait longer, because the copy may be large or need a node
// that is down. This node can do everything except serve reads from its own replica meanwhile.
func (s *Server) AwaitComplete(ctx context.Context) {
	for end := s.sched.Now().Add(completeWait); s.sched.Now().Before(end) && ctx.Err() == nil; {
		if s.Rebuilt() && !topology.WillAutoJoin(s.Topology(), s.Self().ID) {
			return
		}
		_ = sched.Sleep(ctx, s.sched, 10*time.Millisecond) // the loop checks ctx
	}
}

// CanLeave returns an error if the node cannot leave the cluster yet.
func (s *Server) CanLeave() error {
	if s.opts.Metadata.HasMember() {
		return errors.New("the node still runs an etcd member, which must move to another node first")
	}
	// See step 4 in the overview of convergence.
	if g := s.guard(); s.Recovery.State().Rebuild == recovery.RebuildFromAll || g.Found() || g.Lost().Hints {
		return errors.New("the node may have lost hints, and must first repair their ranges; start any node that is down")
	}
	return nil
}

// leaveTimeout limits how long a stopping node spends announcing its shutdown through gossip.
const leaveTimeout = 500 * time.Millisecond

// Drain rejects new client requests, stops the background loops, and waits for the operations that
// this node coordinates. It then notifies the other nodes and calls stopPeers, which must reject
// new peer requests and wait for those in flight.
func (s *Server) Drain(stopPeers func()) {
	s.Service.Close()
	s.StopBackground()
	s.Linear.Close()
	_ = s.Gossip.Leave(leaveTimeout) // on failure, the peers detect the shutdown by probing
	stopPeers()
	s.DirtyMarker.Wait()
}

// StoppedCleanly reports whether the node's previous run ended with MarkClean.
func (s *Server) StoppedCleanly() bool { return s.stored.CleanShutdown }

// DroppedTail reports whether the node started with a store that may have lost its last fsync.
func (s *Server) DroppedTail() bool { return s.stored.Holding() == recovery.Unverified }

// MarkClean durably records a clean shutdown, so that the next start needs no repair. Call it only
// after Drain has returned without any work being canceled.
func (s *Server) MarkClean() error {
	if err := s.Dirty.DropIntents(); err != nil {
		return err
	}
	return recovery.MarkClean(s.Store(), s.opts.Now().UTC().Format(time.RFC3339))
}

func (s *Server) wakeWatches(key []byte) {
	if !s.opts.DropWakeUps {
		s.Watches.Wake(key)
	}
}

// writeSync returns the durability that this node requests for the writes that it coordinates.
func (s *Server) writeSync() core.Sync {
	if mutants.Enabled(mutants.DeferWriteSync) {
		return core.SyncSoon
	}
	return s.opts.Sync
}
