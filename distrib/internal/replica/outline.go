package replica

import (
	"hash/maphash"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// outline is what is known of a record of one version, but for its bytes and most of its past: enough to put another version in its place
// without reading it. Of a register it is one where nothing is under way. It has no pointers, so collections of garbage do not look at it.
type outline struct {
	accepted    register.Ballot // by the register, which has promised the next one; the zero one: the key has no register
	minted, dot vclock.Dot
	op          distrib.OpID
	before      [vclock.MaxRecentOps]mark // without a register: the operations that its writer had seen
	bytes       int                       // of its value, at least 1
}

// mark is the beginning of the name of an operation.
type mark [2]byte

func markOf(op distrib.OpID) mark { return mark(op[:]) }

// blank stands for the bytes of a value of which there is only an outline.
var blank [core.MaxInlineBytes]byte

// keyHash is a key, but for one chance in 2^128: nobody outside can know the seeds.
type keyHash [2]uint64

var seeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

func hashOf(key []byte) keyHash {
	return keyHash{maphash.Bytes(seeds[0], key), maphash.Bytes(seeds[1], key)}
}

// outlines are those of the keys of a shelf, in a table with open addressing: a put waits for memory once to find one, and four times in a map.
// A key keeps its place until the table is full, which then begins anew. The zero value is ready for use.
type outlines struct {
	places []outlinePlace // a power of two of them
	taken  int            // three quarters at most
}

type outlinePlace struct {
	key     keyHash // zero: it is free
	outline outline // zero: it is forgotten
}

// placesMax lets a replica have outlines of up to 98,304 keys, in 18 MiB.
const placesMax = 128 << 10 / shelves

// find returns the place of a key, or the free one that it would take.
func (t *outlines) find(key keyHash) *outlinePlace {
	if t.places == nil {
		t.places = make([]outlinePlace, 4)
	}
	for i := key[0]; ; i++ {
		if p := &t.places[i&uint64(len(t.places)-1)]; p.key == key || p.key == (keyHash{}) {
			return p
		}
	}
}

func (t *outlines) get(key keyHash) (o outline, ok bool) {
	o = t.find(key).outline
	return o, o.bytes > 0
}

func (t *outlines) forget(key keyHash) { t.find(key).outline = outline{} }

func (t *outlines) set(key keyHash, o outline) {
	p := t.find(key)
	if p.key != key {
		if t.taken == len(t.places)/4*3 {
			t.makeRoom()
			p = t.find(key)
		}
		t.taken++
	}
	*p = outlinePlace{key, o}
}

func (t *outlines) makeRoom() {
	old := t.places
	if len(old) == placesMax {
		t.clear()
		return
	}
	t.places = make([]outlinePlace, 2*len(old))
	for _, p := range old {
		*t.find(p.key) = p
	}
}

func (t *outlines) clear() {
	clear(t.places)
	t.taken = 0
}

// outlineOf is that of a register and its head; ok is false where there is none. The head must hold just what was decided last, so that what is
// decided next knows all that it does.
func outlineOf(state *register.State, head *core.Head, decided core.Record) (o outline, ok bool) {
	if !head.Linearizable || state.Promised != state.Accepted.Next() || len(head.Record) != 1 || len(head.External) > 0 || state.Copied || !vclock.SameVersions(head.Record, decided) {
		return o, false
	}
	if n := len(head.Record[0].Value.Data); n == 0 || n > core.MaxInlineBytes { // drawn must know it
		return o, false
	}
	s := &head.Record[0]
	return outline{accepted: state.Accepted, minted: head.LastDot, dot: s.Dot, op: s.Op, bytes: len(s.Value.Data)}, true
}

// outlineOfWrite is that of the head of a record that has no register; ok is false where there is none. What it knows to have been retried others must learn
// of it: then there is none.
func outlineOfWrite(head *core.Head) (o outline, ok bool) {
	if head.Linearizable || len(head.Record) != 1 {
		return o, false
	}
	s := &head.Record[0]
	n := len(s.Value.Data) // 0 also where the value stands apart
	if n == 0 || n > core.MaxInlineBytes || s.Retried {
		return o, false
	}
	o = outline{minted: head.LastDot, dot: s.Dot, op: s.Op, bytes: n}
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
func (o *outline) givesWay(op distrib.OpID, past vclock.CausalContext) bool {
	return !o.hasRegister() && past.Contains(o.dot) && o.op != op && !slices.Contains(o.before[:], markOf(op))
}

// version is what the outline is of, with a blank value.
func (o *outline) version() distrib.Sibling {
	return distrib.Sibling{Dot: o.dot, Op: o.op, Value: distrib.Value{Data: blank[:o.bytes]}}
}

// draw is the register and the head that the outline of a register is of, with blank values.
func (o *outline) draw() (state register.State, h core.Head) {
	record := core.Record{o.version()}
	state = register.State{Promised: o.accepted.Next(), Accepted: o.accepted, Value: register.Value{Record: record}}
	return state, core.Head{LastDot: o.minted, Linearizable: true, Record: record}
}

// drawn reports whether a record has a value that is blank.
func drawn(r core.Record) bool {
	for i := range r {
		if data := r[i].Value.Data; len(data) > 0 && &data[0] == &blank[0] {
			return true
		}
	}
	return false
}
