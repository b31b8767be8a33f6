package replica

import (
	"hash/maphash"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// recordMeta is cached metadata for a record with a single version. It omits the value bytes and
// the causal context, but is enough to overwrite the version without reading it from the store. For
// a key with a register it exists only while no round is in progress. It has no pointers, so the
// garbage collector does not scan it.
type recordMeta struct {
	accepted     register.Ballot // zero if the key has no register; otherwise Next() is promised
	lastDot, dot vclock.Dot
	op           distrib.OpID
	expires      int64
	bytes        int // length of the value, at least 1
}

// placeholder supplies the value bytes of versions that are rebuilt from a recordMeta.
var placeholder [core.MaxInlineBytes]byte

// keyHash identifies a key. Two keys collide with probability 2^-128, and clients cannot craft
// collisions because the seeds are secret.
type keyHash [2]uint64

var seeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

func hashOf(key []byte) keyHash {
	return keyHash{maphash.Bytes(seeds[0], key), maphash.Bytes(seeds[1], key)}
}

// metaTable is an open-addressing hash table of recordMeta for one shard. A lookup costs one cache
// miss, where a Go map costs about four. A key keeps its slot until the table is full, and then the
// whole table is cleared. The zero value is ready to use.
type metaTable struct {
	slots []metaSlot // the length is a power of two
	used  int        // at most three quarters of the slots
}

type metaSlot struct {
	key  keyHash    // zero if the slot is free
	meta recordMeta // zero if invalidated
}

// maxMetaSlots limits a replica to the metadata of 98,304 keys, which takes 17 MiB.
const maxMetaSlots = 128 << 10 / shards

// find returns the slot of key, or the free slot that key would use.
func (t *metaTable) find(key keyHash) *metaSlot {
	if t.slots == nil {
		t.slots = make([]metaSlot, 4)
	}
	for i := key[0]; ; i++ {
		if p := &t.slots[i&uint64(len(t.slots)-1)]; p.key == key || p.key == (keyHash{}) {
			return p
		}
	}
}

func (t *metaTable) get(key keyHash) (o recordMeta, ok bool) {
	o = t.find(key).meta
	return o, o.bytes > 0
}

func (t *metaTable) invalidate(key keyHash) { t.find(key).meta = recordMeta{} }

func (t *metaTable) set(key keyHash, o recordMeta) {
	p := t.find(key)
	if p.key != key {
		if t.used == len(t.slots)/4*3 {
			t.growOrClear()
			p = t.find(key)
		}
		t.used++
	}
	*p = metaSlot{key, o}
}

func (t *metaTable) growOrClear() {
	old := t.slots
	if len(old) == maxMetaSlots {
		t.clear()
		return
	}
	t.slots = make([]metaSlot, 2*len(old))
	for _, p := range old {
		*t.find(p.key) = p
	}
}

func (t *metaTable) clear() {
	clear(t.slots)
	t.used = 0
}

// metaOfRegister returns the recordMeta of a key with a register, or false if the key does not
// qualify. The head must hold exactly the last decided record, so that the next decided record
// supersedes all of it. The acceptor must not have accepted a value later than decided.
func metaOfRegister(state *register.State, head *core.Head, decided core.Record) (o recordMeta, ok bool) {
	if !head.HasRegister || state.Promised != state.Accepted.Next() || len(head.Record) != 1 ||
		len(head.External) > 0 || state.Copied || !vclock.SameVersions(head.Record, decided) {
		return o, false
	}
	// hasPlaceholder must be able to recognize the value
	if n := len(head.Record[0].Value.Data); n == 0 || n > core.MaxInlineBytes {
		return o, false
	}
	s := &head.Record[0]
	return recordMeta{accepted: state.Accepted, lastDot: head.LastDot, dot: s.Dot, op: s.Op, expires: s.Value.Expires, bytes: len(s.Value.Data)}, true
}

// metaOfWrite returns the recordMeta of a record without a register, or false if the record does
// not qualify.
func metaOfWrite(head *core.Head) (o recordMeta, ok bool) {
	if head.HasRegister || len(head.Record) != 1 {
		return o, false
	}
	s := &head.Record[0]
	n := len(s.Value.Data) // also 0 if the value is stored separately
	if n == 0 || n > core.MaxInlineBytes {
		return o, false
	}
	return recordMeta{lastDot: head.LastDot, dot: s.Dot, op: s.Op, expires: s.Value.Expires, bytes: n}, true
}

func (o *recordMeta) hasRegister() bool { return o.accepted != register.Ballot{} }

// supersededBy reports whether the record has no register and is replaced entirely by a version
// with the context past. A context that contains a version also contains that version's past.
func (o *recordMeta) supersededBy(past vclock.Clock) bool {
	return !o.hasRegister() && past.Contains(o.dot)
}

// version returns the described version, with a placeholder value.
func (o *recordMeta) version() distrib.Sibling {
	return distrib.Sibling{Dot: o.dot, Op: o.op, Value: distrib.Value{Data: placeholder[:o.bytes], Expires: o.expires}}
}

// expand rebuilds the register state and head of a key with a register, with placeholder values.
func (o *recordMeta) expand() (state register.State, h core.Head) {
	record := core.Record{o.version()}
	state = register.State{Promised: o.accepted.Next(), Accepted: o.accepted, Value: register.Value{Record: record}}
	return state, core.Head{LastDot: o.lastDot, HasRegister: true, Record: record}
}

// hasPlaceholder reports whether a version of r has a placeholder value.
func hasPlaceholder(r core.Record) bool {
	for i := range r {
		if data := r[i].Value.Data; len(data) > 0 && &data[0] == &placeholder[0] {
			return true
		}
	}
	return false
}
