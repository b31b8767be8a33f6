package replica

import (
	"hash/maphash"
	"sync"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// recordMeta is cached metadata for a record with a single version, and with an inline register or
// none. It omits the value bytes and the causal context. It is enough to confirm the version or, if
// there is no register, to overwrite it without reading the store. It has no pointers, so the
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
// whole table is cleared. A caller that changes a key's entry must hold that key's lock. The zero
// value is ready to use.
type metaTable struct {
	mu    sync.Mutex // guards the fields below
	slots []metaSlot // the length is a power of two
	used  int        // at most three quarters of the slots
}

type metaSlot struct {
	key  keyHash    // zero if the slot is free
	meta recordMeta // zero if invalidated
}

// maxMetaSlots limits a replica to the metadata of 98,304 keys, which takes 17 MiB.
const maxMetaSlots = 128 << 10 / shards

// find returns the slot of key, or the free slot that key would use. t.mu must be held.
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

func (t *metaTable) get(key []byte) (o recordMeta, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	o = t.find(hashOf(key)).meta
	return o, o.bytes > 0
}

func (t *metaTable) invalidate(key []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.find(hashOf(key)).meta = recordMeta{}
}

func (t *metaTable) set(key []byte, o recordMeta) {
	t.mu.Lock()
	defer t.mu.Unlock()
	hash := hashOf(key)
	p := t.find(hash)
	if p.key != hash {
		if t.used == len(t.slots)/4*3 {
			t.growOrClear()
			p = t.find(hash)
		}
		t.used++
	}
	*p = metaSlot{hash, o}
}

func (t *metaTable) growOrClear() {
	old := t.slots
	if len(old) == maxMetaSlots {
		clear(t.slots)
		t.used = 0
		return
	}
	t.slots = make([]metaSlot, 2*len(old))
	for _, p := range old {
		*t.find(p.key) = p
	}
}

func (t *metaTable) clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.slots, t.used = nil, 0
}

// metaOfRegister returns the recordMeta of a key with an inline register, or false if the key does
// not qualify.
func metaOfRegister(k *keyState) (o recordMeta, ok bool) {
	s := &k.register
	if k.head.Register == nil || s.Copied || s.Promised != s.Accepted.Next() {
		return o, false
	}
	o, ok = metaOfWrite(&core.Head{Record: k.head.Record})
	o.accepted = s.Accepted
	return o, ok
}

// answers reports whether the reply to q depends only on the ballots of the described register.
func (o *recordMeta) answers(q *register.Request) bool {
	return q.Kind == register.Query && q.Digest && !o.accepted.Zero() && q.Decided == o.accepted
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

// version returns the described version, with a placeholder value.
func (o *recordMeta) version() distrib.Sibling {
	return distrib.Sibling{Dot: o.dot, Op: o.op, Value: distrib.Value{Data: placeholder[:o.bytes], Expires: o.expires}}
}
