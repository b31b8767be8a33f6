package meta

import (
	"context"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// desiredMembers are the nodes that should run the members of the etcd: three of those that are to stay in the cluster
// where there are as many, else one. Those that do already are preferred, then the first of stay.
func desiredMembers(staying, peers []string) []string {
	n := 1
	if len(staying) >= 3 {
		n = 3
	}
	isMember := func(name string) bool { return slices.Contains(peers, name) }
	first := slices.DeleteFunc(slices.Clone(staying), func(name string) bool { return !isMember(name) })
	rest := slices.DeleteFunc(slices.Clone(staying), isMember)
	return slices.Concat(first, rest)[:min(n, len(staying))]
}

// peer is a member of the etcd as the others have it.
type peer struct {
	id        uint64
	name      string // empty: it was let in and did not start yet
	peerURL   string // its URL
	clientURL string // likewise, empty until it started
	learner   bool
}

// step is what a node does about seats.
type step struct {
	kind stepKind
	id   uint64 // of the member
}

type stepKind string

const (
	stepNone       stepKind = "none"
	stepStart      stepKind = "sit"     // start a member, as a learner
	stepPromote    stepKind = "promote" // let the own learner vote
	stepRemovePeer stepKind = "evict"   // take out a member that does not come back
	stepRemoveSelf stepKind = "rise"    // take out the own member, and stop it
	stepCleanUp    stepKind = "clear"   // stop the own member, which was taken out, and remove its seat
)

// localMember is what a node has of a seat itself.
type localMember struct {
	peerURL  string // URL of its member, empty: it has none
	added    bool   // the others have let it in once
	dataLost bool   // its data is gone
	running  bool
}

// nextStep says what the node of a name does now: at most one member changes at a time, and one that votes goes only when all
// that are wanted vote. known says whether a node is still one of the cluster. The members as the others have them decide, so
// the step after one that was cut off is found from what is there.
func nextStep(name string, local localMember, peers []peer, desired []string, inCluster func(name string) bool) step {
	votes := func(name string) bool {
		return slices.ContainsFunc(peers, func(h peer) bool { return h.name == name && !h.learner })
	}
	own := slices.IndexFunc(peers, func(h peer) bool { return local.peerURL != "" && h.peerURL == local.peerURL })
	stale := slices.IndexFunc(peers, func(h peer) bool { return h.name == name && h.peerURL != local.peerURL })
	learner := slices.ContainsFunc(peers, func(h peer) bool { return h.learner })
	isDesired := slices.Contains(desired, name)
	switch {
	case stale >= 0: // the node lost the directory of that member
		return step{stepRemovePeer, peers[stale].id}
	case own >= 0 && local.dataLost:
		return step{stepRemovePeer, peers[own].id}
	case own < 0 && local.added:
		return step{kind: stepCleanUp}
	case own >= 0 && !local.running, own < 0 && isDesired && !learner:
		return step{kind: stepStart}
	case own >= 0 && isDesired && peers[own].learner:
		return step{stepPromote, peers[own].id}
	case own >= 0 && !isDesired && !slices.ContainsFunc(desired, func(w string) bool { return !votes(w) }):
		return step{stepRemoveSelf, peers[own].id}
	}
	first := slices.IndexFunc(desired, votes)
	gone := slices.IndexFunc(peers, func(h peer) bool { return h.name != "" && !inCluster(h.name) })
	if gone >= 0 && first >= 0 && desired[first] == name {
		return step{stepRemovePeer, peers[gone].id}
	}
	return step{kind: stepNone}
}

// Reconcile does the next thing, if there is one, for the etcd to run on the nodes that WantedSeats names: stay are the
// nodes that are to stay in the cluster, known says who is in it still. It returns where clients find the members
// that vote: what Topology.Metadata should be. Every node calls it now and then, one call at a time. An etcd of the
// operator's is left alone: nil.
func (s *Store) Reconcile(ctx context.Context, staying []string, inCluster func(name string) bool) (endpoints []string, err error) {
	if len(s.options.External) > 0 {
		return nil, nil
	}
	peers, err := s.listPeers(ctx)
	if err != nil {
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
	next := nextStep(s.options.Name, local, peers, desiredMembers(staying, names), inCluster)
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
	case stepRemovePeer:
		_, err = s.client.MemberRemove(ctx, next.id)
	case stepRemoveSelf:
		err = s.removeSelf(ctx, next.id)
	case stepCleanUp:
		err = s.cleanUp()
	}
	if err != nil {
		return nil, fmt.Errorf("seat of the ring metadata: %s: %w", next.kind, err)
	}
	s.options.Logger.Info("seat of the ring metadata", "node", s.options.Name, "step", next.kind)
	return nil, nil // the next call tells
}

func (s *Store) listPeers(ctx context.Context) (list []peer, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Etcd.options.Timeout)
	defer cancel()
	r, err := s.client.MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("members of the metadata store: %w", s.diagnose(ctx, err))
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
	}
	if len(m.ClientURLs) > 0 {
		h.clientURL = m.ClientURLs[0]
	}
	return h
}
