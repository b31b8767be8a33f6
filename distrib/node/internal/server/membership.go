package server

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

const (
	// helloTimeout limits each Hello call.
	helloTimeout = time.Second
	// startContacts is the number of nodes that a starting node calls in a large cluster.
	startContacts = 16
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
	response.Moved = s.book.moved(t)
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
		s.recordContact(r.Self, r.EtcdPeerUrl, r.EtcdClientUrl)
	case r.ClusterId != "":
		code := codes.FailedPrecondition
		if r.Callee == name {
			code = codes.AlreadyExists
			s.noteConflict("%s at %s expects %s in another cluster, %s", r.Self.GetName(), r.Self.GetAddr(), name, r.ClusterId)
		}
		return "", status.Errorf(code, "this is cluster %s, but node %s belongs to cluster %s", cluster, r.Self.GetName(), r.ClusterId)
	}
	return cluster, nil
}

// clusterID returns the ID of the node's cluster, or "" if it has none yet. known is false until
// Start has read the node's directory.
func (s *Server) clusterID() (id string, known bool) {
	stored := s.storedCluster.Load() // set after cachedView
	if v := cmp.Or(s.View(), s.cachedView.Load()); v != nil {
		return v.Topology.ClusterID, true
	}
	if stored == nil {
		return "", false
	}
	return *stored, true
}

func (s *Server) recordContact(m *api.Member, etcdPeerURL, etcdClientURL string) {
	if m.GetName() != s.opts.Self.Name {
		s.book.record(memberFromAPI(m), core.EtcdMember{PeerURL: etcdPeerURL, ClientURL: etcdClientURL})
	}
}

// isSelf reports whether a reply came from this node, which an address in Options.Join may lead to.
func (s *Server) isSelf(h *helloReply) bool {
	return h.Self.GetName() == s.opts.Self.Name && h.Self.GetAddr() == s.opts.Self.Addr
}

// helloReply is a peer's response to Hello, with the topology decoded.
type helloReply struct {
	*api.HelloResponse
	topology *core.Topology // nil unless the peer has a later epoch than the request's KnownEpoch
	addr     string         // the address that was dialed
	serial   string         // see Network.Hello
}

// hello introduces this node to the node at addr. If started is true, the peer also records this
// node's new incarnation.
func (s *Server) hello(ctx context.Context, addr, cluster string, started bool) (*helloReply, error) {
	ctx, cancel := s.sched.WithTimeout(ctx, helloTimeout)
	defer cancel()
	etcd := s.opts.Metadata.Member()
	q := &api.HelloRequest{
		ClusterId: cluster, Self: MemberToAPI(s.Self()), Started: started, Callee: s.nameAt(addr), Vote: s.election.ownVote(),
		EtcdPeerUrl: etcd.PeerURL, EtcdClientUrl: etcd.ClientURL,
	}
	// A held member needs the topologies of the voters, whose incarnations change within an epoch.
	if v := s.View(); v != nil && (s.EtcdWait() == nil || !slices.Contains(v.Topology.EtcdVoters(), q.Callee)) {
		q.KnownEpoch = v.Topology.Epoch
	}
	response, serial, err := s.opts.Network.Hello(ctx, addr, q)
	if err != nil {
		switch status.Code(err) {
		case codes.AlreadyExists:
			s.noteConflict("%s at %s runs in another cluster", q.Callee, addr)
			fallthrough
		case codes.FailedPrecondition:
			s.opts.Logger.Warn("ignoring a node that does not belong to this cluster", "addr", addr, "error", err)
		}
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	if cluster != "" && response.ClusterId == cluster {
		s.recordContact(response.Self, response.EtcdPeerUrl, response.EtcdClientUrl)
	}
	h := &helloReply{HelloResponse: response, addr: addr, serial: serial}
	if len(response.Topology) > 0 {
		h.topology = &core.Topology{}
		if err := json.Unmarshal(response.Topology, h.topology); err != nil {
			return nil, fmt.Errorf("%s: decode topology: %w", addr, err)
		}
	}
	return h, nil
}

// nameAt returns the name of the member that has the given address, or "".
func (s *Server) nameAt(addr string) string {
	if v := cmp.Or(s.View(), s.cachedView.Load()); v != nil {
		return v.index().nameAt[addr]
	}
	return ""
}

// helloAll calls hello on all addrs concurrently. It returns the replies of other nodes, and the
// joined errors.
func (s *Server) helloAll(ctx context.Context, addrs []string, cluster string, started bool) (list []*helloReply, failed error) {
	var mu sync.Mutex // guards list and errs
	var errs []error
	var all sched.WaitGroup
	for _, addr := range addrs {
		all.Go(s.sched, func() {
			h, err := s.hello(ctx, addr, cluster, started)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				errs = append(errs, err)
			} else if !s.isSelf(h) {
				list = append(list, h)
			}
		})
	}
	all.Wait(s.sched)
	list, dropped := dropRevoked(list)
	errs = append(errs, dropped...)
	if cluster != "" {
		s.book.setSecondhand(list)
	}
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return list, errors.Join(errs...)
}

// dropRevoked removes the replies of peers whose certificates any reply lists as revoked, because
// this node may have missed that revocation. If two peers list each other, it trusts neither.
func dropRevoked(list []*helloReply) (trusted []*helloReply, dropped []error) {
	listedBy := map[string]string{}
	for _, h := range list {
		if h.topology != nil {
			for _, r := range h.topology.Revoked {
				listedBy[r.Serial] = h.addr
			}
		}
	}
	for _, h := range list {
		if by, listed := listedBy[h.serial]; listed && h.serial != "" {
			dropped = append(dropped, fmt.Errorf("%s: the node at %s lists its certificate %s as revoked", h.addr, by, h.serial))
		} else {
			trusted = append(trusted, h)
		}
	}
	return trusted, dropped
}

// newestTopology returns the topology with the highest epoch among have and the replies, or nil if
// there is none. The etcd cluster can grow within an epoch, so a tie goes to the topology that
// lists more etcd members.
func newestTopology(have *core.Topology, list []*helloReply) *core.Topology {
	for _, h := range list {
		if t := h.topology; t != nil && (have == nil || cmp.Or(cmp.Compare(t.Epoch, have.Epoch), len(t.MetadataEndpoints)-len(have.MetadataEndpoints)) > 0) {
			have = t
		}
	}
	return have
}

// peerAddrs returns the addresses of the other nodes in t, which may be nil, the addresses that
// they may have moved to, and those in Options.Join.
func (s *Server) peerAddrs(t *core.Topology) []string {
	if t == nil {
		return s.distinctAddrs(s.opts.Join)
	}
	var addrs []string
	for m := range nodesOf(t) {
		if m.Name != s.opts.Self.Name {
			addrs = append(addrs, m.Addr)
		}
	}
	return s.distinctAddrs(addrs, s.book.candidates(t), s.opts.Join)
}

// startAddrs is like peerAddrs, but has only startContacts of the nodes of a large cluster. Each
// start begins with the same nodes, so they know the last incarnation even if the metadata store
// failed right after recording it. Later attempts move on to other nodes. v may be nil.
func (s *Server) startAddrs(v *View, attempt int) []string {
	switch {
	case v == nil:
		return s.peerAddrs(nil)
	case len(v.Members) <= startContacts+1, s.opts.Metadata.HasMember(): // see checkEtcdMajority
		return s.peerAddrs(v.Topology)
	}
	return s.distinctAddrs(s.nextAddrs(v, attempt*startContacts), s.book.candidates(v.Topology), s.opts.Join)
}

// nextAddrs returns the addresses of startContacts members that follow this node in the order of
// their IDs, after skipping some.
func (s *Server) nextAddrs(v *View, skip int) (addrs []string) {
	self := s.Self()
	if self.ID == 0 { // the node has not registered yet
		self, _ = v.ByName(self.Name)
	}
	for id := range v.membersAfter(self.ID, skip) {
		if addrs = append(addrs, v.Members[id].Addr); len(addrs) == startContacts {
			break
		}
	}
	return addrs
}

// distinctAddrs concatenates lists, without duplicates and without this node's address.
func (s *Server) distinctAddrs(lists ...[]string) []string {
	seen := map[string]bool{s.Self().Addr: true}
	return slices.DeleteFunc(slices.Concat(lists...), func(addr string) bool {
		duplicate := seen[addr]
		seen[addr] = true
		return duplicate
	})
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

// QueryStage asks another node for its progress in the current rebalance. It fails if a different
// node has taken that node's address. It does not modify r.
func (s *Server) QueryStage(ctx context.Context, m core.Member, r *api.StageRequest) (*api.StageResponse, error) {
	if addr, known := s.AddrOf(m.ID); known {
		m.Addr = addr
	}
	r = proto.CloneOf(r)
	r.Callee = m.ID
	return s.opts.Network.Stage(ctx, m.Addr, r)
}

// epochPollInterval is the polling interval of AwaitEpoch.
const epochPollInterval = 20 * time.Millisecond

// AwaitEpoch sends q to each node until epochOf its response reaches q.Epoch. It returns the names
// of the nodes that have failed, or are still behind when ctx ends.
func (s *Server) AwaitEpoch(ctx context.Context, nodes []core.Member, q *api.StageRequest, epochOf func(*api.StageResponse) uint64) (late []string) {
	late = make([]string, len(nodes))
	var all sched.WaitGroup
	for i, m := range nodes {
		all.Go(s.sched, func() {
			for {
				r, err := s.QueryStage(ctx, m, q)
				if err == nil && epochOf(r) >= q.Epoch {
					return
				}
				if err != nil || sched.Sleep(ctx, s.sched, epochPollInterval) != nil {
					late[i] = m.Name
					return
				}
			}
		})
	}
	all.Wait(s.sched)
	return slices.DeleteFunc(late, func(name string) bool { return name == "" })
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
		s.lossAccepted.Store(true)
	}
	records, registers := s.ownHoldings()
	response.Records, response.Registers = holdingToAPI(records), holdingToAPI(registers)
	for _, span := range s.corruptTokens() {
		response.Corrupt = append(response.Corrupt, &api.TokenSpan{First: span.First, Last: span.Last})
	}
	response.Recovering, response.Copies = s.recovering.Load(), s.meters.List()
	return response, nil
}
