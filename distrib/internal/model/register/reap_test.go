package register

import (
	"fmt"
	"math/bits"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// reapScope adds one reaping round to a scope. The floor is published in epoch 2, and the owners
// remove the register in epoch 3, each at its own time or never. The proposers' clocks show 0,
// so they are behind every time in the floor.
type reapScope struct {
	initial     [3]Value // the value that each owner has accepted, if its version is not 0
	holdBack    int      // the first proposer starts once all owners have taken this many steps
	lateAccepts bool     // no Accept arrives before the owners have compared their registers
	restore     bool     // an owner restarts from an old backup during epoch 3
	skipped     bool     // the round neither waits for the owners nor works on the register
	recovered   bool     // epoch 3 also raises Floor.Minimum, as a forced recovery does
}

// The steps of an owner in the round. It shares and compares once with each of the other two.
const (
	stepFence   = 0
	stepMark    = 1
	stepShare   = 2
	stepCompare = 4
	stepAdvance = 6
	stepRemove  = 7
	stepsDone   = 8
)

// reapState is the progress of the round in a world.
type reapState struct {
	step           [3]byte
	marked, vetoed [3]bool
	restored       bool
	returned       byte    // the highest version returned so far
	atLeast        [8]byte // for each unanswered operation, the value of returned when it began
	// The sets of IfVersion writes that have taken effect, and that never may.
	applied, ruledOut byte
}

func (r *reapState) append(d []byte) []byte {
	for i := range r.step {
		d = append(d, r.step[i], bit1(r.marked[i]), bit1(r.vetoed[i]))
	}
	return append(append(d, bit1(r.restored), r.returned, r.applied, r.ruledOut), r.atLeast[:]...)
}

// The operations that wrote the initial values, and the index that stands for the moment at which a
// live initial value expires or an undecided delete takes effect.
const oldPut, oldDelete, deathOp = 5, 6, 4

// The initial values: "e" forever, "e" until the time of the floor, and the deletion of the first.
var (
	liveValue     = applied(emptyValue(ring.Floor{}), put(oldPut, "e"))
	expiringValue = applied(emptyValue(ring.Floor{}), Operation{ID: opID(oldPut), Kind: Put, Value: distrib.Value{Data: []byte("e"), Expires: 1}})
	deletedValue  = applied(liveValue, remove(oldDelete))
)

func applied(v Value, o Operation) Value {
	v, _, _ = Apply(v, 1, ops(o))
	return v
}

func remove(i int) Operation {
	return Operation{ID: opID(i), Kind: Put, Value: distrib.Value{Deleted: true}}
}

// floorAt returns the floor of an epoch. Other keys have raised it above the initial values.
func (s *scope) floorAt(epoch uint64) (f ring.Floor) {
	if epoch >= 2 {
		f = ring.Floor{Epoch: 2, Time: 1 << 16, Version: 5}
	}
	if epoch >= 3 {
		f.Absent, f.Partial = f.Version, s.reap != nil && s.reap.skipped && !s.mutant.assumeComplete
		if s.reap != nil && s.reap.recovered {
			f.Minimum = f.Version
		}
	}
	return f
}

// initReaping gives the owners their initial values. Those of the first two are decided.
func (w *world) initReaping() {
	for i, v := range w.s.reap.initial {
		if v.Version > 0 {
			b := Ballot{1, distrib.Timestamp(v.Version), 3, 1}
			state, data := State{Promised: b.Next(), Accepted: b, Value: v}, w.s.reap.initial[0].Record
			w.setNode(i, &acceptor{state: state, durable: state, data: data, durableData: data, fence: 1})
		}
	}
	v := w.s.reap.initial[0]
	w.reap.returned = byte(v.Version)
	w.mon.configs[0] |= config(mask(v.Record))
	w.mon.ops[oldPut].Kind = OpStatus // another attempt of it must have no effect
	if (len(v.Record) > 0 && v.Record[0].Value.Expires != 0) || w.s.reap.initial[2].Version > v.Version {
		w.mon.ops[deathOp] = Operation{Kind: Put, If: IfValue, Expect: v.Record[0].Value.Data}
		w.mon = w.mon.invoke(deathOp)
	}
}

// reapSteps returns the number of steps that all owners have taken.
func (w *world) reapSteps() int { return int(slices.Min(w.reap.step[:])) }

// reapTransitions adds the next step of each owner. A stage starts when all owners have finished
// the previous one.
func (w *world) reapTransitions(try func(event, func(*world) string)) {
	if w.epoch == 1 || (w.epoch == 2 && (w.s.reap.skipped || w.reapSteps() == stepAdvance)) {
		try(event{name: "epoch", a: int(w.epoch)}, func(n *world) string {
			n.epoch++
			return ""
		})
		return
	}
	for i, step := range w.reap.step {
		stageStart := [...]int{0, stepMark, stepShare, stepShare, stepCompare, stepCompare, stepAdvance, stepAdvance, stepsDone + 1}[step]
		if w.reapSteps() >= stageStart {
			try(event{name: "reaping step", a: i, b: int(step)}, func(n *world) string {
				n.reapStep(i)
				return ""
			})
		}
		if w.s.reap.restore && w.epoch == 3 && !w.reap.restored {
			try(event{name: "restore", a: i}, func(n *world) string {
				n.restore(i)
				return ""
			})
		}
	}
}

// reapStep takes the next step of owner i, as package replica does.
func (w *world) reapStep(i int) {
	a, r, f, bug := *w.nodes[i], &w.reap, w.s.floorAt(2), &w.s.mutant
	step := int(r.step[i])
	switch peer := (i + 1 + step%2) % 3; {
	case step == stepFence, step == stepAdvance:
		a.fence = max(a.fence, w.epoch)
	case w.s.reap.skipped:
	case step == stepMark:
		r.marked[i] = (a.state.Reapable(f) && a.state.HasValue()) || (!a.state.HasValue() && !a.state.Promised.Zero() && !bug.ignorePromises)
	case step == stepRemove:
		if r.marked[i] && !r.vetoed[i] && a.state.Reapable(f) {
			learned := a.state.Learn(a.state.Accepted, a.data)
			a.data = vclock.Merge(a.data, learned)
			if vclock.SameVersions(a.data, w.s.reap.initial[0].Record) {
				a.data = nil
			}
			a.state = State{}
		}
	case r.marked[peer] && !bug.reapAlone:
		other := &w.nodes[peer].state
		r.marked[i] = true
		r.vetoed[i] = r.vetoed[i] || (step >= stepCompare && !a.state.Agrees(other, f))
		if other.Accepted != a.state.Accepted {
			a.state, _ = a.state.Adopt(other)
		}
	}
	r.step[i]++
	a.durable, a.durableData = a.state, a.data
	w.setNode(i, &a)
}

// restore restarts owner i from a backup with the third initial value. The owner discards the
// backup, because it predates the round, and copies the others in a new epoch.
func (w *world) restore(i int) {
	w.reap.restored, w.reap.step[i] = true, stepsDone
	if w.s.mutant.keepBackup {
		a := *newWorld(w.s).nodes[2]
		a.data, a.fence = a.state.Value.Record, w.epoch
		w.setNode(i, &a)
		return
	}
	w.epoch++
	rebuilt := &acceptor{fence: w.epoch}
	for j, other := range w.nodes[:3] {
		a := *other
		if j != i {
			a.fence = w.epoch
			w.setNode(j, &a)
			rebuilt.state, _ = rebuilt.state.Adopt(&a.state)
		}
	}
	rebuilt.durable = rebuilt.state
	w.setNode(i, rebuilt)
}

// checkVersion checks that no version is below one that was returned before the operation began,
// and that the first attempt of an initial write is not applied again.
func (w *world) checkVersion(op int, r Result) (violation string) {
	least := uint64(w.reap.atLeast[op])
	w.reap.atLeast[op] = 0
	initial := w.s.reap != nil && (op == oldPut || op == oldDelete)
	switch {
	case initial && op == oldPut && r.Outcome == OK && r.Verdict == Done:
		return "a delayed attempt was applied again"
	case initial && op == oldDelete && r.Verdict == Aborted: // the delete must never take effect
		w.mon = w.mon.answer(deathOp, Result{Outcome: Failed})
	case initial || r.Outcome != OK || r.Verdict == Uncommitted:
		return ""
	case w.mon.ops[op].Kind == Put && r.Verdict <= AlreadyApplied:
		least++
	}
	w.reap.returned = max(w.reap.returned, byte(r.Version))
	if r.Version < least {
		return fmt.Sprintf("operation %d returned version %d, want at least %d", op, r.Version, least)
	}
	return ""
}

// checkIfVersion checks the rule on which transactions rely. The result of an IfVersion write rules
// out all writes that have not taken effect and are conditional on the same version, or on one
// below the reported version. latest is the value after the operation's round.
func (w *world) checkIfVersion(op int, r Result, latest *Value) (violation string) {
	if r.Outcome != OK {
		return ""
	}
	o := &w.mon.ops[op]
	if o.If == IfVersion && r.Verdict == Done && o.Version < uint64(w.reap.atLeast[op]) {
		return fmt.Sprintf("operation %d found version %d, although the key had reported %d", op, o.Version, w.reap.atLeast[op])
	}
	for i := range w.mon.ops {
		switch other := &w.mon.ops[i]; {
		case other.If != IfVersion:
		case latest.knowsOp(other.ID):
			w.reap.applied |= 1 << i
		case o.If == IfVersion && (other.Version == o.Version || other.Version < r.Version):
			w.reap.ruledOut |= 1 << i
		}
	}
	if both := w.reap.applied & w.reap.ruledOut; both != 0 {
		return fmt.Sprintf("operation %d took effect, although IfVersion had ruled it out", bits.TrailingZeros8(both))
	}
	return ""
}

// ifVersion returns o with the condition that the key has the given version.
func ifVersion(version uint64, o Operation) Operation {
	o.If, o.Version = IfVersion, version
	return o
}

// commitAndAbort returns scripts in which two writes are conditional on the same version, like the
// commit and the abort of a transaction.
func commitAndAbort(version uint64) [2][]Operation {
	commit, abort := ifVersion(version, put(0, "a")), ifVersion(version, remove(2))
	if version == 0 {
		return scripts(recent(commit), recent(abort, get(1), get(3)))
	}
	return scripts(recent(commit), recent(get(1), abort, get(3)))
}

// recent returns the operations with a Since that is later than the floor.
func recent(list ...Operation) []Operation {
	for i := range list {
		list[i].Since = 2 << 16
	}
	return list
}

// staleSwap returns a put on the condition that the key still has the initial live value.
func staleSwap(i int) Operation {
	o := put(i, "c")
	o.If, o.Context = IfContextDescends, vclock.Context(liveValue.Record)
	return o
}

var (
	missedDelete    = [3]Value{deletedValue, deletedValue, liveValue}
	undecidedDelete = [3]Value{liveValue, liveValue, deletedValue}
	threeGets       = ops(get(1), get(2), get(3))
)

// reapScopes returns the scopes in which the first proposer starts after holdBack steps of the
// round. The second one starts when the owners may remove the register.
func reapScopes(holdBack int) map[string]scope {
	all := map[string]scope{
		"an owner missed the delete": {scripts: scripts(recent(get(0)), threeGets), reap: &reapScope{initial: missedDelete}},
		"the key is written again": {scripts: scripts(recent(put(0, "a")), recent(get(1), swap(2, "", "b"), get(3))),
			reap: &reapScope{initial: missedDelete}, losses: 1},
		"cached promises": {scripts: scripts(recent(put(0, "a"), remove(1), get(2)), recent(get(3), put(4, "b"))),
			reap: &reapScope{}, crashes: 1},
		"a delete is undecided": {scripts: scripts(recent(swap(0, "c", "a")), threeGets), reap: &reapScope{initial: undecidedDelete}, expires: 1},
		"a delete is cancelled": {scripts: scripts(recent(op(oldDelete, OpStatus)), threeGets),
			reap: &reapScope{initial: undecidedDelete, lateAccepts: true}},
		"a first write is undecided": {scripts: scripts(recent(put(0, "a")), threeGets), reap: &reapScope{},
			acceptInFlight: holdBack == 0, staleProposer: holdBack == 0, expires: 1},
		"the round skips the key": {scripts: scripts(recent(put(0, "a")), threeGets), reap: &reapScope{skipped: true},
			acceptInFlight: holdBack == 0, staleProposer: holdBack == 0, expires: 1},
		"an expiry was never decided": {scripts: scripts(recent(swap(0, "c", "a")), threeGets),
			reap: &reapScope{initial: [3]Value{expiringValue, expiringValue}}},
		"a delayed attempt": {scripts: scripts(ops(put(oldPut, "e")), threeGets), reap: &reapScope{initial: missedDelete}},
		"an old context":    {scripts: scripts(recent(staleSwap(0)), recent(staleSwap(1), get(2))), reap: &reapScope{initial: missedDelete}},
		"an eventual write": {scripts: scripts(recent(get(0)), recent(get(1), put(2, "a"), get(3))),
			reap: &reapScope{initial: missedDelete}, writes: "f"},
		"the key has had only eventual writes": {scripts: scripts(recent(get(0), get(4)), threeGets),
			reap: &reapScope{}, stored: [3]string{"f", "f", "f"}},
		"the round skips a key with eventual writes": {scripts: scripts(recent(get(0), put(4, "a")), threeGets),
			reap: &reapScope{skipped: true}, stored: [3]string{"f", "f"}, writes: "g"},
		"an owner restores its backup": {scripts: scripts(recent(get(0)), recent(get(1), put(2, "a"), get(3))),
			reap: &reapScope{initial: missedDelete, restore: true}},
		"IfVersion on an unused key":        {scripts: commitAndAbort(0), reap: &reapScope{}, expires: 1},
		"IfVersion on a skipped key":        {scripts: commitAndAbort(0), reap: &reapScope{skipped: true}, expires: 1},
		"IfVersion on a recovered key":      {scripts: commitAndAbort(0), reap: &reapScope{skipped: true, recovered: true}, expires: 1},
		"IfVersion with eventual writes":    {scripts: commitAndAbort(0), reap: &reapScope{}, stored: [3]string{"f", "f"}, expires: 1},
		"IfVersion of a tombstone":          {scripts: commitAndAbort(2), reap: &reapScope{initial: missedDelete}, expires: 1},
		"IfVersion of the floor":            {scripts: commitAndAbort(5), reap: &reapScope{initial: missedDelete}},
		"IfVersion of a recovered register": {scripts: commitAndAbort(5), reap: &reapScope{initial: undecidedDelete, skipped: true, recovered: true}},
		"IfVersion after an undecided abort": {
			scripts: scripts(recent(ifVersion(0, remove(0))), recent(get(1), ifVersion(5, remove(2)), ifVersion(5, put(3, "a")))),
			reap:    &reapScope{skipped: true}, acceptInFlight: holdBack == 0, staleProposer: holdBack == 0, expires: 1},
	}
	for name, s := range all {
		s.reap.holdBack, s.secondEpoch, s.retries, s.syncReplies = holdBack, 3, 2, true
		all[name] = s
	}
	return all
}

// TestReapingWalks samples every reaping scope, with operations that start in every stage.
func TestReapingWalks(t *testing.T) {
	steps := testenv.Size(20, 400, 25_000)
	for _, holdBack := range []int{0, stepMark, stepShare, stepCompare, stepAdvance, stepsDone} {
		for name, s := range reapScopes(holdBack) {
			x, _ := randomWalk(&s, steps)
			require.Empty(t, x.violation, "%s, after %d steps: %s", name, holdBack, x.trace())
		}
	}
}

func TestReapingMutants(t *testing.T) {
	if testing.Short() {
		t.Skip("slow under the race detector, and single-threaded")
	}
	for _, c := range []struct {
		name, scope string
		holdBack    int
		modelMutant
	}{
		{"owners reap without sharing their registers", "a first write is undecided", 0, modelMutant{reapAlone: true}},
		{"promises without a value are not marked", "a first write is undecided", 0, modelMutant{ignorePromises: true}},
		{"the floor has no time, so a value expires by the clock alone", "an expiry was never decided", stepsDone, modelMutant{noFloorTime: true}},
		{"the floor has no time, so a new register has no closed history", "a delayed attempt", stepsDone, modelMutant{noFloorTime: true}},
		{"a partial round counts as complete", "the round skips the key", 0, modelMutant{assumeComplete: true}},
		{"a read reports a floor that the owners lack", "the key has had only eventual writes", stepAdvance, modelMutant{assumeFenced: true}},
		{"an old backup is used", "an owner restores its backup", stepsDone, modelMutant{keepBackup: true}},
	} {
		s := reapScopes(c.holdBack)[c.scope]
		s.mutant = c.modelMutant
		requireFound(t, c.name, s)
	}
}

// Each write of a round gets its own version, and a retry gets that version again.
func TestVersionsOfBatch(t *testing.T) {
	v := emptyValue(ring.Floor{Version: 9, Absent: 7})
	_, results, _ := Apply(v, 1, ops(get(0), put(1, "a"), swap(2, "a", "b"), swap(3, "a", "c"), remove(4), put(1, "a"), get(5)))
	var versions []uint64
	for _, r := range results {
		versions = append(versions, r.Version)
	}
	require.Equal(t, []uint64{7, 10, 11, 11, 12, 10, 12}, versions)
}

// The first write of a new register overwrites the tombstone that an owner has not removed yet.
func TestNewRegisterOverwritesReapedVersions(t *testing.T) {
	v := applied(firstValue(ring.Floor{Version: deletedValue.Version}, nil), put(1, "a"))
	require.Equal(t, v.Record, vclock.Merge(deletedValue.Record, v.Record))
}

// A proposer that is ahead of the owners must not report the new floor's version without a write.
// The owners would still answer a proposer with the old floor, which would report a lower version.
func TestVersionWithoutRegisterNeverDecreases(t *testing.T) {
	for _, data := range []string{"", "f"} {
		for fence, wantAccepts := range map[uint64]int{2: 3, 3: 0} {
			s := &scope{reap: &reapScope{}}
			o := newOwners(eventual(data))
			o.fence = fence
			ahead := o.run(NewProposer(1, 1, s.group(3), BallotTimes{}), get(1))
			require.EqualValues(t, 5, ahead.Version)
			require.Equal(t, wantAccepts, o.sent[Accept])
			behind := o.run(NewProposer(2, 1, s.group(fence), BallotTimes{}), get(2))
			require.Equal(t, OK, behind.Outcome)
			require.Equal(t, ahead.Version, behind.Version)
		}
	}
}

// Only one owner accepts the first write of a key, such as the commit record of a slot. A reaping
// round then raises the version of absent keys. Once another write with the same condition has
// failed without seeing the first one, that must never be decided.
func TestVersionMismatchIsFinal(t *testing.T) {
	s, o := &scope{reap: &reapScope{}}, newOwners(nil)
	writes := recent(ifVersion(0, put(1, "commit")), ifVersion(0, put(2, "abort")))
	o.fence = 2
	require.Equal(t, "commit", contents(o.run(NewProposer(1, 1, s.group(2), BallotTimes{}), writes[0]).Record))
	promise := State{Promised: o.states[2].Accepted}
	o.states[0], o.states[1], o.fence = promise, promise, 3

	p := NewProposer(2, 1, s.group(3), BallotTimes{})
	abort := o.run(p, writes[1])
	require.Equal(t, Mismatch, abort.Verdict)
	require.Empty(t, abort.Record)

	o.states[0], o.states[2] = o.states[2], o.states[0] // the third owner now answers first
	read := o.run(p, get(3))
	require.Equal(t, OK, read.Outcome)
	require.Empty(t, read.Record)
}

// A quorum has removed the register and has reported the floor's version. The condition of a write
// must see that version, even if its round finds the old value on the remaining owner.
func TestIfVersionAfterPartialRemoval(t *testing.T) {
	for version, want := range map[uint64]Verdict{deletedValue.Version: Mismatch, 5: Done} {
		s, o, b := &scope{reap: &reapScope{}}, newOwners(nil), Ballot{1, 2, 3, 1}
		o.states[2], o.fence = State{Promised: b, Accepted: b, Value: deletedValue}, 3
		p := NewProposer(1, 1, s.group(3), BallotTimes{})
		require.EqualValues(t, 5, o.run(p, get(1)).Version)
		o.states[0], o.states[2] = o.states[2], o.states[0] // the third owner now answers first
		require.Equal(t, want, o.run(p, recent(ifVersion(version, remove(2)))[0]).Verdict, "version %d", version)
	}
}

// After a round that skipped nodes, a quorum without a value answers a read only if it has made no
// promise. Owner 1 is rebuilt, and has its promise from another owner.
func TestReadOfAbsentKeyAfterPartialReaping(t *testing.T) {
	for _, owners := range []uint64{3, 5} {
		g := Group{Epoch: 2, Floor: ring.Floor{Epoch: 2, Version: 9, Absent: 9, Partial: true}}
		for id := range owners {
			g.Replicas = append(g.Replicas, ring.Replica{Node: id + 1, Configs: ring.Outgoing})
		}
		for _, promise := range []Ballot{{}, {Epoch: 1, Time: 1, Node: owners}} {
			states := make([]State, owners/2+1)
			states[0], _ = states[0].Adopt(&State{Promised: promise})
			p := NewProposer(1, 1, g, BallotTimes{})
			e := p.Submit(3, get(1))
			query := e.Sends[0].Request
			require.Equal(t, Query, query.Kind)
			for i, s := range states {
				out := s.Step(g.Epoch, query, nil)
				e = p.HandleReply(4, uint64(i+1), &out.Reply)
			}
			if promise.Zero() {
				require.Len(t, e.Results, 1, "%d owners", owners)
				continue
			}
			require.Empty(t, e.Results, "%d owners", owners)
			require.Equal(t, Prepare, e.Sends[0].Request.Kind)
		}
	}
}

// TestExpiryKeepsTombstoneOfReapedRegister checks a record that has outlived its register, because
// a concurrent eventual put was still live. The expiry of that put must not drop the register's
// tombstone, which alone records the versions that the delete has overwritten.
func TestExpiryKeepsTombstoneOfReapedRegister(t *testing.T) {
	concurrent := eventual("x")
	concurrent[0].Value.Expires = 5
	v := emptyValue(ring.Floor{Version: 16})
	v.Record = vclock.Merge(deletedValue.Record, concurrent)
	next, _, changed := Apply(v, 1, ops(Operation{Kind: Get, Earliest: 10, Latest: 10}))
	require.True(t, changed)
	require.Contains(t, next.Record, deletedValue.Record[0])
}
