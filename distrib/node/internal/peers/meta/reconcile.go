package meta

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// desiredMembers returns the nodes that should run etcd members: three of the staying nodes, or one
// if there are fewer than three. They come from as many zones as possible, and a node without a
// zone is a zone of its own. Within that rule it prefers nodes that are already members, and then
// follows the order of staying. It omits the nodes that are not eligible, even if only two remain.
func desiredMembers(staying []core.Member, peers []string, eligible func(name string) bool) []string {
	n := 1
	if len(staying) >= 3 {
		n = 3
	}
	var spread, rest []string
	used := map[string]bool{}
	for _, wantMember := range []bool{true, false} {
		for _, m := range staying {
			switch {
			case slices.Contains(peers, m.Name) != wantMember, !eligible(m.Name):
			case m.Zone != "" && used[m.Zone]:
				rest = append(rest, m.Name)
			default:
				spread, used[m.Zone] = append(spread, m.Name), true
			}
		}
	}
	return slices.Concat(spread, rest)[:min(n, len(spread)+len(rest))]
}

// peer is an entry in etcd's member list.
type peer struct {
	id        uint64
	name      string
	peerURL   string
	clientURL string // empty until the member has started
	learner   bool
}

// step is the next action that a node takes to reconcile the etcd membership or its own member.
type step struct {
	kind stepKind
	id   uint64 // ID of the member to change
}

type stepKind string

const (
	stepNone       stepKind = "none"
	stepStart      stepKind = "start"    // start the node's member, first adding it as a learner if needed
	stepPromote    stepKind = "promote"  // make the node's learner a voter
	stepMove       stepKind = "move"     // store the current peer URL of the node's member
	stepRemovePeer stepKind = "remove"   // remove a member that will never return
	stepRemoveSelf stepKind = "leave"    // remove the node's own member and stop it
	stepCleanUp    stepKind = "clean-up" // stop the node's removed member and delete its files
	// stepPromotePair makes both learners of a sole voter voters. Two voters are less available
	// than one, because losing either loses the quorum, so etcd grows straight to three.
	stepPromotePair stepKind = "promote-pair"
)

// localMember is the state of a node's own etcd member.
type localMember struct {
	peerURL  string // empty if the node has no member
	added    bool   // the member was added to the etcd cluster at some point
	dataLost bool   // its data directory is missing
	running  bool
}

// nextStep returns the membership change that the named node should make now. eligible reports
// whether a node may have a member.
//
// At most one member changes at a time, and a voter leaves only when all desired members are
// voters. The result depends only on etcd's member list and the local state, so an interrupted
// change resumes on the next call.
func nextStep(name string, local localMember, peers []peer, desired []string, eligible func(name string) bool) step {
	votes := func(name string) bool {
		return slices.ContainsFunc(peers, func(h peer) bool { return h.name == name && !h.learner })
	}
	isOwn := func(h peer) bool {
		return local.peerURL != "" && h.name == name && memberKey(h.peerURL) == memberKey(local.peerURL)
	}
	own := slices.IndexFunc(peers, isOwn)
	stale := slices.IndexFunc(peers, func(h peer) bool { return h.name == name && !isOwn(h) })
	gone := slices.IndexFunc(peers, func(h peer) bool { return h.name != "" && !eligible(h.name) })
	learners := learnersOf(peers)
	started := !slices.ContainsFunc(learners, func(h peer) bool { return h.clientURL == "" })
	isDesired := slices.Contains(desired, name)
	mayJoin := isDesired && len(learners) == 0
	pairing := len(peers)-len(learners) == 1 && len(desired) >= 3
	if pairing { // the learners join in turn, because a member that starts must know all others
		absent := slices.IndexFunc(desired, func(d string) bool { return !slices.ContainsFunc(peers, func(h peer) bool { return h.name == d }) })
		mayJoin = absent >= 0 && desired[absent] == name && len(learners) < 2 && started
	}
	switch {
	case stale >= 0: // an earlier member of this node, whose directory was lost
		return step{stepRemovePeer, peers[stale].id}
	case own >= 0 && local.dataLost:
		return step{stepRemovePeer, peers[own].id}
	case own < 0 && local.added:
		return step{kind: stepCleanUp}
	case own >= 0 && peers[own].peerURL != local.peerURL:
		return step{stepMove, peers[own].id}
	case own >= 0 && !local.running, own < 0 && mayJoin:
		return step{kind: stepStart}
	case pairing && votes(name) && len(learners) == 2 && started:
		return step{kind: stepPromotePair}
	case own >= 0 && isDesired && peers[own].learner && !pairing:
		return step{stepPromote, peers[own].id}
	case gone >= 0 && eligible(name): // the removal of that member may need this one's vote
	case own >= 0 && !isDesired && !slices.ContainsFunc(desired, func(w string) bool { return !votes(w) }):
		return step{stepRemoveSelf, peers[own].id}
	}
	first := slices.IndexFunc(desired, votes)
	if gone >= 0 && votes(name) && (first < 0 || desired[first] == name) {
		return step{stepRemovePeer, peers[gone].id}
	}
	return step{kind: stepNone}
}

func learnersOf(peers []peer) []peer {
	return slices.DeleteFunc(slices.Clone(peers), func(h peer) bool { return !h.learner })
}

// Reconcile makes at most one change that moves the embedded etcd toward the nodes chosen by
// desiredMembers. staying lists the nodes that are not leaving the cluster, and eligible reports
// whether a node still belongs to it and is not revoked. Every node calls Reconcile periodically.
//
// If no change was needed, Reconcile returns the client URLs of the voting members, which
// Topology.MetadataEndpoints should equal. It returns nil after making a change, and always for an
// external etcd. It does nothing while the node's member is held.
func (s *Store) Reconcile(ctx context.Context, staying []core.Member, eligible func(name string) bool) (endpoints []string, err error) {
	if len(s.options.External) > 0 || s.held.Load() {
		return nil, nil
	}
	s.changeEndpoints(slices.Clone) // follow the members that have moved
	peers, err := s.listPeers(ctx)
	if err != nil {
		s.restartFailed(ctx)
		if s.member != nil { // it may have become a voter after the endpoints were last published
			own := s.member.Endpoints()
			s.changeEndpoints(func(stored []string) []string { return append(own, without(stored, own[0])...) })
		}
		return nil, err
	}
	var names []string
	for _, h := range peers {
		names = append(names, h.name)
		if h.clientURL != "" && !h.learner {
			endpoints = append(endpoints, h.clientURL)
		}
	}
	slices.Sort(endpoints)
	local, err := s.localState()
	if err != nil {
		return nil, err
	}
	desired := desiredMembers(staying, names, eligible)
	next := nextStep(s.options.Name, local, peers, desired, eligible)
	votes := slices.ContainsFunc(peers, func(h peer) bool { return h.name == s.options.Name && !h.learner })
	s.joining.Store(slices.Contains(desired, s.options.Name) && (!votes || next.kind != stepNone))
	s.peerNames.Store(&names)
	if next.kind == stepNone {
		return endpoints, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*s.Etcd.options.Timeout)
	defer cancel()
	switch next.kind {
	case stepStart:
		err = s.startLearner(ctx)
	case stepPromote:
		_, err = s.client.MemberPromote(ctx, next.id)
	case stepPromotePair:
		err = s.promotePair(ctx, learnersOf(peers))
	case stepMove:
		_, err = s.client.MemberUpdate(ctx, next.id, []string{local.peerURL})
	case stepRemovePeer:
		_, err = s.client.MemberRemove(ctx, next.id)
	case stepRemoveSelf:
		err = s.removeSelf(ctx, next.id)
	case stepCleanUp:
		err = s.cleanUp()
	}
	if err != nil {
		return nil, fmt.Errorf("change etcd membership (%s): %w", next.kind, err)
	}
	s.options.Logger.Info("changed etcd membership", "node", s.options.Name, "step", next.kind)
	return nil, nil // the next call returns the new endpoints
}

// CheckQuorumWithout returns an error unless a majority of the voters of the embedded etcd respond
// and are not on the named nodes.
func (s *Store) CheckQuorumWithout(ctx context.Context, names []string) error {
	if len(s.options.External) > 0 {
		return nil
	}
	peers, err := s.listPeers(ctx)
	if err != nil {
		return err
	}
	voters := slices.DeleteFunc(peers, func(h peer) bool { return h.learner })
	var lost []string
	for _, h := range voters {
		if slices.Contains(names, h.name) {
			lost = append(lost, h.name)
		} else if s.ping(ctx, h) != nil {
			lost = append(lost, h.name+" (unreachable)")
		}
	}
	if 2*len(lost) >= len(voters) {
		return fmt.Errorf("etcd would lose its quorum, with %d of %d votes missing: %s", len(lost), len(voters), strings.Join(lost, ", "))
	}
	return nil
}

func (s *Store) ping(ctx context.Context, h peer) error {
	ctx, cancel := context.WithTimeout(ctx, s.Etcd.options.Timeout)
	defer cancel()
	_, err := s.Etcd.status(ctx, s.locate(h.clientURL))
	return err
}

// promotePair promotes the learners in quick succession, if all of them respond.
func (s *Store) promotePair(ctx context.Context, learners []peer) error {
	for _, h := range learners {
		if err := s.ping(ctx, h); err != nil {
			return fmt.Errorf("reach learner %s: %w", h.name, err)
		}
	}
	for _, h := range learners {
		_, err := s.client.MemberPromote(ctx, h.id)
		for errors.Is(err, rpctypes.ErrMemberLearnerNotReady) { // ends with ctx
			time.Sleep(10 * time.Millisecond)
			_, err = s.client.MemberPromote(ctx, h.id)
		}
		if err != nil {
			return err
		}
		s.options.Logger.Info("promoted an etcd learner", "node", h.name)
	}
	return nil
}

func (s *Store) listPeers(ctx context.Context) (list []peer, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Etcd.options.Timeout)
	defer cancel()
	r, err := s.client.MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("list etcd members: %w", s.diagnose(ctx, err))
	}
	for _, m := range r.Members {
		list = append(list, peerOf(m))
	}
	return list, nil
}

func peerOf(m *etcdserverpb.Member) peer {
	h := peer{id: m.ID, name: m.Name, learner: m.IsLearner}
	if len(m.PeerURLs) > 0 {
		h.peerURL = m.PeerURLs[0]
		h.name = cmp.Or(h.name, core.EtcdNodeName(h.peerURL)) // etcd has no name for it until it starts
	}
	if len(m.ClientURLs) > 0 {
		h.clientURL = m.ClientURLs[0]
	}
	return h
}
