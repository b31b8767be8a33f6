package ring

import (
	"iter"
	"slices"
	"sync"
)

// View is the placement of keys in one topology epoch. During a membership change it is a joint
// configuration, in which each key has outgoing and incoming owners. Reads go to one of the two
// sets. A write needs W acknowledgements from each set, so a read quorum of either set sees it.
//
//	v := ring.Steady(r)                      // no change in progress
//	v := ring.Joint(epoch, old, next, false) // writes go to both rings, reads to the old one
//	owners := v.Replicas(token)
//
// A View is immutable and safe for concurrent use.
type View struct {
	epoch     uint64
	old, next *Ring // identical in a steady view
	readNext  bool
	floor     Floor
	segments  func() *segmentIndex // computed on first use
}

// ConfigSet is a bit set of the configurations in which a node owns a key.
type ConfigSet uint8

// Outgoing is the configuration before a membership change, and Incoming the one after it. A steady
// view has only Outgoing.
const (
	Outgoing ConfigSet = 1 << iota
	Incoming
	BothConfigs = Outgoing | Incoming
)

// Replica is an owner of a key, with the configurations in which it owns the key.
type Replica struct {
	Node    uint64
	Configs ConfigSet
}

// Steady returns the view of a ring with no change in progress.
func Steady(r *Ring) *View { return &View{epoch: r.Epoch(), old: r, next: r, segments: r.segments} }

// Joint returns the view of a change from old to next. If readNext is true, reads go to the owners
// in next.
func Joint(epoch uint64, old, next *Ring, readNext bool) *View {
	return &View{epoch: epoch, old: old, next: next, readNext: readNext, segments: sync.OnceValue(func() *segmentIndex {
		return newSegmentIndex(jointSegments(old.Segments(), next.Segments()))
	})}
}

// WithEpoch returns a copy of v for another epoch with the same placement.
func (v *View) WithEpoch(epoch uint64) *View {
	next := *v
	next.epoch = epoch
	return &next
}

// Epoch returns the view's topology epoch.
func (v *View) Epoch() uint64 { return v.epoch }

// Steady reports whether no change is in progress.
func (v *View) Steady() bool { return v.old == v.next }

// ReadRing returns the ring that serves reads.
func (v *View) ReadRing() *Ring {
	if v.readNext {
		return v.next
	}
	return v.old
}

// other returns the ring that does not serve reads.
func (v *View) other() *Ring {
	if v.readNext {
		return v.old
	}
	return v.next
}

// AppendReplicas appends the owners of t to replicas and returns it. The owners in ReadRing come
// first, in preference list order.
func (v *View) AppendReplicas(replicas []Replica, t Token) []Replica {
	start, first, second := len(replicas), Outgoing, Incoming
	if v.readNext {
		first, second = Incoming, Outgoing
	}
	reads := v.ReadRing()
	for _, i := range reads.Replicas(t) {
		replicas = append(replicas, Replica{Node: reads.nodes[i].ID, Configs: first})
	}
	if v.Steady() {
		return replicas
	}
	other := v.other()
	for _, i := range other.Replicas(t) {
		id := other.nodes[i].ID
		if k := slices.IndexFunc(replicas[start:], func(s Replica) bool { return s.Node == id }); k >= 0 {
			replicas[start+k].Configs = BothConfigs
		} else {
			replicas = append(replicas, Replica{Node: id, Configs: second})
		}
	}
	return replicas
}

// Replicas returns the owners of t in the order of AppendReplicas.
func (v *View) Replicas(t Token) []Replica { return v.AppendReplicas(nil, t) }

// Fallbacks yields the nodes that may substitute for an owner of t, nearest first. They are among
// the Holders of t in ReadRing, are members of both rings, and own t in neither. A leaving node is
// excluded because it would have to deliver its hints before it could leave.
func (v *View) Fallbacks(t Token) iter.Seq[uint64] {
	reads, other := v.ReadRing(), v.other()
	return func(yield func(uint64) bool) {
		for _, id := range reads.hintHolders(t) {
			if !v.Steady() && (!other.ids[id] || slices.Contains(other.IDs(t), id)) {
				continue
			}
			if !yield(id) {
				return
			}
		}
	}
}
