package node

import (
	"bytes"
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/gossip"
	"github.com/cambiumdb/cambium/distrib/internal/hint"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/service"
	"github.com/cambiumdb/cambium/distrib/internal/transport"
)

// components holds the parts of a node that can be created only after it knows its identity.
type components struct {
	*handler
	gossip      *gossip.Gossip
	dirty       *antientropy.DirtySet
	client      *transport.Client
	coordinator *quorum.Coordinator
	linear      *linear.Coordinator
	service     *service.Server
}

// lazyServices holds gRPC services that must be registered before the components that implement
// them exist. The server's interceptors reject calls to them until the node is ready.
type lazyServices struct {
	kv   struct{ api.KVServer }
	peer *transport.Server
}

// lazyHandler is a transport.Handler that forwards to the node's components, which are created
// later.
type lazyHandler struct{ *Node }

func (l lazyHandler) Put(ctx context.Context, r *core.PutRequest) (*core.PutReply, error) {
	return l.components.Put(ctx, r)
}
func (l lazyHandler) Read(ctx context.Context, r *core.ReadRequest) (*core.ReadReply, error) {
	return l.components.Read(ctx, r)
}
func (l lazyHandler) RangeHashes(ctx context.Context, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return l.components.RangeHashes(ctx, r)
}
func (l lazyHandler) Keys(ctx context.Context, r *core.KeysRequest) ([]core.KeyDots, error) {
	return l.components.Keys(ctx, r)
}
func (l lazyHandler) Learn(ctx context.Context, decisions []byte) ([]byte, error) {
	return l.components.Learn(ctx, decisions)
}
func (l lazyHandler) StartMerge(r *core.MergeRequest, done func(error)) {
	l.components.StartMerge(r, done)
}
func (l lazyHandler) StartStep(key, request []byte, done func([]byte, error)) {
	l.components.StartStep(key, request, done)
}
func (l lazyHandler) StartOperate(deadline time.Time, key, operation []byte, done func([]byte, error)) {
	l.components.StartOperate(deadline, key, operation, done)
}

// handoffConcurrency is the number of hints delivered concurrently. The target must fsync each hint
// before this node deletes it, and concurrent hints share an fsync.
const handoffConcurrency = 64

func (n *Node) registerServices() {
	n.services.peer = transport.NewServer(transport.ServerOptions{
		Self: n.identity, Handler: lazyHandler{n}, Epoch: n.oldestEpoch, OnPeerEpoch: n.onPeerEpoch, Admit: n.admit, OnRangeHashes: n.onRangeHashes, OnWrite: n.onWrite, Faults: &n.faults,
	})
	n.services.peer.Register(n.nodesOnly())
	api.RegisterKVServer(n.grpc, &n.services.kv)
	api.RegisterClusterServer(n.grpc, clusterServer{Node: n})
}

// nodesOnly returns a registrar for services that require a node certificate if TLS is enabled.
func (n *Node) nodesOnly() grpc.ServiceRegistrar {
	if n.cfg.security == nil {
		return n.grpc
	}
	return certs.RequireNode(n.grpc)
}

func (n *Node) identity() transport.Identity {
	return transport.Identity{ClusterID: n.ClusterID(), Node: n.self.Load().ID, Name: n.cfg.Name, Incarnation: n.actorEpochs.Incarnation()}
}

func (n *Node) epoch() uint64 { return n.view().topology.Epoch }

// oldestEpoch returns the epoch that this node attaches to its peer messages. It is the oldest
// epoch that any in-flight operation uses, because that operation may be the sender.
//
// Sending the current epoch would be unsafe. A node that was paused during a rebalance that did not
// wait for it could learn the new epoch, and then complete an old write on the previous owners.
func (n *Node) oldestEpoch() uint64 {
	if m := n.rebalancer.Load(); m != nil {
		if oldest := m.OldestEpoch(); oldest != 0 {
			return oldest
		}
	}
	return n.epoch()
}

// onPeerEpoch triggers a topology refresh if a peer has a newer epoch.
func (n *Node) onPeerEpoch(epoch uint64) {
	if epoch > n.epoch() {
		n.refreshTopology()
	}
}

// refreshTopology runs syncWithPeers without waiting for the next tick.
func (n *Node) refreshTopology() {
	select {
	case n.topologyWake <- struct{}{}:
	default:
	}
}

// startComponents creates and connects the components and starts the background loops.
func (n *Node) startComponents(ctx context.Context) error {
	s, v, self := *n.store.Load(), n.view(), n.self.Load()
	p := &components{handler: &handler{name: self.Name, rebuildState: n.rebuildState, registers: n.registers, clock: n.clock}}
	var err error
	if p.gossip, err = n.startGossip(ctx, v, self); err != nil {
		return err
	}
	n.gossip.Store(p.gossip)
	n.onClose(p.gossip.Close)
	p.data = replica.New(n.replicaOptions(s))
	if p.hints, err = hint.Open(hint.Options{Store: s, Node: self.ID, ActorEpochs: n.actorEpochs, MaxBytes: n.cfg.HintBytes, Pace: newThrottle(n.cfg.HintRate), Concurrency: handoffConcurrency}); err != nil {
		return err
	}
	if p.dirty, err = antientropy.OpenDirty(s, nil); err != nil {
		return err
	}
	if n.decision.Dirty {
		if err := n.markOwnedDirty(p.dirty); err != nil {
			return err
		}
	}
	p.client = transport.NewClient(transport.ClientOptions{
		Self: n.identity, Local: p.handler, Addr: n.addrOf, Name: n.nameOf, Epoch: n.oldestEpoch, OnPeerEpoch: n.onPeerEpoch, Faults: &n.faults, Credentials: n.cfg.credentials(),
	})
	n.onClose(func() error { p.client.Close(); return nil })
	rebalancer, err := n.newRebalancer(p, s)
	if err != nil {
		return err
	}
	p.view, p.canAcceptWrites = rebalancer.View, rebalancer.CanAcceptWrites
	rt := coordinator.NewRuntime(coordinator.Options{
		Self: self.ID, View: rebalancer.View, CanServe: rebalancer.CanServe, Transport: p.client, NodeName: n.nameOf,
		MaxOperations: n.cfg.MaxOperations, MaxBytes: n.cfg.MaxOperationBytes,
		Liveness: p.gossip.Liveness, Observe: p.gossip.Observe,
		MarkDirty: func(key []byte) { n.markDirty(p.dirty, key) },
	})
	p.linear = linear.New(rt, linear.Options{Registers: p.client, Incarnation: n.actorEpochs.Incarnation(), HLC: n.clock})
	p.coordinator = quorum.New(rt, quorum.Options{Linear: p.linear, SyncAsync: p.data.SyncAsync, CanAcceptWrites: rebalancer.CanAcceptWrites})
	p.operate = p.linear.StartForwarded
	p.service = service.New(service.Options{Self: self.Name, Quorum: p.coordinator, Linear: p.linear, Name: n.nameOf, Sync: n.cfg.Sync.storeSync(), Namespaces: n.namespaces, Now: n.cfg.hooks.now, Clock: n.clock, Operations: n.operations, Logger: n.cfg.Logger})
	n.services.kv.KVServer = p.service
	n.components = p
	n.registerMetrics(p)
	n.startBackground()
	return nil
}

// replicaOptions returns the options of the replica that holds the node's own data.
func (n *Node) replicaOptions(s core.Store) replica.Options {
	return replica.Options{
		Store: s, Prefix: core.DataPrefix(), Node: n.self.Load().ID, ActorEpochs: n.actorEpochs,
		SyncIntervalLimit: n.cfg.SyncSpacing,
	}
}

// markDirty records that the replicas of key may differ.
func (n *Node) markDirty(dirty *antientropy.DirtySet, key []byte) {
	n.logError("failed to mark a key's range dirty; its replicas may differ", dirty.Mark(ring.TokenOf(key).Hi))
}

// onRangeHashes records that a peer has started to repair a range on this node.
func (n *Node) onRangeHashes(from uint64, sent core.NodeTime, r *core.RangeHashesRequest) {
	n.repairs.RecordRepair(from, sent, r.First, r.Last)
}

// onWrite is called after a write from a peer has been applied. It marks the key dirty if that
// peer's repair of the range may have missed the write.
func (n *Node) onWrite(from uint64, sent core.NodeTime, key []byte) {
	if n.repairs.MayHaveMissed(from, sent, key) {
		key := bytes.Clone(key)
		n.dirtyMarks.Go(func() { n.markDirty(n.components.dirty, key) }) // the caller must not block
	}
}

func (n *Node) addrOf(id uint64) (string, bool) {
	m, ok := n.view().members[id]
	return m.Addr, ok
}

func (n *Node) nameOf(id uint64) string { return n.view().displayName(id) }

// startGossip starts gossip, seeded with the gossip addresses that the other nodes report.
func (n *Node) startGossip(ctx context.Context, v *view, self *core.Member) (*gossip.Gossip, error) {
	// syncWithPeers retries failures
	list, _ := n.helloAll(ctx, n.peerAddrs(v.topology), v.topology.ClusterID, false)
	return gossip.Start(gossip.Options{
		ClusterID: v.topology.ClusterID, Node: self.ID, Name: self.Name, Bind: n.cfg.Gossip, Seeds: seedsOf(list), Key: v.topology.Secret,
		Faults: &n.faults, Logger: n.cfg.Logger, OnChange: func(uint64, core.Liveness) { n.wakeHints() },
	})
}

func seedsOf(list []*helloReply) (seeds []string) {
	for _, h := range list {
		if h.Gossip != "" {
			seeds = append(seeds, h.Gossip)
		}
	}
	return seeds
}

// drain stops the components after their in-flight work has finished, and records a clean shutdown
// in the store. If ctx is done first, drain cancels the remaining requests and returns an error.
func (n *Node) drain(ctx context.Context) error {
	p := n.components
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		p.service.Close()
		n.stopBackground()
		p.linear.Close()
		_ = p.gossip.Leave(leaveTimeout) // on failure, the peers detect the shutdown by probing
		n.services.peer.Close()
		n.dirtyMarks.Wait()
		n.grpc.GracefulStop()
	}()
	select {
	case <-ended:
		return recovery.MarkClean(*n.store.Load(), time.Now().UTC().Format(time.RFC3339))
	case <-ctx.Done():
		n.grpc.Stop()
		<-ended
		return errors.Join(errors.New("shut down node: in-flight work did not finish in time"), context.Cause(ctx))
	}
}
