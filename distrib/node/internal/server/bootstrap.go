package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// A node with an empty directory either finds a cluster or helps to create one. It calls Hello on
// its listed nodes, which are those at the addresses in Options.Join, until one of these happens:
//
//  1. A listed node has a cluster. The node joins it.
//  2. A member of a cluster calls this node by its name. The node has lost its directory, so it
//     rejoins that cluster. Options.BootstrapWait leaves time for such a call.
//  3. All listed nodes answer as empty. The node votes for the lowest name among those that have
//     BootstrapExpect set, and repeats that vote in each Hello. It never votes for another.
//  4. All listed nodes have voted for this node, none of those candidates has a lower name, and
//     the node has met BootstrapExpect nodes including itself. It creates the cluster, with the
//     voters as members. They then find it as in 1.
//
// Two nodes cannot both reach 4 if one lists the other or both list a third, because that node
// would have to vote twice. The votes follow from the settings alone, so a crash at any point leads
// to the same founder again. The founder's single write to the metadata store creates the cluster.

// election is the state of a node that has no cluster yet.
type election struct {
	mu      sync.Mutex             // guards the fields below
	vote    string                 // name of the node that this node has voted for
	voters  map[string]core.Member // the nodes that have voted for this node, by name
	callers []string               // addresses of cluster members that expect this node
}

// onHello records a Hello that the named node received while it had no cluster.
func (e *election) onHello(self string, r *api.HelloRequest) {
	e.mu.Lock()
	defer e.mu.Unlock()
	switch from := memberFromAPI(r.Self); {
	case r.ClusterId != "" && r.Callee == self && !slices.Contains(e.callers, from.Addr):
		e.callers = append(e.callers, from.Addr)
	case r.ClusterId == "" && r.Vote == self && from.Name != self:
		if e.voters == nil {
			e.voters = map[string]core.Member{}
		}
		e.voters[from.Name] = from
	}
}

func (e *election) ownVote() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.vote
}

func (e *election) callerAddrs() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.callers)
}

// decide takes the replies of all listed nodes, which are all empty, and casts the node's vote. It
// returns the first members of the cluster if this node must create it, and otherwise the reason to
// wait.
func (e *election) decide(self core.Member, expect int, listed []*helloReply) ([]core.Member, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	lowest := ""
	for _, h := range listed {
		switch name, other := h.Self.GetName(), int(h.BootstrapExpect); {
		case name == self.Name:
			return nil, fmt.Errorf("the node at %s is also named %s: give each node its own name", h.Self.GetAddr(), name)
		case other != 0 && expect != 0 && other != expect:
			return nil, fmt.Errorf("node %s has bootstrap-expect %d, but this node has %d: give all nodes the same value", name, other, expect)
		case other != 0 && (lowest == "" || name < lowest):
			lowest = name
		}
	}
	e.vote = cmp.Or(e.vote, lowest)
	switch {
	case len(e.callers) > 0:
		return nil, fmt.Errorf("the nodes at %v know this node as a member of their cluster", e.callers)
	case lowest == "" && expect == 0:
		return nil, errors.New("all nodes in join are empty: to create a cluster, start the nodes with bootstrap-expect")
	case lowest != "" && (expect == 0 || lowest < self.Name):
		return nil, fmt.Errorf("node %s has not created the cluster yet", lowest)
	}
	members, spare := []core.Member{self}, maps.Clone(e.voters)
	for _, h := range listed {
		name := h.Self.GetName()
		if _, voted := e.voters[name]; !voted {
			return nil, fmt.Errorf("node %s has not agreed to create a cluster with this node: give all nodes the same join list", name)
		}
		if m, first := spare[name]; first { // two addresses may lead to one node
			members = append(members, m)
			delete(spare, name)
		}
	}
	if met := len(members) + len(spare); met < expect {
		return nil, fmt.Errorf("%d of the %d nodes that bootstrap-expect requires have met", met, expect)
	}
	for _, name := range slices.Sorted(maps.Keys(spare))[:max(0, expect-len(members))] {
		members = append(members, spare[name])
	}
	slices.SortFunc(members[1:], func(a, b core.Member) int { return cmp.Compare(a.Name, b.Name) })
	return members, nil
}

// meet runs the steps above. It returns either the replies of the nodes of the cluster to join, or
// the members with which this node must create one. Both are nil if the node must look for its
// cluster in the metadata store.
func (s *Server) meet(ctx context.Context) (replies []*helloReply, founders []core.Member, err error) {
	expect := s.opts.BootstrapExpect
	if len(s.opts.Join) == 0 && expect == 0 {
		if s.opts.ExternalEtcd || s.opts.Metadata.HasMember() {
			return nil, nil, nil
		}
		return nil, nil, s.errNoCluster()
	}
	notBefore := s.sched.Now().Add(s.opts.BootstrapWait)
	for attempt := 0; ; attempt++ {
		listed, failed := s.Peers.helloAll(ctx, s.Peers.peerAddrs(nil), "", false)
		replies, err = oneCluster(listed)
		if len(replies) == 0 && err == nil && expect > 0 {
			callers, _ := s.Peers.helloAll(ctx, s.election.callerAddrs(), "", false) // decide reports silent callers
			replies, err = oneCluster(callers)
		}
		switch {
		case newestTopology(nil, replies) != nil:
			return replies, nil, nil
		case err != nil:
		case len(replies) > 0:
			err = fmt.Errorf("the nodes of cluster %s are still starting", replies[0].ClusterId)
		case errors.Is(failed, version.ErrIncompatible):
			return nil, nil, failed
		case failed != nil:
			err = failed
		default:
			if founders, err = s.election.decide(s.Self(), expect, listed); err != nil {
				break
			}
			if !s.sched.Now().Before(notBefore) {
				return nil, founders, nil
			}
			err = errors.New("this node creates a cluster unless an existing one contacts it within bootstrap-wait")
		}
		if err := s.waitToRetry(ctx, attempt, "waiting to join or create a cluster", err); err != nil {
			return nil, nil, err
		}
	}
}

// CreatesClusterIfEmptied reports whether the node's settings would let it create a cluster on an
// empty directory without asking any other node. An external etcd would still name the old cluster.
func (s *Server) CreatesClusterIfEmptied() bool {
	return s.opts.BootstrapExpect == 1 && len(s.Peers.peerAddrs(nil)) == 0 && !s.opts.ExternalEtcd
}

func (s *Server) errNoCluster() error {
	return core.InvalidConfig(fmt.Errorf("%s is empty, and neither --join nor --bootstrap-expect is set: "+
		"to join a cluster, also after replacing this node's disk, "+
		"set --join to the addresses of some of its nodes; to create a new cluster, set --bootstrap-expect to its number of nodes", s.opts.Dir))
}

// oneCluster returns the replies of the nodes that have a cluster. If those belong to several
// clusters, it chooses the only one that has a member with this node's name.
func oneCluster(list []*helloReply) ([]*helloReply, error) {
	all, knowing := map[string][]*helloReply{}, map[string]bool{}
	for _, h := range list {
		if h.ClusterId != "" {
			all[h.ClusterId] = append(all[h.ClusterId], h)
		}
		if h.KnownId != 0 {
			knowing[h.ClusterId] = true
		}
	}
	for id, replies := range all {
		if len(all) == 1 || (len(knowing) == 1 && knowing[id]) {
			return replies, nil
		}
	}
	if len(all) == 0 {
		return nil, nil
	}
	return nil, fmt.Errorf("the nodes that answered belong to different clusters, %v: list the nodes of only one cluster in join",
		slices.Sorted(maps.Keys(all)))
}

func newClusterID() string {
	var random [16]byte
	_, _ = rand.Read(random[:]) // never fails
	return hex.EncodeToString(random[:])
}

// bootstrap creates a cluster. If another node created one in the same metadata store first,
// bootstrap adopts that cluster.
func (s *Server) bootstrap(ctx context.Context, cluster string, founders []core.Member) error {
	secret := make([]byte, 32)
	_, _ = rand.Read(secret) // never fails
	var endpoints []string   // each node gets an external etcd's endpoints from its configuration
	if !s.opts.ExternalEtcd {
		endpoints = s.opts.Metadata.Endpoints()
	}
	t := topology.Bootstrap(cluster, secret, s.opts.Replicas, endpoints, founders...)
	revision, err := s.opts.Metadata.Update(ctx, t, 0)
	switch {
	case err == nil:
		s.opts.Logger.Info("created a new cluster", "cluster", cluster, "members", len(founders))
		// The cache must be written before the node records its identity. After a crash, a node
		// with only an identity waits for the topology of a peer, and no peer may have one yet.
		err = s.opts.Metadata.Save(t)
	case errors.Is(err, core.ErrTopologyChanged):
		t, revision, err = s.opts.Metadata.Load(ctx)
	}
	if err != nil {
		return fmt.Errorf("create a new cluster: %w", err)
	}
	return s.setView(t, revision)
}

// IsFounder reports whether this is the first start of one of the members that the cluster was
// created with. It is valid once Start has returned.
func (s *Server) IsFounder() bool { return s.founder }
