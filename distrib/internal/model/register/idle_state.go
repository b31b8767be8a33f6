package register

import (
	"encoding/binary"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// AppendIdleState appends the state of an Empty proposer to dst and returns it. The encoding has no
// pointers, so caching many of them adds no work for the garbage collector. It may be passed to
// Restore only once, because two restored proposers could use one ballot for two values.
//
//	state = ready:1 ‖ last:8 ‖ undecided:8 ‖ group ‖ promised ‖ baseBallot ‖ decided ‖ value
//	group = epoch ‖ floor ‖ n ‖ (node ‖ configs:1)..
//	floor = epoch ‖ time ‖ version ‖ absent ‖ minimum ‖ partial
func (p *Proposer) AppendIdleState(dst []byte) []byte {
	dst = slices.Grow(dst, headerBytes+p.base.encodedSizeHint())
	dst = binary.BigEndian.AppendUint64(append(dst, flagIf(p.ready, 1)), uint64(p.times.Last))
	dst = binary.BigEndian.AppendUint64(dst, uint64(p.times.Undecided))
	f := &p.group.Floor
	for _, n := range [...]uint64{
		p.group.Epoch, f.Epoch, uint64(f.Time), f.Version, f.Absent, f.Minimum, uint64(f.Recovered), uint64(flagIf(f.Partial, 1)),
		uint64(len(p.group.Replicas)),
	} {
		dst = binary.AppendUvarint(dst, n)
	}
	for _, s := range p.group.Replicas {
		dst = append(binary.AppendUvarint(dst, s.Node), byte(s.Configs))
	}
	for _, b := range [...]Ballot{p.promised, p.baseBallot, p.decided} {
		dst = appendBallot(dst, b)
	}
	return appendValue(dst, &p.base)
}

// Restore rebuilds a proposer from the output of AppendIdleState, and returns it with its group.
// The proposer aliases encoded.
func Restore(node, incarnation uint64, encoded []byte) (*Proposer, Group) {
	p := &Proposer{node: node, incarnation: incarnation}
	p.times = p.decode(newDecoder(encoded))
	return p, p.group
}

func (d *decoder) floor() ring.Floor {
	return ring.Floor{
		Epoch: d.Uvarint(), Time: distrib.Timestamp(d.Uvarint()), Version: d.Uvarint(), Absent: d.Uvarint(), Minimum: d.Uvarint(),
		Recovered: distrib.Timestamp(d.Uvarint()), Partial: d.Uvarint() != 0,
	}
}

func (k *cachedState) decode(d decoder) (times BallotTimes) {
	k.ready, times.Last, times.Undecided = d.Byte() != 0, d.time(), d.time()
	k.group = Group{Epoch: d.Uvarint(), Floor: d.floor(), Replicas: make([]ring.Replica, d.Uvarint())}
	for i := range k.group.Replicas {
		k.group.Replicas[i] = ring.Replica{Node: d.Uvarint(), Configs: ring.ConfigSet(d.Byte())}
	}
	k.promised, k.baseBallot, k.decided = d.ballot(), d.ballot(), d.ballot()
	k.base = d.value()
	return times
}
