package register

import (
	"encoding/binary"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// monitor is an online linearizability checker. It tracks every possible combination of the key's
// current value and the effects of the unanswered operations (Wing and Gong, "Testing and verifying
// concurrent objects", 1993, applied one event at a time). The history is not linearizable if no
// combination remains.
//
// Eventual writes are not ordered. An operation may see any of those that have begun, and must see
// those that a majority had stored, or another operation had returned, when it began. A write
// overwrites exactly the eventual writes that it sees.
type monitor struct {
	ops     *[8]Operation
	configs []config // sorted

	// These fields are sets of values, as returned by mask.
	started  byte    // the eventual writes that have begun
	pasts    [2]byte // the values that f and g overwrite
	required byte    // the eventual writes that an operation must see if it begins now
	mustSee  [8]byte // for each unanswered operation, the value of required when it began
}

// The values f and g are reserved for eventual writes.
const (
	bitF         byte = 1 << ('f' - 'a')
	bitG         byte = 1 << ('g' - 'a')
	eventualBits      = bitF | bitG
)

// config is one such combination. Its lowest byte has the bit of the last linearizable write's
// value, and the bits of the eventual writes that have been overwritten. Byte i+1 is the state of
// operation i.
type config uint64

const (
	notStarted = 0
	pending    = 1    // may take effect at any moment, or never
	answered   = 0xff // has been answered
	tookEffect = 2    // has taken effect; this and higher values encode the result
)

func newMonitor(s *scope) monitor {
	m := monitor{ops: &[8]Operation{}, configs: []config{0}}
	for _, script := range s.scripts {
		for _, o := range script {
			m.ops[o.ID[0]] = o
		}
	}
	return m
}

// mask returns one bit for each live value in r: 1 for a, 2 for b, and so on.
func mask(r core.Record) (bits byte) {
	for _, s := range r {
		if !s.Value.Deleted {
			bits |= bit(s.Value.Data)
		}
	}
	return bits
}

func bit(value []byte) byte {
	if len(value) == 0 {
		return 0
	}
	return 1 << (value[0] - 'a')
}

func (m monitor) hash() uint64 {
	d := append(make([]byte, 0, 64), m.started, m.pasts[0], m.pasts[1], m.required)
	d = append(d, m.mustSee[:]...)
	for _, c := range m.configs {
		d = binary.LittleEndian.AppendUint64(d, uint64(c))
	}
	return xxh3.Hash(d)
}

func (c config) state(op int) byte { return byte(c >> (8 * (op + 1))) }

func (c config) with(op int, state byte) config {
	shift := 8 * (op + 1)
	return c&^(0xff<<shift) | config(state)<<shift
}

// invoke records the start of an operation.
func (m monitor) invoke(op int) monitor {
	out := make([]config, len(m.configs))
	for i, c := range m.configs {
		out[i] = c.with(op, pending)
	}
	slices.Sort(out)
	m.configs, m.mustSee[op] = out, m.required
	return m
}

// answer records the result of an operation.
func (m monitor) answer(op int, r Result) monitor {
	var out []config
	switch {
	case r.Outcome == Unknown:
		return m
	case r.Outcome == Failed, r.Verdict == Uncommitted, r.Verdict == Held: // no effect, and the returned value may be wrong
		for _, c := range m.configs {
			if c.state(op) == pending {
				out = append(out, c.with(op, answered))
			}
		}
	default:
		m.required |= mask(r.Record) & eventualBits
		want := m.answerOf(op, r)
		for _, c := range m.closure() {
			if c.state(op) == want {
				out = append(out, c.with(op, answered))
			}
		}
	}
	slices.Sort(out)
	m.configs, m.mustSee[op] = slices.Compact(out), 0
	return m
}

// answerOf returns the state of an operation that took effect with result r.
func (m *monitor) answerOf(op int, r Result) byte {
	o := &m.ops[op]
	switch {
	case o.Kind == Get, o.Kind == Barrier:
		return tookEffect + mask(r.Record)
	case r.Verdict == Mismatch || r.Verdict == HasSiblings:
		return tookEffect + 1 + mask(r.Record)
	}
	return tookEffect
}

// overwrittenBy returns the values that the given eventual writes overwrite.
func (m *monitor) overwrittenBy(writes byte) (values byte) {
	for i, write := range [...]byte{bitF, bitG} {
		if writes&write != 0 {
			values |= m.pasts[i]
		}
	}
	return values
}

// effect applies an operation that sees the given eventual writes. key is the lowest byte of a
// config. effect returns its next value and the operation's state. The monitor does not know
// versions, so sameVersion says whether IfVersion holds. See checkIfVersion.
func (m *monitor) effect(op int, key, seen byte, sameVersion bool) (next, state byte) {
	o := &m.ops[op]
	overwritten := (key & eventualBits) | m.overwrittenBy(seen)
	values := (key | seen) &^ overwritten
	switch {
	case o.Kind == Get, o.Kind == Barrier:
		return key, tookEffect + values
	case o.Kind != Put:
		return key, tookEffect
	case o.If == IfWritten && (values == 0 || values != bit(m.ops[o.Expect[0]].Value.Data)):
		return key, tookEffect + 1 + values
	case o.If == IfContextDescends: // the scopes use only contexts of overwritten values
		return key, tookEffect + 1 + values
	case o.If == IfVersion && !sameVersion, o.If == IfAbsent && values != 0, o.If == IfValue && (values != bit(o.Expect) || values == 0):
		return key, tookEffect + 1 + values
	}
	return bit(o.Value.Data) | ((overwritten | seen) & eventualBits), tookEffect
}

// closure returns all configs reachable by applying any subset of the pending operations in any
// order.
func (m *monitor) closure() []config {
	all := slices.Clone(m.configs)
	seen := map[config]bool{}
	for _, c := range all {
		seen[c] = true
	}
	add := func(c config, op int, writes byte, sameVersion bool) {
		key, state := m.effect(op, byte(c), writes, sameVersion)
		if next := (c&^0xff | config(key)).with(op, state); !seen[next] {
			seen[next] = true
			all = append(all, next)
		}
	}
	for i := 0; i < len(all); i++ {
		c := all[i]
		for op := range 7 {
			if c.state(op) != pending {
				continue
			}
			for _, writes := range [...]byte{0, bitF, bitG, eventualBits} {
				if writes&^m.started != 0 || m.mustSee[op]&^writes != 0 {
					continue
				}
				add(c, op, writes, true)
				if m.ops[op].If == IfVersion {
					add(c, op, writes, false)
				}
			}
		}
	}
	return all
}
