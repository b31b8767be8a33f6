package register

import (
	"encoding/binary"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// monitor is an online linearizability checker. It tracks every possible combination of the key's
// current value and the effects of the unanswered operations (Wing and Gong, "Testing and verifying
// concurrent objects", 1993, applied one event at a time). The history is not linearizable if no
// combination remains.
type monitor struct {
	ops     *[8]Operation
	configs []config // sorted
}

// config is one such combination. Its lowest byte has one bit per value that the key holds. Byte
// i+1 is the state of operation i.
type config uint64

const (
	notStarted = 0
	pending    = 1    // may take effect at any moment, or never
	answered   = 0xff // has been answered
	tookEffect = 2    // has taken effect; this and higher values encode the result
)

// unmergedOp is the operation index of an unmerged eventual write. It may become visible at any
// moment.
const unmergedOp = 6

// dataOp is the first of two operation indexes that represent the initial records of the first two
// nodes.
const dataOp = 4

func newMonitor(s *scope) monitor {
	m := monitor{ops: &[8]Operation{}}
	for _, script := range s.scripts {
		for _, o := range script {
			m.ops[o.ID[0]] = o
		}
	}
	// An initial record may become visible with any operation: at promotion if the quorum has it,
	// and otherwise later as an unmerged write.
	start := config(0)
	for i, data := range s.data[:2] {
		if len(data) > 0 {
			m.ops[dataOp+i] = Operation{Kind: Put, If: CausalMerge, Value: data[0].Value}
			start = start.with(dataOp+i, pending)
		}
	}
	m.configs = []config{start}
	if s.unmerged != nil {
		m.ops[unmergedOp] = Operation{Kind: Put, If: CausalMerge, Value: s.unmerged[0].Value}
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
	d := make([]byte, 0, 64)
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
	m.configs = out
	return m
}

// answer records the result of an operation.
func (m monitor) answer(op int, r Result) monitor {
	var out []config
	switch {
	case r.Outcome == Unknown:
		return m
	case r.Outcome == Failed, r.Verdict == Uncommitted: // no effect, and the returned value may be wrong
		for _, c := range m.configs {
			if c.state(op) == pending {
				out = append(out, c.with(op, answered))
			}
		}
	default:
		want := m.answerOf(op, r)
		for _, c := range m.closure() {
			if c.state(op) == want {
				out = append(out, c.with(op, answered))
			}
		}
	}
	slices.Sort(out)
	m.configs = slices.Compact(out)
	return m
}

// answerOf returns the state of an operation that took effect with result r.
func (m *monitor) answerOf(op int, r Result) byte {
	o := &m.ops[op]
	switch {
	case o.Kind == Get:
		return tookEffect + mask(r.Record)
	case r.Verdict == Mismatch || r.Verdict == HasSiblings:
		return tookEffect + 1 + mask(r.Record)
	}
	return tookEffect
}

// effect applies an operation to the key's values, and returns the new values and the operation's
// state.
func (m *monitor) effect(op int, values byte) (next, state byte) {
	o := &m.ops[op]
	switch {
	case o.Kind == Get:
		return values, tookEffect + values
	case o.Kind != Put:
		return values, tookEffect
	case o.If == CausalMerge:
		return values | bit(o.Value.Data), tookEffect
	case o.If == IfWritten && (values == 0 || values != bit(m.ops[o.Expect[0]].Value.Data)):
		return values, tookEffect + 1 + values
	case o.If == IfContextDescends: // the scopes use only contexts of overwritten values
		return values, tookEffect + 1 + values
	case o.If == IfAbsent && values != 0, o.If == IfValue && (values != bit(o.Expect) || values == 0):
		return values, tookEffect + 1 + values
	}
	return bit(o.Value.Data), tookEffect
}

// closure returns all configs reachable by applying any subset of the pending operations in any
// order.
func (m *monitor) closure() []config {
	all := slices.Clone(m.configs)
	seen := map[config]bool{}
	for _, c := range all {
		seen[c] = true
	}
	for i := 0; i < len(all); i++ {
		c := all[i]
		for op := range 7 {
			if c.state(op) != pending {
				continue
			}
			values, state := m.effect(op, byte(c))
			if next := (c&^0xff | config(values)).with(op, state); !seen[next] {
				seen[next] = true
				all = append(all, next)
			}
		}
	}
	return all
}
