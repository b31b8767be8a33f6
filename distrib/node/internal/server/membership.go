package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

const (
	// startRetryInterval is the delay before a starting node queries the other nodes again.
	startRetryInterval = 200 * time.Millisecond
	// attemptsBeforeWarning makes a starting node warn after about 30 seconds. A shorter wait is
	// normal, because the nodes of a cluster do not start at the same instant.
	attemptsBeforeWarning = 150
)

// Hello implements api.MembershipServer. It may be called before and during Start, and reports
// other nodes' incarnations even before this node has found the cluster. Nodes that start at the
// same time depend on each other's answers.
func (s *Server) Hello(_ context.Context, r *api.HelloRequest) (*api.HelloResponse, error) {
	cluster, err := s.admitHello(r)
	if err != nil {
		return nil, err
	}
	etcd := s.opts.Metadata.Member()
	response := &api.HelloResponse{
		Self: MemberToAPI(s.Self()), ClusterId: cluster, BootstrapExpect: uint32(s.opts.BootstrapExpect),
		EtcdPeerUrl: etcd.PeerURL, EtcdClientUrl: etcd.ClientURL, NowMs: s.opts.Now().UnixMilli(),
	}
	last := s.cachedView.Load()
	v := cmp.Or(s.View(), last) // the cached topology is enough to report other nodes' incarnations
	if v == nil || cluster == "" {
		return response, nil
	}
	t := v.Topology
	response.Moved = s.Peers.book.moved(t)
	if v != last && t.Epoch > r.KnownEpoch {
		if response.Topology, err = v.encoded(); err != nil {
			return nil, status.Errorf(codes.Internal, "encode topology: %v", err)
		}
	}
	if s.started.Load() {
		response.Gossip = s.Gossip.Addr()
	}
	m, ok := v.ByName(r.Self.GetName())
	if !ok {
		response.HoldsData = s.holdsData()
		return response, nil
	}
	handOff := topology.LastHandOff(t, m.ID)
	response.ReapFloor, response.HandOffStage, response.HandOffEnd = topology.MinStoreEpoch(t, m.ID), handOff.Stage, handOff.End
	store := s.store.Load()
	if store == nil {
		return nil, status.Errorf(codes.Unavailable, "node %s is reopening its store", s.opts.Self.Name)
	}
	incarnation, err := recovery.PeerIncarnation(*store, m.ID)
	if err == nil && r.Started {
		err = recovery.RecordPeerIncarnation(*store, m.ID, r.Self.GetIncarnation())
	}
	if err != nil {
		return nil, status.Errorf(codes.Internal, "read or record the incarnation of node %s: %v", m.Name, err)
	}
	response.KnownId, response.KnownIncarnation = m.ID, max(incarnation, m.Incarnation)
	return response, nil
}

// holdsData reports whether the store has any record, or cannot be read.
func (s *Server) holdsData() bool {
	store := s.store.Load()
	lower, upper := core.TokenBounds(core.DataPrefix(), 0, math.MaxUint64)
	return store == nil || (*store).Scan(lower, upper, func(_, _ []byte) error { return errors.New("found a record") }) != nil
}

// admitHello returns the ID of this node's cluster, which is empty if it has none, and records the
// caller. It rejects a caller from another cluster.
func (s *Server) admitHello(r *api.HelloRequest) (cluster string, err error) {
	cluster, known := s.clusterID()
	name := s.opts.Self.Name
	switch {
	case !known: // the node must not pass for empty
		return "", status.Errorf(codes.Unavailable, "node %s is reading its directory", name)
	case cluster == "":
		s.election.onHello(name, r)
	case r.ClusterId == cluster:
		s.Peers.recordContact(r.Self, r.EtcdPeerUrl, r.EtcdClientUrl)
	case r.ClusterId != "":
		code := codes.FailedPrecondition
		if r.Callee == name {
			code = codes.AlreadyExists
			s.Peers.noteConflict("%s at %s expects %s in another cluster, %s", r.Self.GetName(), r.Self.GetAddr(), name, r.ClusterId)
		}
		return "", status.Errorf(code, "this is cluster %s, but node %s belongs to cluster %s", cluster, r.Self.GetName(), r.ClusterId)
	}
	return cluster, nil
}

// clusterID returns the ID of the node's cluster, or "" if it has none yet. known is false until
// Start has read the node's directory.
func (s *Server) clusterID() (id string, known bool) {
	stored := s.storedCluster.Load() // set after cachedView
	if v := s.knownView(); v != nil {
		return v.Topology.ClusterID, true
	}
	if stored == nil {
		return "", false
	}
	return *stored, true
}

// waitToRetry sleeps before the next attempt of a startup step, and periodically logs the reason.
// It returns an error if ctx is done first.
func (s *Server) waitToRetry(ctx context.Context, attempt int, waiting string, cause error) error {
	s.reportStep("waiting for etcd or other nodes; the log has the details")
	switch {
	case attempt%25 != 0:
	case attempt < attemptsBeforeWarning:
		s.opts.Logger.Info("starting: "+waiting, "reason", cause)
	default:
		s.opts.Logger.Warn("starting: "+waiting, "error", cause)
	}
	if sched.Sleep(ctx, s.sched, startRetryInterval) != nil {
		return fmt.Errorf("%s: %w: %w", waiting, context.Cause(ctx), cause)
	}
	return nil
}

// MemberToAPI converts a member.
func MemberToAPI(m core.Member) *api.Member {
	return &api.Member{Id: m.ID, Name: m.Name, Addr: m.Addr, Http: m.HTTP, Zone: m.Zone, Weight: m.Weight, Incarnation: m.Incarnation}
}

func memberFromAPI(m *api.Member) core.Member {
	return core.Member{
		ID: m.GetId(), Name: m.GetName(), Addr: m.GetAddr(), HTTP: m.GetHttp(), Zone: m.GetZone(), Weight: m.GetWeight(), Incarnation: m.GetIncarnation(),
	}
}

// Stage implements api.MembershipServer.
func (s *Server) Stage(ctx context.Context, r *api.StageRequest) (*api.StageResponse, error) {
	switch started, v := s.started.Load(), s.View(); {
	case !started:
		return nil, status.Errorf(codes.Unavailable, "node %s is starting", s.opts.Self.Name)
	case r.ClusterId != v.Topology.ClusterID:
		return nil, status.Errorf(codes.FailedPrecondition,
			"this is cluster %s, but the caller belongs to cluster %s: it is using the address of a node in another cluster",
			v.Topology.ClusterID, r.ClusterId)
	case r.Callee != s.Self().ID:
		return nil, status.Errorf(codes.Unavailable, "the address of %s now belongs to node %s", v.NameOf(r.Callee), s.opts.Self.Name)
	}
	s.OnPeerEpoch(r.Epoch)
	if r.CheckHealth { // Rebalancer.Stage may wait for a store that hangs
		return &api.StageResponse{Health: s.checkHealth()}, nil
	}
	if r.PersistTopology {
		return s.persistView()
	}
	response, err := s.Rebalancer.Stage(ctx, r)
	if err != nil {
		return nil, err
	}
	if r.AcceptLoss && response.Epoch >= r.Epoch {
		s.Recoverer.lossAccepted.Store(true)
	}
	records, registers := s.ownHoldings()
	response.Records, response.Registers = holdingToAPI(records), holdingToAPI(registers)
	for _, span := range s.corruptTokens() {
		response.Corrupt = append(response.Corrupt, &api.TokenSpan{First: span.First, Last: span.Last})
	}
	response.Recovering, response.Copies = s.Recoverer.running.Load(), s.meters.List()
	return response, nil
}
