package register

import (
	"flag"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var long = flag.Bool("long", false, "also explore delayed replies in every scope; takes hours and gigabytes of memory")

func op(i int, kind Kind) Operation { return Operation{ID: opID(i), Kind: kind} }

func put(i int, value string) Operation {
	o := op(i, Put)
	o.Value = distrib.Value{Data: []byte(value)}
	return o
}

// swap returns a compare-and-swap from expect to value. An empty expect requires an absent key.
func swap(i int, expect, value string) Operation {
	o := put(i, value)
	o.If, o.Expect = IfValue, []byte(expect)
	if expect == "" {
		o.If = IfAbsent
	}
	return o
}

// next returns a pipelined put that is conditional on the write of operation before.
func next(i, before int, value string) Operation {
	o, name := put(i, value), opID(before)
	o.If, o.Expect, o.AllowUncommitted = IfWritten, name[:], true
	return o
}

// peek returns a get that allows an uncommitted result.
func peek(i int) Operation {
	o := get(i)
	o.AllowUncommitted = true
	return o
}

func get(i int) Operation { return op(i, Get) }

// txnStep returns a step of the only attempt of a transaction.
func txnStep(i int, kind Kind, retried bool) Operation {
	o := op(i, kind)
	o.Txn = &TxnStep{Intent: Intent{Attempt: distrib.OpID{1}}}
	o.Retried = retried
	return o
}

// preemptAfterRelease makes the first proposer store an intent, and the second release it. The
// first then proposes two operations together. The second restarts, and preempts that proposal on
// two nodes.
func preemptAfterRelease(w *world) {
	for i := range w.props {
		w.submit(i)
		w.runUntil(i, idle, 0, 1, 2)
	}
	first, second := w.invoke(0), w.invoke(0)
	w.step(0, func(p *Proposer) Effects { return p.Submit(0, first, second) })
	w.runUntil(0, accepting, 0, 1, 2)
	w.props[1] = w.proposer(1, 2)
	w.submit(1)
	w.runUntil(1, idle, 1, 2)
	for node := range w.net { // the other messages only multiply the states
		for _, m := range w.net[node] {
			if m.request.Kind != Accept || m.request.Ballot != w.props[0].ballot {
				w.replace(m)
			}
		}
	}
}

func scripts(a, b []Operation) [2][]Operation { return [2][]Operation{a, b} }

func ops(o ...Operation) []Operation { return o }

// eventual returns a record with one sibling per letter, each an eventual write from a different
// node.
func eventual(values string) (r core.Record) {
	for _, v := range values {
		r = append(r, distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: uint64(v)}, Counter: 1}, Value: distrib.Value{Data: []byte(string(v))}})
	}
	return r
}

// scopes are the configurations that TestScopes explores exhaustively.
var scopes = []struct {
	name string
	scope
}{
	{"a put and a read", scope{scripts: scripts(ops(put(0, "a")), ops(get(1)))}},
	{"a put and a swap of its value", scope{scripts: scripts(ops(put(0, "a")), ops(swap(1, "a", "b")))}},
	{"a put and a swap that fails", scope{scripts: scripts(ops(put(0, "a")), ops(swap(1, "c", "b")))}},
	{"two puts if absent", scope{scripts: scripts(ops(swap(0, "", "a")), ops(swap(1, "", "b")))}},
	{"a proposer restarts", scope{scripts: scripts(ops(put(0, "a"), put(1, "b")), nil), restarts: 1}},
	{"operations queue on one proposer", scope{scripts: scripts(ops(put(0, "a"), swap(1, "a", "b"), get(2)), nil), concurrent: true}},
	{"two swaps of a stale value", scope{scripts: scripts(ops(put(0, "a"), swap(1, "b", "c"), swap(2, "b", "d"), put(3, "b")), nil), concurrent: true}},
	{"two swaps of a stale value, two proposers", scope{
		scripts:     scripts(ops(swap(0, "b", "c"), swap(1, "b", "d")), ops(put(2, "b"))),
		concurrent:  true,
		expires:     1,
		syncReplies: true,
	}},
	{"pipelined writes", scope{scripts: scripts(ops(put(0, "a"), next(1, 0, "b"), next(2, 1, "c")), ops(put(3, "d"))), concurrent: true, syncReplies: true}},
	{"operations wait in the pipeline", scope{
		scripts:    scripts(ops(put(0, "a"), peek(1), next(2, 0, "b"), next(3, 1, "c")), nil),
		concurrent: true,
		expires:    1,
	}},
	{"a pipeline and a second proposer", scope{
		scripts:     scripts(ops(next(0, 3, "a"), peek(1)), ops(put(2, "b"))),
		concurrent:  true,
		retries:     1,
		syncReplies: true,
	}},
	{"cached promises without a query", scope{scripts: scripts(ops(put(0, "a"), swap(1, "a", "b")), ops(put(2, "c"))), noEventual: true, syncReplies: true}},
	{"cached promises with a query", scope{scripts: scripts(ops(put(0, "a"), swap(1, "a", "b")), ops(put(2, "c"))), syncReplies: true}},
	{"a put, then two reads", scope{scripts: scripts(ops(put(0, "a")), ops(get(1), get(2))), syncReplies: true}},
	{"a put, a swap and a read", scope{scripts: scripts(ops(put(0, "a")), ops(swap(1, "a", "b"), get(2))), syncReplies: true}},
	{"a put, a swap that fails and a read", scope{scripts: scripts(ops(put(0, "a")), ops(swap(1, "c", "b"), get(2))), syncReplies: true}},
	{"a preempted proposer retries", scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), retries: 1, syncReplies: true}},
	{"two writers, each with one retry", scope{scripts: scripts(ops(put(0, "a")), ops(put(1, "b"))), retries: 1, syncReplies: true}},
	{"a reply is lost", scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), losses: 1, syncReplies: true}},
	{"an operation times out", scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), expires: 1, syncReplies: true}},
	{"an unreachable node and a timeout", scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), cuts: 1, expires: 1, syncReplies: true}},
	{"an acceptor crashes", scope{scripts: scripts(ops(put(0, "a")), ops(put(1, "b"))), crashes: 1, syncReplies: true}},
	{"a node is replaced", scope{
		scripts:        scripts(ops(put(0, "a")), ops(get(1))),
		ownerChange:    true,
		staleProposer:  true,
		acceptInFlight: true,
		secondEpoch:    3,
		syncReplies:    true,
	}},
	{"a dead node is replaced", scope{
		scripts: scripts(ops(put(0, "a")), ops(get(1))), ownerChange: true, dead: true,
		staleProposer: true, acceptInFlight: true, secondEpoch: 2, syncReplies: true,
	}},
	{"a node loses its store", scope{
		scripts:        scripts(ops(put(0, "a")), ops(get(1))),
		wiped:          true,
		acceptInFlight: true,
		secondEpoch:    2,
		staleProposer:  true,
		syncReplies:    true,
	}},
	{"a node loses its store, two writers", scope{
		scripts:        scripts(ops(put(0, "a")), ops(put(1, "b"))),
		wiped:          true,
		acceptInFlight: true,
		secondEpoch:    2,
		staleProposer:  true,
		syncReplies:    true,
	}},
	{"two reads of different records", scope{scripts: scripts(ops(get(0)), ops(get(1))), stored: [3]string{"f", "g"}, syncReplies: true}},
	{"a put over a minority's record", scope{scripts: scripts(ops(put(0, "c")), ops(get(1))), stored: [3]string{"f"}, syncReplies: true}},
	{"an eventual write, a put and a read", scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), writes: "f", syncReplies: true}},
	{"an eventual write and delayed replies", scope{scripts: scripts(ops(put(0, "a"), get(1)), nil), writes: "f"}},
	{"a read with cached promises", scope{scripts: scripts(ops(put(0, "a"), get(1)), ops(put(2, "b"))), syncReplies: true}},
}

// eventualScopes are small enough to explore in every test run. Each of the last three exposes a
// mutant.
var eventualScopes = map[string]scope{
	"all replicas agree":              {scripts: scripts(ops(get(0)), ops(get(1))), stored: [3]string{"fg", "fg", "fg"}, losses: 1, readOnly: true},
	"a majority agrees":               {scripts: scripts(ops(get(0)), ops(get(1))), stored: [3]string{"f", "f"}, readOnly: true},
	"replies omit the bytes":          {scripts: scripts(ops(get(0), get(1)), nil), stored: [3]string{"f", "fg"}, omitData: true, syncReplies: true},
	"a swap with cached promises":     {scripts: scripts(ops(put(0, "a"), swap(1, "a", "b"), get(2)), nil), writes: "f", syncReplies: true},
	"reads race with two writes":      {scripts: scripts(ops(get(0), get(1)), nil), writes: "fg", syncReplies: true},
	"a replica crashes between reads": {scripts: scripts(ops(get(0), get(1)), nil), writes: "f", crashes: 1, syncReplies: true},
}

func TestEventualScopes(t *testing.T) {
	if testing.Short() {
		t.Skip("slow under the race detector, and single-threaded")
	}
	for name, s := range eventualScopes {
		t.Run(name, func(t *testing.T) { exploreAll(t, s, 500_000) })
	}
}

// exploreAll fails the test if s has a violation, or has limit states or more.
func exploreAll(t *testing.T, s scope, limit int) {
	x := explore(&s, limit)
	require.Empty(t, x.violation, x.trace())
	require.Less(t, len(x.seen), limit, "the state limit was reached")
	t.Logf("%d states, %d deep", len(x.seen), x.deepest)
}

// TestScopes explores all states of each scope. Use -v to see the state counts.
func TestScopes(t *testing.T) {
	testenv.Acceptance(t)
	defer debug.SetGCPercent(debug.SetGCPercent(1000))
	limit := 2_000_000
	for _, s := range scopes {
		if *long {
			limit, s.syncReplies = 100_000_000, false
		}
		t.Run(s.name, func(t *testing.T) { exploreAll(t, s.scope, limit) })
	}
}

// TestRandomWalks samples scopes that are too large to explore exhaustively.
func TestRandomWalks(t *testing.T) {
	if testing.Short() {
		t.Skip("slow under the race detector, and single-threaded")
	}
	for _, s := range []scope{
		{scripts: scripts(ops(put(0, "a"), get(1)), ops(swap(2, "a", "b"), get(3))), ownerChange: true, retries: 2},
		{scripts: scripts(ops(put(0, "a"), get(1)), ops(get(2), get(3))), ownerChange: true, dead: true, retries: 2, losses: 1, crashes: 1},
		{scripts: scripts(ops(put(0, "a"), get(1)), ops(swap(2, "a", "b"), get(3))), wiped: true, retries: 2, losses: 1},
		{scripts: scripts(ops(put(0, "a"), swap(1, "a", "c"), get(2)), ops(put(3, "b"), get(4))),
			concurrent: true, retries: 2, losses: 1, expires: 1, crashes: 1, restarts: 1},
		{scripts: scripts(ops(put(0, "a"), swap(1, "a", "c"), get(2)), ops(put(3, "b"), get(4))),
			noEventual: true, concurrent: true, retries: 2, losses: 1, expires: 1, crashes: 1, restarts: 1},
		{scripts: scripts(ops(put(0, "a"), put(1, "c")), ops(swap(2, "a", "b"), get(3))), noEventual: true, ownerChange: true, retries: 2},
		{scripts: scripts(ops(put(0, "a"), swap(1, "a", "b"), get(2)), ops(get(3), swap(4, "f", "c"), get(5))),
			writes: "fg", repairs: 2, retries: 2, losses: 1, expires: 1, crashes: 1, syncReplies: true},
		{scripts: scripts(ops(put(0, "a"), swap(1, "f", "b"), swap(2, "g", "c"), next(3, 0, "d")), ops(op(4, Barrier), get(5))),
			writes: "fg", concurrent: true, retries: 2, syncReplies: true},
		{scripts: scripts(ops(get(0), put(1, "a"), get(2)), ops(get(3), get(4))), writes: "fg", repairs: 1, retries: 2, crashes: 1},
		{scripts: scripts(ops(get(0), get(1)), ops(get(2), put(3, "a"), get(4))), writes: "fg", ownerChange: true, retries: 2, syncReplies: true},
		{scripts: scripts(ops(get(0), get(1)), ops(get(2), put(3, "a"), get(4))), writes: "fg", wiped: true, retries: 2, syncReplies: true},
		{scripts: scripts(ops(get(0), swap(1, "f", "a"), get(2)), ops(get(3), get(4))), writes: "fg", omitData: true, retries: 2, losses: 1},
		{scripts: scripts(
			ops(txnStep(0, Intend, false), put(1, "a"), swap(2, "a", "b"), txnStep(3, Release, true)),
			ops(txnStep(4, Release, false), swap(5, "c", "d"), get(6))),
			setUp: preemptAfterRelease, concurrent: true, retries: 1, expires: 1, syncReplies: true},
	} {
		steps := 20_000
		if *long {
			steps = 100_000_000
		}
		x, _ := randomWalk(&s, steps)
		require.Empty(t, x.violation, x.trace())
	}
}
