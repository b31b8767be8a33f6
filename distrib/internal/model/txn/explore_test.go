package txn

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// scenario is a small system, all of whose executions the exploration visits.
//
// The clients call the production code, and each register is a register.Value to which Apply is
// atomic. The model checker in package register justifies that. The faults are:
//
//   - A step that has been sent is executed at any later time, any number of times, or never.
//   - Any reply may be an error. A Put may be repeated with Retried, as coord/txn does.
//   - A client may stop at any point. A step with the verdict Held has not been answered yet.
//   - Any intent may be pushed, even after it has ended, and its End is a step like any other.
//   - If the scenario allows it, values expire, floors raise versions, histories are evicted, and
//     registers are reaped.
type scenario struct {
	name string
	// clients lists the calls of each client. They run in order, and share the client's slot. The
	// calls are named A, B, C and so on, across all clients.
	clients [][]call
	// present lists the keys with an initial value, and expiring those whose value has a TTL.
	present, expiring string
	raises, reaps     uint8
	evictions         uint8
	// reaches lists answers that some execution must give, as "call:answer". A snapshot answers
	// with the values of x, y and z.
	reaches string
	large   bool // skipped with -short
}

var scenarios = []scenario{
	{
		name:    "write skew",
		clients: [][]call{{{keys: "xy", writes: "x"}}, {{keys: "xy", writes: "y"}}},
		reaches: "A:ok B:ok A:conflict A:unknown A:failed",
	},
	{
		name:    "a put and a snapshot",
		clients: [][]call{{{keys: "xy", writes: "xy"}}, {{kind: put, writes: "y"}}, {{kind: snapshot, keys: "xy"}}},
		reaches: "A:ok B:ok C:--- C:AA- C:AB- C:-B- C:conflict",
	},
	{
		name:    "a reused slot and a get",
		clients: [][]call{{{keys: "xy", writes: "xy"}, {keys: "yz", writes: "z"}}, {{kind: snapshot, keys: "x"}}},
		reaches: "A:ok B:ok B:conflict C:--- C:A--",
	},
	{
		name:    "a retired slot",
		clients: [][]call{{{keys: "xy", writes: "xy"}, {keys: "x", writes: "x"}}, {{kind: retire}}},
		reaches: "A:ok B:ok B:conflict C:ok C:unknown",
	},
	{
		name:    "a status query",
		clients: [][]call{{{keys: "xy", writes: "xy", id: 1}}, {{kind: status, keys: "xy", writes: "xy", id: 1}}},
		reaches: "A:ok A:cancelled B:already B:cancelled B:unknown",
	},
	{
		name:    "a status query about a key that is not written",
		clients: [][]call{{{keys: "xy", writes: "x", mayWrite: "y", id: 1, deletes: true}}, {{kind: status, keys: "xy", writes: "xy", id: 1}}},
		present: "x", reaps: 1,
		reaches: "A:ok A:cancelled B:already B:cancelled B:expired",
	},
	{
		name:    "a retry",
		clients: [][]call{{{keys: "xy", writes: "xy", id: 1}}, {{keys: "xy", writes: "xy", id: 1, retried: true}}},
		reaches: "A:ok B:ok A:already B:already",
	},
	{
		name: "a condition that holds later",
		clients: [][]call{
			{{keys: "xy", writes: "x", ifWritten: "y", id: 1}},
			{{keys: "xy", writes: "x", ifWritten: "y", id: 1, retried: true}},
			{{kind: put, writes: "y"}},
		},
		reaches: "A:ok A:refused A:cancelled B:ok B:refused B:already",
	},
	{
		name:    "expiry",
		clients: [][]call{{{keys: "xy", writes: "y"}}, {{kind: snapshot, keys: "xy"}}},
		present: "xy", expiring: "xy",
		reaches: "A:ok B:00- B:0A- B:-A- B:--- B:conflict",
	},
	{
		name:    "floors and reaping",
		clients: [][]call{{{keys: "xy", writes: "xy", deletes: true}}, {{kind: retire}}},
		present: "x", raises: 1, reaps: 1,
		reaches: "A:ok A:conflict B:ok",
	},
	{
		name:    "a key that is written, deleted and reaped during a snapshot",
		clients: [][]call{{{keys: "xy", writes: "xy"}}, {{kind: put, writes: "x", deletes: true}}, {{kind: snapshot, keys: "xy"}}},
		reaps:   1,
		reaches: "C:--- C:AA- C:-A- C:conflict",
	},
	{
		name:    "a reader that keeps its keys",
		clients: [][]call{{{keys: "xy", keepKeys: true}, {keys: "xy", writes: "x"}}, {{kind: put, writes: "y"}}},
		reaches: "A:ok B:ok C:ok",
	},
	{
		name:    "two writers and a snapshot",
		clients: [][]call{{{keys: "xy", writes: "xy"}}, {{keys: "yz", writes: "yz"}}, {{kind: snapshot, keys: "xz"}}},
		reaches: "C:--- C:A-- C:--B C:A-B", large: true,
	},
	{
		name: "a retry and a status query",
		clients: [][]call{
			{{keys: "xy", writes: "xy", id: 1}},
			{{keys: "xy", writes: "xy", id: 1, retried: true}},
			{{kind: status, keys: "xy", writes: "xy", id: 1}},
		},
		reaches: "A:ok B:ok B:cancelled C:already C:cancelled",
	},
	{
		name:    "a retry after reaping",
		clients: [][]call{{{keys: "xy", writes: "xy", id: 1, deletes: true}}, {{keys: "xy", writes: "xy", id: 1, deletes: true, retried: true}}},
		present: "xy", reaps: 2,
		reaches: "A:ok B:ok B:already B:expired",
	},
	{
		name:      "a different request with the same ID",
		clients:   [][]call{{{keys: "x", writes: "x", id: 1, checksum: 1}, {keys: "xy", writes: "xy", id: 1, retried: true, checksum: 2}}},
		evictions: 1,
		reaches:   "A:ok B:ok B:failed B:expired",
	},
	{
		name:      "concurrent requests with the same ID",
		clients:   [][]call{{{keys: "xy", writes: "xy", id: 1, checksum: 1}}, {{keys: "xy", writes: "xy", id: 1, retried: true, checksum: 2}}},
		evictions: 1,
		reaches:   "A:ok B:ok A:failed B:failed",
	},
	{
		name: "retries that write different keys",
		clients: [][]call{
			{{keys: "xy", writes: "x", mayWrite: "y", id: 1}},
			{{keys: "xy", writes: "y", mayWrite: "x", id: 1, retried: true}, {kind: status, keys: "xy", writes: "xy", id: 1}},
		},
		reaches: "A:ok B:ok A:already B:already C:already C:cancelled",
	},
	{
		name:    "a reader with intents",
		clients: [][]call{{{keys: "xy"}}, {{keys: "xy", writes: "xy"}}, {{kind: put, writes: "y"}}},
		reaches: "A:--- A:BB- A:BC- A:conflict B:ok C:ok",
	},
	{
		name:    "a reused slot that is retired, raised and reaped",
		clients: [][]call{{{keys: "xy", writes: "xy"}, {keys: "xy", writes: "y", deletes: true}}, {{kind: retire}}},
		raises:  1, reaps: 1,
		reaches: "A:ok B:ok B:conflict B:unknown C:ok", large: true,
	},
	{
		name:    "a ring of three transactions",
		clients: [][]call{{{keys: "xy", writes: "x"}}, {{keys: "yz", writes: "y"}}, {{keys: "zx", writes: "z"}}},
		reaches: "A:ok B:ok C:ok", large: true,
	},
}

func TestExplore(t *testing.T) {
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			if s.large && testing.Short() {
				t.Skip("too large for -short")
			}
			e, states, trace := explore(s)
			require.Empty(t, e.violation, trace)
			var reached []string
			for o := range e.reached {
				reached = append(reached, fmt.Sprintf("%c:%s", o.call, o.answer))
			}
			require.Subset(t, reached, strings.Fields(s.reaches))
			t.Logf("%d states", states)
		})
	}
}

// explore visits the states of a scenario in breadth-first order. It stops at the first violation,
// and returns the steps that lead to it.
func explore(s scenario) (e *explorer, states int, trace string) {
	e, first := newExplorer(s)
	queue, parents := []state{first}, []int32{0}
	seen := map[state]struct{}{first: {}}
	for i := 0; i < len(queue); i++ {
		var last step
		e.successors(&queue[i], func(next *state, how step) {
			if _, ok := seen[*next]; !ok {
				seen[*next] = struct{}{}
				queue, parents = append(queue, *next), append(parents, int32(i))
				e.check(next)
			}
			if e.violation != "" && last.what == "" {
				last = how
			}
		})
		if e.violation != "" {
			return e, len(queue), e.trace(queue, parents, i, last)
		}
	}
	return e, len(queue), ""
}

// trace describes the steps to the state with index i, and then the last step.
func (e *explorer) trace(queue []state, parents []int32, i int, last step) string {
	steps := []step{last}
	for ; i > 0; i = int(parents[i]) {
		var found step
		e.successors(&queue[parents[i]], func(next *state, how step) {
			if *next == queue[i] {
				found = how
			}
		})
		steps = append(steps, found)
	}
	var b strings.Builder
	for _, s := range slices.Backward(steps) {
		subject := registerName(s.subject)
		if s.message != 0 {
			subject = e.messages.items[s.message].text
		}
		fmt.Fprintln(&b, s.what, subject)
	}
	return b.String()
}

// newExplorer returns an explorer and the first state.
func newExplorer(sc scenario) (*explorer, state) {
	e := &explorer{
		scenario: sc,
		values:   newTable[register.Value](), messages: newTable[*message](), replies: newTable[Reply](),
		positions: newTable[*position](), held: newTable[heldKey](), sets: newTable[[]id](),
		executions: map[[2]id]execution{}, pushments: map[[2]id]pushment{}, heldIn: map[[2]id]id{}, unions: map[[2]id]id{},
		afterReplies: map[[3]id]id{}, firstOf: map[id]id{}, reached: map[outcome]bool{},
	}
	e.sets.ids["[]"] = 0
	e.lost, e.failed = e.reply(register.Result{Outcome: register.Unknown}), e.reply(register.Result{Outcome: register.Failed})
	s := state{raises: sc.raises, reaps: sc.reaps, evictions: sc.evictions}
	for i := range s.registers {
		s.registers[i] = e.value(register.Value{ActorEpoch: 1})
	}
	for _, k := range []byte(sc.present) {
		op := register.Operation{Kind: register.Put, ID: distrib.OpID{0xD0}, Value: distrib.Value{Data: []byte{initial}}}
		if strings.IndexByte(sc.expiring, k) >= 0 {
			op.Value.Expires = expiresAt
			// A value expires when an operation arrives from a node whose clock has passed its TTL.
			s.sent = e.with(s.sent, e.message(Step{[]byte{k}, register.Operation{Kind: register.Get, Earliest: expiresAt}}, decision{}))
		}
		e.deliver(&s, e.message(Step{[]byte{k}, op}, decision{}))
		s.serial[k-'x'] = initial
	}
	for client, calls := range sc.clients {
		calls = slices.Clone(calls)
		for i := range calls {
			calls[i].name = 'A' + byte(len(e.calls))
			e.calls = append(e.calls, &calls[i])
			if i > 0 {
				calls[i-1].next = &calls[i]
			}
		}
		e.moveTo(&s, client, e.position(&calls[0], newSlot(client), nil, batchReplies{}))
	}
	return e, s
}
