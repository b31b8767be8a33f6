package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// owners are three acceptors that answer every request in order.
type owners struct {
	states [3]State
	data   [3]core.Record
	fence  uint64
	sent   map[RequestKind]int
}

func newOwners(data core.Record) *owners {
	return &owners{data: [3]core.Record{data, data, data}, fence: 1, sent: map[RequestKind]int{}}
}

// run executes op on p. It returns the zero Result if p is preempted.
func (o *owners) run(p *Proposer, op Operation) (r Result) {
	for e, sends := p.Submit(0, op), []Send(nil); ; sends = sends[1:] {
		if len(e.Results) > 0 {
			r = e.Results[0]
		}
		sends = append(sends, e.Sends...)
		if len(sends) == 0 {
			return r
		}
		i, request := sends[0].Node-1, sends[0].Request
		o.sent[request.Kind]++
		out := o.states[i].Step(o.fence, request, o.data[i])
		o.states[i], o.data[i] = out.State, vclock.Merge(o.data[i], out.Learned)
		e = p.HandleReply(0, i+1, &out.Reply)
	}
}

// overwrite stores an eventual write on all owners that overwrites past.
func (o *owners) overwrite(past core.Record, value string) {
	write := eventual(value)
	write[0].Past = vclock.Context(past)
	for i := range o.data {
		o.data[i] = vclock.Merge(o.data[i], write)
	}
}

// Only linearizable writes advance the version. Reads of eventual writes store nothing, unless
// another proposer has decided a value without them.
func TestVersionsWithEventualWrites(t *testing.T) {
	o, p := newOwners(eventual("f")), NewProposer(1, 1, groups[1], BallotTimes{})
	read := func(want string, version uint64, othersWrite bool) core.Record {
		t.Helper()
		before := o.states
		r := o.run(p, get(9))
		require.Equal(t, want, contents(r.Record))
		require.Equal(t, version, r.Version)
		require.Equal(t, before, o.states)
		copied := *o
		require.Equal(t, r, copied.run(NewProposer(2, 1, groups[1], BallotTimes{}), get(9)), "a proposer without cached state")
		require.Equal(t, othersWrite, copied.states[0].Accepted != before[0].Accepted)
		require.Equal(t, othersWrite, copied.states[0].Promised != before[0].Promised)
		return r.Record
	}
	read("f", 0, false)
	first := swap(1, "f", "a")
	require.EqualValues(t, 1, o.run(p, first).Version)
	o.overwrite(read("a", 1, false), "g")
	read("g", 1, true)
	require.EqualValues(t, 1, o.run(p, op(2, Barrier)).Version)
	read("g", 1, false)
	require.EqualValues(t, 2, o.run(p, swap(3, "g", "b")).Version)
	require.EqualValues(t, 1, o.run(p, retryOf(first)).Version)
	read("b", 2, false)
}

// The owners report the same ballots whether or not a swap is in flight under the promise that came
// with the last decision. Only the node that holds the promise knows, and only until it restarts.
func TestGetUnderStandingPromise(t *testing.T) {
	for name, c := range map[string]struct {
		inFlight          bool
		node, incarnation uint64
		writes            bool
	}{
		"evicted proposer":              {node: 1, incarnation: 1},
		"evicted with a swap in flight": {inFlight: true, node: 1, incarnation: 1, writes: true},
		"restart":                       {node: 1, incarnation: 2, writes: true},
		"failover":                      {node: 2, incarnation: 1, writes: true},
	} {
		t.Run(name, func(t *testing.T) {
			o, p := newOwners(nil), NewProposer(1, 1, groups[1], BallotTimes{})
			first := o.run(p, put(1, "a")).Record
			if c.inFlight {
				lost := swap(2, "a", "b")
				lost.NoEventualWrites = true // skips the Query
				require.Equal(t, Accept, p.Submit(0, lost).Sends[0].Request.Kind)
			}
			o.overwrite(first, "g")
			before := o.states
			successor := NewProposer(c.node, c.incarnation, groups[1], p.Times())
			require.Equal(t, "g", contents(o.run(successor, get(3)).Record))
			require.Equal(t, c.writes, o.states[0].Promised != before[0].Promised)
		})
	}
}

// A status is about the write's effect at the time. An eventual write that overwrites it changes
// nothing, and neither does one that a cancelled write would have overwritten.
func TestStatusWithEventualWrites(t *testing.T) {
	o, p := newOwners(nil), NewProposer(1, 1, groups[1], BallotTimes{})
	o.overwrite(o.run(p, put(1, "a")).Record, "f")
	require.Equal(t, AlreadyApplied, o.run(p, op(1, OpStatus)).Verdict)
	require.Equal(t, Aborted, o.run(p, op(2, OpStatus)).Verdict)
	require.Equal(t, Failed, o.run(p, put(2, "b")).Outcome)
	require.Equal(t, AlreadyApplied, o.run(p, put(1, "a")).Verdict)
	require.Equal(t, "f", contents(o.run(p, get(3)).Record))
}

// A pipelined client that has failed on an eventual write must be able to swap that write's value.
func TestPipelineSeesEventualWrite(t *testing.T) {
	o, p := newOwners(nil), NewProposer(1, 1, groups[1], BallotTimes{})
	o.overwrite(o.run(p, put(1, "a")).Record, "f")
	require.Equal(t, Uncommitted, o.run(p, peek(2)).Verdict)
	r := o.run(p, next(3, 1, "b"))
	require.Equal(t, Mismatch, r.Verdict)
	require.Equal(t, "f", contents(r.Record))
	retry := swap(4, "f", "b")
	retry.AllowUncommitted = true
	require.Equal(t, Done, o.run(p, retry).Verdict)
}

func TestIfExists(t *testing.T) {
	for want, data := range map[Verdict]core.Record{Done: eventual("fg"), Mismatch: deletedValue.Record} {
		o := put(1, "a")
		o.If = IfExists
		require.Equal(t, want, newOwners(data).run(NewProposer(1, 1, groups[1], BallotTimes{}), o).Verdict)
	}
}

// The Query of a write must not make the caller release the failures that wait for that write.
func TestFailuresWaitDuringQueryOfWrite(t *testing.T) {
	for want, o := range map[bool]Operation{true: swap(3, "x", "b"), false: swap(3, "a", "b")} {
		p := withPromise()
		p.holdFailure(swap(2, "x", "y"), Result{})
		require.Equal(t, Query, p.Submit(1, o).Sends[0].Request.Kind)
		require.Equal(t, want, p.HasDeferred())
	}
}

// Owners 3 to 5 have promised a ballot under which a swap may be in flight, and owner 3 is then
// rebuilt. A get that reaches owners 1 to 3 must decide an eventual write before it returns it.
// Without that promise, it writes nothing.
func TestRebuiltOwnerReportsPromise(t *testing.T) {
	group := Group{Epoch: 2}
	for node := range uint64(5) {
		group.Replicas = append(group.Replicas, ring.Replica{Node: node + 1, Configs: ring.Outgoing | ring.Incoming})
	}
	for _, promise := range []Ballot{{}, {Epoch: 1, Time: 1, Node: 5}} {
		var states [3]State
		states[2], _ = states[2].Adopt(&State{Promised: promise})
		p := NewProposer(1, 1, group, BallotTimes{})
		var results []Result
		for _, s := range p.Submit(0, get(1)).Sends[:3] {
			out := states[s.Node-1].Step(2, s.Request, eventual("a"))
			results = append(results, p.HandleReply(0, s.Node, &out.Reply).Results...)
		}
		require.Equal(t, promise.Zero(), len(results) > 0, "promise %v", promise)
	}
}
