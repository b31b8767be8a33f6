package txn

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// The exploration has a fixed set of registers: three keys, and then one slot for each client.
const (
	keyNames     = "xyz"
	numKeys      = len(keyNames)
	maxClients   = 4
	numRegisters = numKeys + maxClients
)

// A value is one byte: absent, initial, or the name of the call that has written it.
const absent, initial = 0, '0'

const (
	now       = 1000 * core.Millisecond // the time of all requests and proposals
	expiresAt = 2000                    // in Unix milliseconds
)

// values holds a value for each key.
type values [numKeys]byte

// only returns v with all other keys absent.
func (v values) only(keys string) (result values) {
	for _, k := range keys {
		result[k-'x'] = v[k-'x']
	}
	return result
}

// valueOf returns the value of a record. Siblings give a value that no call writes.
func valueOf(record core.Record) byte {
	switch {
	case len(record) > 1:
		return '?'
	case len(record) == 0 || record[0].Value.Deleted:
		return absent
	}
	return record[0].Value.Data[0]
}

type callKind uint8

const (
	try      callKind = iota
	snapshot          // of one key, this is a plain get
	status
	put
	retire
)

// call is one call of the code under test. Keys are given as strings of their names.
type call struct {
	kind callKind
	// keys are read, and writes are written. mayWrite defaults to writes.
	keys, writes, mayWrite string
	deletes                bool // the writes are tombstones
	id                     byte // the operation ID, from 1 to 7, or 0 for none
	checksum               uint32
	retried, keepKeys      bool
	ifWritten              string // the call refuses unless another call has written these keys
	slotOf                 int    // the client whose slot a retire call retires

	name byte // 'A' for the first call of a scenario, and so on
	next *call
}

func (c *call) bit() uint8 { return 1 << (c.name - 'A') }

// isRead reports whether the call decides after its last step, so that no message has its decision.
func (c *call) isRead() bool {
	return c.kind == snapshot || (c.kind == try && c.writes+c.mayWrite == "" && !c.keepKeys)
}

// decision is what a call has read, and what it writes if it takes effect.
type decision struct {
	call   *call
	read   values
	writes string
}

var errRefused, errLost = errors.New("refused"), errors.New("no reply")

func newSlot(client int) Slot {
	return Slot{Attempts: core.NewSequence(distrib.OpID{0xA0, byte(client)}), HasVersion: true}
}

func slotKey(client int) []byte {
	slot := newSlot(client)
	return core.SlotKey(slot.Attempts.Next())
}

// run performs the call, and stores its latest decision in d.
func (c *call) run(r Registers, slot *Slot, d *decision) (Result, error) {
	value := distrib.Value{Data: []byte{c.name}}
	if c.deletes {
		value = distrib.Value{Deleted: true}
	}
	q := &Request{ID: distrib.OpID{c.id}, Since: now, Checksum: c.checksum, Retried: c.retried}
	if c.keepKeys {
		q.Keeps = func(int) bool { return true }
	}
	for _, k := range []byte(c.keys) {
		q.Keys = append(q.Keys, Key{[]byte{k}, slices.Contains([]byte(c.writes+c.mayWrite), k)})
	}
	q.Decide = func(reads []Read) (writes []Write, err error) {
		*d = decision{call: c}
		for i, k := range []byte(c.keys) {
			d.read[k-'x'] = valueOf(reads[i].Record)
			if slices.Contains([]byte(c.writes), k) {
				writes = append(writes, Write{i, value})
			}
		}
		for _, k := range c.ifWritten {
			if d.read[k-'x'] < 'A' {
				return writes, errRefused
			}
		}
		d.writes = c.writes
		return writes, nil
	}
	switch c.kind {
	case try:
		return Try(r, q, slot, Attempt{Tick: func() distrib.Timestamp { return now }})
	case snapshot:
		return Snapshot(r, q)
	case status:
		return Status(r, q)
	case retire:
		return Result{}, Retire(r, slotKey(c.slotOf), func([]byte) bool { return false }, func(*register.Intent) bool { return false })
	}
	*d = decision{call: c, writes: c.writes}
	reply := r(Step{[]byte(c.writes), register.Operation{Kind: register.Put, ID: distrib.OpID{0xB0, c.name}, Since: now, Value: value}})[0]
	if reply.Outcome == register.Unknown {
		return Result{}, &UnknownError{reply.Err}
	}
	return Result{}, reply.Err
}

// batchReplies holds the replies to one batch of steps. Zero stands for a step without a reply.
type batchReplies [numKeys]id

// position is the state of a call. The code under test is deterministic, so its arguments and the
// replies so far identify that state.
type position struct {
	call    *call
	slot    Slot // at the start of the call
	log     []batchReplies
	partial batchReplies

	// These fields are the result of replaying the log.
	sends    []id // the messages that the call has sent since the last complete batch
	awaits   []id // the messages of the next batch; nil if the call has returned
	decision decision
	result   Result
	err      error
	endSlot  Slot
}

// blocked is the panic that ends a replay at the first batch without replies.
type blocked struct{}

// replay runs the call of p until it returns or needs a reply that is not in the log.
//
// A Release fails at once. Its caller ignores the reply, and the message can still be executed.
func (e *explorer) replay(p *position) {
	defer func() {
		if r := recover(); r != nil && r != (blocked{}) {
			panic(r)
		}
	}()
	log := p.log
	p.endSlot = p.slot
	p.result, p.err = p.call.run(func(steps ...Step) []Reply {
		replies := make([]Reply, len(steps))
		var awaits []id
		var indexes []int
		for i, step := range steps {
			m := e.message(step, p.decision)
			p.sends = append(p.sends, m)
			replies[i] = e.replies.items[e.lost]
			if step.Op.Kind != register.Release {
				awaits, indexes = append(awaits, m), append(indexes, i)
			}
		}
		if len(awaits) == 0 {
			return replies
		}
		if len(log) == 0 {
			p.awaits = awaits
			panic(blocked{})
		}
		for n, i := range indexes {
			replies[i] = e.replies.items[log[0][n]]
		}
		log, p.sends = log[1:], nil
		return replies
	}, &p.endSlot, &p.decision)
}

// position interns the state of a call.
func (e *explorer) position(c *call, slot Slot, log []batchReplies, partial batchReplies) id {
	return e.positions.intern(fmt.Sprint(c.name, slot, log, partial), func() *position {
		p := &position{call: c, slot: slot, log: log, partial: partial}
		e.replay(p)
		if partial != (batchReplies{}) {
			p.sends = nil
		}
		return p
	})
}

// afterReply returns the position that follows from the reply to step i of the current batch.
func (e *explorer) afterReply(from id, i int, reply id) id {
	return memo(e.afterReplies, [3]id{from, id(i), reply}, func() id {
		p := e.positions.items[from]
		log, partial := p.log, p.partial
		partial[i] = reply
		if !slices.Contains(partial[:len(p.awaits)], 0) {
			log, partial = append(slices.Clone(log), partial), batchReplies{}
		}
		return e.position(p.call, p.slot, log, partial)
	})
}

// id is an index in a table. Zero stands for no item, or for the empty set.
type id int32

// table interns items by a string that identifies them.
type table[T any] struct {
	ids   map[string]id
	items []T
}

func newTable[T any]() table[T] { return table[T]{map[string]id{}, make([]T, 1)} }

func (t *table[T]) intern(key string, create func() T) id {
	return memo(t.ids, key, func() id {
		item := create()
		t.items = append(t.items, item)
		return id(len(t.items) - 1)
	})
}

func memo[K comparable, V any](m map[K]V, key K, compute func() V) V {
	v, ok := m[key]
	if !ok {
		v = compute()
		m[key] = v
	}
	return v
}

// with returns the set with a member added. A negative argument removes that member instead.
func (e *explorer) with(set, member id) id {
	return memo(e.unions, [2]id{set, member}, func() id {
		members := slices.DeleteFunc(slices.Clone(e.sets.items[set]), func(m id) bool { return m == member || m == -member })
		if member > 0 {
			members = append(members, member)
		}
		slices.Sort(members)
		return e.sets.intern(fmt.Sprint(members), func() []id { return members })
	})
}
