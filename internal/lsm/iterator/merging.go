package iterator

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Merging iterates over the union of its inputs. Moving forward, it returns entries with equal
// keys in the order of the inputs, which by convention is newest first. Moving backward, it returns
// them in the opposite order. An error in any input stops the iteration.
type Merging struct {
	order  *ikey.Order
	inputs []mergeInput
	heap   []*mergeInput // inputs that are at an entry; heap[0] has the current entry
	// runnerUp is the child of heap[0] that comes first, or nil if it is unknown. While one input
	// supplies consecutive entries, each step needs only one comparison, with runnerUp.
	runnerUp  *mergeInput
	dir       direction
	err       error
	switchKey []byte // copy of the user key at the last change of direction
}

type direction int8

const (
	unpositioned direction = iota // before the first seek and after an error
	forward
	backward
)

// mergeInput is an input iterator with a cached copy of its current key.
type mergeInput struct {
	prefix uint64 // Merging.keyPrefix(key.User), for fast comparisons
	key    ikey.Key
	it     Iterator
	index  int
}

// NewMerging returns an iterator over the union of its. Entries with equal keys are returned in the
// order of its. Closing the result closes all inputs. An input may gain entries during the
// iteration, as a memtable does, and the result still stays in order.
func NewMerging(order *ikey.Order, its ...Iterator) *Merging {
	m := &Merging{order: order, inputs: make([]mergeInput, len(its)), heap: make([]*mergeInput, 0, len(its))}
	for i, it := range its {
		m.inputs[i] = mergeInput{it: it, index: i}
	}
	return m
}

// First moves to the first entry.
func (m *Merging) First() bool {
	return m.position(forward, func(in *mergeInput) bool { return in.it.First() })
}

// Last moves to the last entry.
func (m *Merging) Last() bool {
	return m.position(backward, func(in *mergeInput) bool { return in.it.Last() })
}

// SeekGE moves to the first entry at or after target.
func (m *Merging) SeekGE(target ikey.Key) bool {
	return m.position(forward, func(in *mergeInput) bool { return in.it.SeekGE(target) })
}

// SeekLT moves to the last entry before target.
func (m *Merging) SeekLT(target ikey.Key) bool {
	return m.position(backward, func(in *mergeInput) bool { return in.it.SeekLT(target) })
}

// Skip continues in the current direction, but discards the entries on the way to target from the
// inputs with index from or higher. Moving forward it discards the entries before target, and
// moving backward those at or after target. It seeks only the inputs that have such an entry, and
// reports whether the iterator is at an entry. A seek or a change of direction may return discarded
// entries again. target must not alias the current key.
func (m *Merging) Skip(from int, target ikey.Key) bool {
	kept := m.heap[:0]
	for _, in := range m.heap {
		if in.index >= from && (m.order.CompareKeys(in.key, target) < 0) == (m.dir == forward) {
			if !in.seek(target, m.dir) {
				if err := in.it.Err(); err != nil {
					return m.fail(err)
				}
				continue
			}
			m.load(in)
		}
		kept = append(kept, in)
	}
	m.heap = kept
	return m.heapify()
}

// position clears the error, calls move on every input and rebuilds the heap for direction dir.
func (m *Merging) position(dir direction, move func(*mergeInput) bool) bool {
	m.err = nil
	return m.rebuild(dir, move)
}

func (m *Merging) rebuild(dir direction, move func(*mergeInput) bool) bool {
	m.heap, m.dir = m.heap[:0], dir
	for i := range m.inputs {
		in := &m.inputs[i]
		if move(in) {
			m.load(in)
			m.heap = append(m.heap, in)
		} else if err := in.it.Err(); err != nil {
			return m.fail(err)
		}
	}
	return m.heapify()
}

// heapify orders the heap and reports whether it has an input.
func (m *Merging) heapify() bool {
	m.runnerUp = nil
	for i := len(m.heap)/2 - 1; i >= 0; i-- {
		m.siftDown(i)
	}
	return len(m.heap) > 0
}

// Next moves to the next entry.
func (m *Merging) Next() bool { return m.step(forward) }

// Prev moves to the previous entry.
func (m *Merging) Prev() bool { return m.step(backward) }

// step moves one entry in direction dir.
func (m *Merging) step(dir direction) bool {
	if dir != m.dir {
		return m.dir != unpositioned && m.switchDirection(dir)
	}
	if len(m.heap) == 0 {
		return false
	}
	top := m.heap[0]
	var ok bool
	if dir == forward {
		ok = top.it.Next()
	} else {
		ok = top.it.Prev()
	}
	if ok {
		top.key = top.it.Key() // load, inlined
		top.prefix = m.keyPrefix(top.key.User)
		if len(m.heap) > 1 && (m.runnerUp == nil || m.before(m.runnerUp, top)) {
			m.siftTop()
		}
		return true
	}
	if err := top.it.Err(); err != nil {
		return m.fail(err)
	}
	last := len(m.heap) - 1
	m.heap[0] = m.heap[last]
	m.heap = m.heap[:last]
	m.siftTop()
	return last > 0
}

// switchDirection reverses the direction and moves one entry. Every other input is at its first
// entry beyond the current one in the old direction, so one step in the new direction normally
// positions it. If an entry was inserted in between, that input needs a seek.
func (m *Merging) switchDirection(dir direction) bool {
	if len(m.heap) == 0 {
		// All inputs are exhausted, and the Iterator contract lets them reverse from there.
		return m.rebuild(dir, func(in *mergeInput) bool { return in.move(dir) })
	}
	cur := *m.heap[0]
	m.switchKey = append(m.switchKey[:0], cur.key.User...)
	cur.key.User = m.switchKey // stepping the input may overwrite its key
	return m.rebuild(dir, func(in *mergeInput) bool {
		if !in.move(dir) {
			return false
		}
		if in.index == cur.index {
			return true
		}
		m.load(in)
		if (dir == forward && !m.less(in, &cur)) || (dir == backward && m.less(in, &cur)) {
			return true
		}
		return in.seekPast(m.order, &cur, dir)
	})
}

// move takes one step in direction dir.
func (in *mergeInput) move(dir direction) bool {
	if dir == forward {
		return in.it.Next()
	}
	return in.it.Prev()
}

// seekPast moves in to its first entry beyond cur in direction dir, in the order defined by less.
func (in *mergeInput) seekPast(order *ikey.Order, cur *mergeInput, dir direction) bool {
	// For equal keys, inputs with a lower index sort before cur and the others after it.
	if in.index > cur.index {
		return in.seek(cur.key, dir)
	}
	ok := in.it.SeekGE(cur.key)
	for ok && in.it.Key().Trailer == cur.key.Trailer && bytes.Equal(in.it.Key().User, cur.key.User) {
		ok = in.it.Next()
	}
	if dir == forward || in.it.Err() != nil {
		return ok
	}
	// An entry that is inserted meanwhile may lie between this position and cur.
	for ok = in.it.Prev(); ok && order.CompareKeys(in.it.Key(), cur.key) > 0; {
		ok = in.it.Prev()
	}
	return ok
}

// seek calls SeekGE or SeekLT, depending on dir.
func (in *mergeInput) seek(target ikey.Key, dir direction) bool {
	if dir == forward {
		return in.it.SeekGE(target)
	}
	return in.it.SeekLT(target)
}

func (m *Merging) fail(err error) bool {
	m.err, m.heap, m.runnerUp, m.dir = err, m.heap[:0], nil, unpositioned
	return false
}

// Valid reports whether the iterator is at an entry.
func (m *Merging) Valid() bool { return len(m.heap) > 0 }

// Key returns the current key.
func (m *Merging) Key() ikey.Key { return m.heap[0].key }

// Value returns the current value.
func (m *Merging) Value() []byte { return m.heap[0].it.Value() }

// Err returns the error that stopped the iterator, if any.
func (m *Merging) Err() error { return m.err }

// Close closes every input and returns their joined errors.
func (m *Merging) Close() error {
	var errs []error
	for i := range m.inputs {
		if err := m.inputs[i].it.Close(); err != nil {
			errs = append(errs, err)
		}
	}
	m.inputs = nil
	m.fail(nil)
	return errors.Join(errs...)
}

// load caches the input's current key.
func (m *Merging) load(in *mergeInput) {
	in.key = in.it.Key()
	in.prefix = m.keyPrefix(in.key.User)
}

// keyPrefix returns the first 8 bytes of b, padded with zeros, as a big-endian number. Two prefixes
// that differ compare in the same order as their keys. It is 0 unless that order is bytewise.
func (m *Merging) keyPrefix(b []byte) uint64 {
	if m.order != nil {
		return 0
	}
	if len(b) >= 8 {
		return binary.BigEndian.Uint64(b)
	}
	var p uint64
	for i, c := range b {
		p |= uint64(c) << (56 - 8*i)
	}
	return p
}

// less orders inputs by their current key, and then by their index.
func (m *Merging) less(a, b *mergeInput) bool {
	if a.prefix != b.prefix {
		return a.prefix < b.prefix
	}
	if c := m.order.CompareKeys(a.key, b.key); c != 0 {
		return c < 0
	}
	return a.index < b.index
}

// before reports whether a comes before b in the current direction.
func (m *Merging) before(a, b *mergeInput) bool {
	if m.dir == forward {
		return m.less(a, b)
	}
	return m.less(b, a)
}

// siftTop restores the heap after its top has changed, and updates runnerUp.
func (m *Merging) siftTop() {
	m.siftDown(0)
	switch len(m.heap) {
	case 0, 1:
		m.runnerUp = nil
	case 2:
		m.runnerUp = m.heap[1]
	default:
		m.runnerUp = m.heap[1]
		if m.before(m.heap[2], m.runnerUp) {
			m.runnerUp = m.heap[2]
		}
	}
}

// siftDown moves heap[i] down until the heap order is restored.
func (m *Merging) siftDown(i int) {
	h := m.heap
	if i >= len(h) {
		return
	}
	in := h[i]
	for {
		c := 2*i + 1
		if c >= len(h) {
			break
		}
		if c+1 < len(h) && m.before(h[c+1], h[c]) {
			c++
		}
		if !m.before(h[c], in) {
			break
		}
		h[i] = h[c]
		i = c
	}
	h[i] = in
}
