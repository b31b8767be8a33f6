package replica

import (
	"hash/maphash"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/register"
	"github.com/cambiumdb/cambium/distrib/vclock"
)

// outlinesMax is of how many keys a replica has an outline, at about 200 bytes each.
const outlinesMax = 64 << 10

// outline is what is known of a record of one version, but for its bytes and most of its past: enough to put another version in its place
// without reading it. Of a register it is one where nothing is under way. It has no pointers, so collections of garbage do not look at it:
// nor may it be longer than 128 bytes, or maps would keep pointers to it.
type outline struct {
	accepted    register.Ballot // by the register, which has promised the next one; the zero one: the key has no register
	minted, dot vclock.Dot
	op          distrib.OpID
	before      [vclock.KeptOps]mark // without a register: the operations that its writer had seen
	bytes       int
}

// mark is the beginning of the name of an operation.
type mark [2]byte

func markOf(op distrib.OpID) mark { return mark(op[:]) }

// blank stands for the bytes of a value of which there is only an outline.
var blank [distrib.InlineBytes]byte

// keyHash is a key, but for one chance in 2^128: nobody outside can know the seeds.
type keyHash [2]uint64

var seeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

func hashOf(key []byte) keyHash {
	return keyHash{maphash.Bytes(seeds[0], key), maphash.Bytes(seeds[1], key)}
}

// outlineOf is that of a register and its head; ok is false where there is none. The head must hold just what was decided last, so that what is
// decided next knows all that it does.
func outlineOf(state *register.State, head *distrib.Head, decided distrib.Record) (o outline, ok bool) {
	if !head.Linearizable || state.Promised != state.Accepted.Next() || len(head.Record) != 1 || len(head.Missing) > 0 || state.Copied || !vclock.Same(head.Record, decided) {
		return o, false
	}
	if n := len(head.Record[0].Value.Data); n == 0 || n > distrib.InlineBytes { // drawn must know it
		return o, false
	}
	s := &head.Record[0]
	return outline{accepted: state.Accepted, minted: head.Minted, dot: s.Dot, op: s.Op, bytes: len(s.Value.Data)}, true
}

// outlineOfWrite is that of the head of a record that has no register; ok is false where there is none. What it knows to have been retried others must learn
// of it: then there is none.
func outlineOfWrite(head *distrib.Head) (o outline, ok bool) {
	if head.Linearizable || len(head.Record) != 1 {
		return o, false
	}
	s := &head.Record[0]
	n := len(s.Value.Data) // 0 also where the value stands apart
	if n == 0 || n > distrib.InlineBytes || s.Retried {
		return o, false
	}
	o = outline{minted: head.Minted, dot: s.Dot, op: s.Op, bytes: n}
	at := 0
	for op, retried := range s.Past.Ops() {
		if retried || at == len(o.before) {
			return o, false
		}
		o.before[at] = markOf(op)
		at++
	}
	return o, true
}

func (o *outline) hasRegister() bool { return o.accepted != register.Ballot{} }

// givesWay reports whether nothing is left of what the outline is of, a record without a register, when op writes a version whose writer had seen past.
// Whoever has seen a version has seen its past.
func (o *outline) givesWay(op distrib.OpID, past vclock.Seen) bool {
	return !o.hasRegister() && past.Contains(o.dot) && o.op != op && !slices.Contains(o.before[:], markOf(op))
}

// version is what the outline is of, with a blank value.
func (o *outline) version() distrib.Sibling {
	return distrib.Sibling{Dot: o.dot, Op: o.op, Value: distrib.Value{Data: blank[:o.bytes]}}
}

// draw is the register and the head that the outline of a register is of, with blank values.
func (o *outline) draw() (state register.State, h distrib.Head) {
	record := distrib.Record{o.version()}
	state = register.State{Promised: o.accepted.Next(), Accepted: o.accepted, Value: register.Value{Record: record}}
	return state, distrib.Head{Minted: o.minted, Linearizable: true, Record: record}
}

// drawn reports whether a record has a value that is blank.
func drawn(r distrib.Record) bool {
	for i := range r {
		if data := r[i].Value.Data; len(data) > 0 && &data[0] == &blank[0] {
			return true
		}
	}
	return false
}
