package register

import (
	"encoding/binary"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// AppendIdleState appends what a proposer knows that Rests to dst and returns it: without pointers, so that many of them are nothing for a
// collection of garbage to look through. Wake makes a proposer of it, once: two would use one ballot for two values.
//
//	rest = ready:1 ‖ last:8 ‖ group ‖ promised ‖ known ‖ decided ‖ count ‖ mark.. ‖ strays ‖ value
//
// A group is its epoch, a count, and node and ends of each seat; a mark is run and count. strays are the bytes of a record.
func (p *Proposer) AppendIdleState(dst []byte) []byte {
	dst = slices.Grow(dst, ballotsBytes+p.Size())
	dst = binary.BigEndian.AppendUint64(append(dst, mark(p.ready, 1)), uint64(p.last))
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, p.group.Epoch), uint64(len(p.group.Replicas)))
	for _, s := range p.group.Replicas {
		dst = append(binary.AppendUvarint(dst, s.Node), byte(s.Configs))
	}
	for _, b := range [...]Ballot{p.promised, p.known, p.decided} {
		dst = AppendBallot(dst, b)
	}
	dst = binary.AppendUvarint(dst, uint64(len(p.marks)))
	for _, m := range p.marks {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, m.Incarnation), m.Count)
	}
	if len(p.strays) == 0 {
		dst = append(dst, 0)
	} else {
		dst = appendBytes(dst, core.AppendRecord(nil, p.strays))
	}
	return AppendValue(dst, &p.base)
}

// Restore is the proposer of a node, in that run, that has left rest with AppendRest, and the group that it asks. What it knows aliases rest.
func Restore(node, run uint64, rest []byte) (*Proposer, Group) {
	p := &Proposer{node: node, run: run}
	p.last = p.decode(newDecoder(rest))
	return p, p.group
}

// PeekIdleState is what reads need of a rest, which it aliases.
func PeekIdleState(rest []byte) (k IdleState) {
	d := newDecoder(rest)
	ready, _ := d.Byte() != 0, d.time()
	k.epoch, k.marks = d.Uvarint(), make([]nodeMark, d.Uvarint())
	for i := range k.marks {
		k.marks[i].node, _ = d.Uvarint(), d.Byte()
	}
	k.time, _, _ = d.ballot().Time, d.ballot(), d.ballot()
	for i := range d.Uvarint() {
		k.marks[i].PreemptCount = PreemptCount{d.Uvarint(), d.Uvarint()}
	}
	strays := d.bytes()
	d.brief = true
	d.value()
	k.current, k.record = ready && len(strays) == 0, d.Rest
	return k
}

func (k *knowledge) decode(d decoder) (last distrib.Timestamp) {
	k.ready, last = d.Byte() != 0, d.time()
	k.group = Group{Epoch: d.Uvarint(), Replicas: make([]ring.Replica, d.Uvarint())}
	for i := range k.group.Replicas {
		k.group.Replicas[i] = ring.Replica{Node: d.Uvarint(), Configs: ring.ConfigSet(d.Byte())}
	}
	k.promised, k.known, k.decided = d.ballot(), d.ballot(), d.ballot()
	if n := d.Uvarint(); n > 0 {
		k.marks = make([]PreemptCount, n)
	}
	for i := range k.marks {
		k.marks[i] = PreemptCount{d.Uvarint(), d.Uvarint()}
	}
	if strays := d.bytes(); len(strays) > 0 {
		k.strays = d.record(strays)
	}
	k.base = d.value()
	return last
}
