package server

import (
	"cmp"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// View is an immutable snapshot of the membership. Operations pin their key placement through the
// Rebalancer instead.
type View struct {
	Topology *core.Topology
	revision int64                  // metadata store revision, or 0 if the topology did not come from the store
	encoded  func() ([]byte, error) // returns Topology as JSON
	Members  map[uint64]core.Member // by ID, including joining nodes
	ids      []uint64               // of Topology.Members, sorted
	index    func() *viewIndex      // computed on first use
	former   map[uint64]string      // the names of the nodes that have left since this node started
}

// viewIndex finds the nodes of a view by name and by address.
type viewIndex struct {
	idOf   map[string]uint64
	nameAt map[string]string
}

func newView(t *core.Topology, revision int64) *View {
	v := &View{Topology: t, revision: revision, Members: make(map[uint64]core.Member, len(t.Members)), ids: make([]uint64, len(t.Members))}
	for m := range nodesOf(t) {
		v.Members[m.ID] = *m
	}
	if c := t.Change; c != nil {
		for _, m := range c.Next {
			v.Members[m.ID] = m
		}
	}
	for i, m := range t.Members {
		v.ids[i] = m.ID
	}
	slices.Sort(v.ids)
	v.encoded = encoderOf(t)
	v.index = sync.OnceValue(func() *viewIndex { return newViewIndex(t) })
	return v
}

// successor is like newView, but shares the maps of v if the nodes are the same, as they are in
// most epochs. v may be nil.
func (v *View) successor(t *core.Topology, revision int64) *View {
	if v == nil {
		return newView(t, revision)
	}
	if t.Change != nil || v.Topology.Change != nil ||
		!slices.Equal(t.Members, v.Topology.Members) || !slices.Equal(t.Joining, v.Topology.Joining) {
		next := newView(t, revision)
		next.former = maps.Collect(maps.All(v.former))
		for id, m := range v.Members {
			if next.IsRemoved(id) {
				next.former[id] = m.Name
			}
		}
		return next
	}
	next := *v
	next.Topology, next.revision, next.encoded = t, revision, encoderOf(t)
	return &next
}

func encoderOf(t *core.Topology) func() ([]byte, error) {
	return sync.OnceValues(func() ([]byte, error) { return json.Marshal(t) })
}

func newViewIndex(t *core.Topology) *viewIndex {
	x := &viewIndex{idOf: make(map[string]uint64, len(t.Members)), nameAt: make(map[string]string, len(t.Members))}
	for m := range nodesOf(t) {
		x.idOf[m.Name] = m.ID
		if x.nameAt[m.Addr] == "" {
			x.nameAt[m.Addr] = m.Name
		}
	}
	return x
}

// nodesOf yields the members and the joining nodes of t. The caller must not modify them.
func nodesOf(t *core.Topology) iter.Seq[*core.Member] {
	return func(yield func(*core.Member) bool) {
		for _, list := range [][]core.Member{t.Members, t.Joining} {
			for i := range list {
				if !yield(&list[i]) {
					return
				}
			}
		}
	}
}

// membersAfter yields the IDs of all members other than self in circular order. It begins skip
// members after self.
func (v *View) membersAfter(self uint64, skip int) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		first, _ := slices.BinarySearch(v.ids, self+1)
		for i := range v.ids {
			if id := v.ids[(first+skip+i)%len(v.ids)]; id != self && !yield(id) {
				return
			}
		}
	}
}

// View returns the node's latest view, or nil until Start has found the cluster.
func (s *Server) View() *View { return s.view.Load() }

// knownView is like View, but returns the cached topology until Start has found the cluster.
func (s *Server) knownView() *View { return cmp.Or(s.View(), s.cachedView.Load()) }

// membership is the access that a part of the server has to its node's identity and latest view.
type membership interface {
	Self() core.Member
	View() *View
}

// setView adopts t, unless the node already has a newer topology.
//
// It first caches t, whatever its source. The node will refuse older epochs even after a restart,
// and by then neither the metadata store nor a peer may be able to supply t.
func (s *Server) setView(t *core.Topology, revision int64) error {
	if err := s.View().checkCluster(t); err != nil {
		return err
	}
	if s.opts.OnTopology != nil {
		s.opts.OnTopology(t)
	}
	if err := s.adoptVersion(t); err != nil {
		return err
	}
	_ = s.opts.Metadata.Save(t) // a full disk must not keep the node behind; the next call retries
	if s.started.Load() {
		if err := s.Rebalancer.Adopt(t); err != nil {
			s.unadoptedEpoch.Store(t.Epoch)
			return err
		}
		_ = s.checkRemoved(t) // a running node only stops serving
	}
	for {
		last := s.view.Load()
		if last != nil && cmp.Or(cmp.Compare(t.Epoch, last.Topology.Epoch), cmp.Compare(revision, last.revision)) <= 0 {
			return nil
		}
		if s.view.CompareAndSwap(last, last.successor(t, revision)) {
			return nil
		}
	}
}

// StartForwarded executes a peer's linearizable operation, unless this node has failed to adopt a
// later topology, for example on a full disk. Its ballots would then lose to every ballot of that
// epoch, and the operation would time out here although another owner can execute it.
func (s *Server) StartForwarded(deadline time.Time, key, operation []byte, done func([]byte, error)) {
	if epoch := s.unadoptedEpoch.Load(); epoch > s.epoch() {
		done(nil, fmt.Errorf("node %s has failed to store topology epoch %d: %w", s.opts.Self.Name, epoch, core.ErrRefused))
		return
	}
	s.Linear.StartForwarded(deadline, key, operation, done)
}

// adoptVersion checks that this release supports the cluster version of t, and records it.
func (s *Server) adoptVersion(t *core.Topology) error {
	err := version.Supported().Check("cluster "+t.ClusterID, t.ClusterVersion())
	if err == nil && s.opts.OnVersion != nil {
		err = s.opts.OnVersion(t.ClusterVersion())
	}
	return err
}

// ReadRing returns the ring whose owners currently serve reads.
func (s *Server) ReadRing() *ring.Ring {
	v, release := s.Rebalancer.View()
	defer release()
	return v.ReadRing()
}

// Topology returns the topology of the latest view.
func (s *Server) Topology() *core.Topology { return s.View().Topology }

func (s *Server) epoch() uint64 { return s.View().Topology.Epoch }

// NameOf returns the name of a node in the latest view.
func (s *Server) NameOf(id uint64) string { return s.View().NameOf(id) }

// IsRemoved reports whether the node with the given ID is absent from the cluster.
func (v *View) IsRemoved(id uint64) bool {
	_, ok := v.Members[id]
	return !ok
}

// ByName returns the member with the given name.
func (v *View) ByName(name string) (core.Member, bool) {
	m, ok := v.Members[v.index().idOf[name]]
	return m, ok
}

// NameOf returns a node's name, or "node ID" if the node is unknown.
func (v *View) NameOf(id uint64) string {
	if m, ok := v.Members[id]; ok {
		return m.Name
	}
	if name, ok := v.former[id]; ok {
		return name + " (removed)" // a new node may have that name
	}
	return core.UnknownNodeName(id)
}

// Others returns all members and joining nodes except the one with the given ID.
func (v *View) Others(id uint64) (list []core.Member) {
	for m := range nodesOf(v.Topology) {
		if m.ID != id {
			list = append(list, *m)
		}
	}
	return list
}

// OldestEpoch returns the epoch that this node attaches to its peer messages. It is the oldest
// epoch that any in-flight operation uses, because that operation may be the sender.
//
// Sending the current epoch would be unsafe. A node that was paused during a rebalance that did not
// wait for it could learn the new epoch, and then complete an old write on the previous owners.
func (s *Server) OldestEpoch() uint64 {
	return s.Rebalancer.OldestEpoch()
}

// OnPeerEpoch triggers a topology refresh if a peer has a newer epoch.
func (s *Server) OnPeerEpoch(epoch uint64) {
	if epoch > s.epoch() {
		s.peerSync.peerEpoch.Store(epoch)
		sched.Notify(s.topologyWake)
	}
}

// Started reports whether Start has set its fields.
func (s *Server) Started() bool { return s.started.Load() }
