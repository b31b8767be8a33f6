package topology

import (
	"flag"
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

var wide = flag.Bool("wide", false, "let any node coordinate in TestExploreStages (millions of states)")

// TestExploreStages model-checks a change that moves one key from n1, n2, n3 to n2, n3, n4.
//
// The driver treats every node as down, so it waits only where it must.
//
// Nodes learn of epochs late or skip them. Node n1 (any node with -wide) coordinates one strict
// write at W=2 and then strict reads at R=2. Their requests arrive in any order or never. One node
// may crash and restart, another node may then take over as driver, and the change may be aborted.
// The test checks that:
//
//   - every read that starts after the write was acknowledged sees it;
//   - a node deletes the write only if a majority of the owners has it, even without a handoff;
//   - from every state, the change can finish without an abort or a crash.
//
// NewPlan, stepChange, Abort, withDriver, roles and viewSet are the production code. The
// coordinators, the stores, and the Rebalancer's copying and deleting are modeled.
func TestExploreStages(t *testing.T) {
	for _, scope := range []struct {
		name   string
		change Change
		dead   uint64 // a node that is considered dead but keeps running
	}{
		{"join", Change{Kind: Join, Node: "n4"}, 0},
		{"replace a dead node", Change{Kind: Replace, Node: "n1", Replacement: "n4"}, 1},
	} {
		t.Run(scope.name, func(t *testing.T) {
			x := newExplorer(t, scope.change, scope.dead)
			x.explore()
			x.checkLiveness()
			t.Logf("%d states, %d topologies", len(x.states), len(x.topologies)-1)
			for _, action := range []string{"acknowledges", "copies", "removes", "returns not found", "crashes", "takes over", "aborts"} {
				require.True(t, x.happened[action], "action %q never occurred", action)
			}
		})
	}
}

const (
	newcomer = 4 // the joining node, which has the highest ID
	majority = 2
)

// nodeSet is a bit set of node IDs.
type nodeSet uint8

func (s nodeSet) has(n uint8) bool { return s&(1<<n) != 0 }
func (s nodeSet) quorum() bool     { return bits.OnesCount8(uint8(s)) >= majority }

// modelState is one state of the model. It refers to topologies by their index in
// explorer.topologies, where 0 means none.
type modelState struct {
	meta           uint8
	adopted        [newcomer + 1]uint8 // current topology of each node
	holds          nodeSet             // nodes that have the write durably
	copied         nodeSet             // sources that the newcomer has copied from in this stage
	unsynced       bool                // the newcomer has copied the write but not synced it
	done           nodeSet             // nodes that have finished their stage task
	write, read    modelOp
	acked, crashed bool
}

// modelOp is an in-flight read or write.
type modelOp struct {
	by, view uint8   // coordinator and pinned topology; 0 if there is no operation
	answered nodeSet // nodes that stored the write, or returned not found to the read
}

// modelTopology is a topology, with the placement of the key under it.
type modelTopology struct {
	*core.Topology
	before             uint8
	task               string
	roles              *roles
	old, next, reads   nodeSet // next equals old if the view is steady
	sources            nodeSet // nodes that the newcomer copies from
	aborted, takenOver uint8
}

// event is the transition that first reached a state.
type event struct {
	from   int32
	node   uint8
	action string
}

type explorer struct {
	t          *testing.T
	token      ring.Token
	placements Placements
	topologies []*modelTopology
	// The next four maps cache the results of the production code by its inputs.
	views    map[[3]uint8]*viewSet
	admitted map[[3]uint8]bool
	stepped  map[modelState]uint8
	after    map[uint8]uint8

	states       []modelState
	index        map[modelState]int32
	reached      []event
	predecessors [][]int32 // for each state, excluding aborts and crashes
	at           int32
	happened     map[string]bool
}

func newExplorer(t *testing.T, c Change, dead uint64) *explorer {
	x := &explorer{
		t: t, topologies: []*modelTopology{nil}, views: map[[3]uint8]*viewSet{}, admitted: map[[3]uint8]bool{}, stepped: map[modelState]uint8{},
		after: map[uint8]uint8{}, index: map[modelState]int32{}, happened: map[string]bool{},
	}
	first := &core.Topology{ClusterID: "c", Epoch: 1, Replicas: 3, Members: members(1, 2, 3), Joining: members(newcomer)}
	plan, err := NewPlan(first, []Change{c}, func(n uint64) bool { return n == dead })
	require.NoError(t, err)
	committed := plan.Commit(2)
	view, err := ViewOf(committed)
	require.NoError(t, err)
	for i := 0; i == 0 || !slices.Contains(view.Replicas(x.token), ring.Replica{Node: 1, Configs: ring.Outgoing}); i++ {
		require.Less(t, i, 1000, "found no key that n1 loses in the change")
		x.token = ring.TokenOf(keyOf(i))
	}
	e := x.addTopology(first, 0)
	x.after[e] = x.addTopology(committed, e)
	x.reach(modelState{meta: e, adopted: [...]uint8{0, e, e, e, e}}, 0, "")
	return x
}

func (x *explorer) addTopology(t *core.Topology, before uint8) uint8 {
	e := &modelTopology{Topology: t, before: before, task: taskID(t)}
	view, err := ViewOf(t)
	require.NoError(x.t, err)
	for _, s := range view.Replicas(x.token) {
		if s.Configs&ring.Outgoing != 0 {
			e.old |= 1 << s.Node
		}
		if s.Configs&ring.Incoming != 0 || view.Steady() {
			e.next |= 1 << s.Node
		}
	}
	for _, i := range view.ReadRing().Replicas(x.token) {
		e.reads |= 1 << view.ReadRing().Node(i).ID
	}
	id := uint8(len(x.topologies))
	require.NotZero(x.t, id, "too many topologies")
	x.topologies = append(x.topologies, e)
	if t.Change == nil {
		return id
	}
	if next, err := Abort(t, t.Change.ID); err == nil {
		e.aborted = x.addTopology(next, id)
	}
	if t.Change.Driver == 2 {
		e.takenOver = x.addTopology(withDriver(t, 3), id)
	}
	e.roles = rolesOf(x.t, t)
	for _, p := range e.roles.incoming[newcomer] {
		if p.First <= x.token.Hi && x.token.Hi <= p.Last && (t.Change.Stage == core.StageStream || t.Change.Stage == core.StageVerify) {
			for _, n := range p.Nodes {
				e.sources |= 1 << n
			}
		}
	}
	return id
}

// explore searches breadth first, so the first failing history is a shortest one.
func (x *explorer) explore() {
	for ; int(x.at) < len(x.states); x.at++ {
		w := x.states[x.at]
		x.drive(w)
		for n := uint8(1); n <= newcomer; n++ {
			x.adopt(w, n)
			x.write(w, n)
			x.read(w, n)
			x.copy(w, n)
			x.remove(w, n)
			x.crash(w, n)
		}
	}
}

func (x *explorer) reach(w modelState, node uint8, action string) {
	i, known := x.index[w]
	if !known {
		i = int32(len(x.states))
		x.index[w], x.happened[action] = i, true
		x.states, x.reached, x.predecessors = append(x.states, w), append(x.reached, event{x.at, node, action}), append(x.predecessors, nil)
	}
	if action != "aborts" && w.crashed == x.states[x.at].crashed {
		x.predecessors[i] = append(x.predecessors[i], x.at)
	}
}

// fail fails the test and prints the history that leads to the current state.
func (x *explorer) fail(format string, args ...any) {
	var lines []string
	for i := x.at; i > 0; i = x.reached[i].from {
		e, w := x.reached[i], x.states[i]
		actor, size := "the driver", x.topologies[w.meta]
		if e.node != 0 {
			actor, size = fmt.Sprintf("n%d", e.node), x.topologies[w.adopted[e.node]]
		}
		lines = append(lines, fmt.Sprintf("%s %s (epoch %d: %s)", actor, e.action, size.Epoch, size.task))
	}
	slices.Reverse(lines)
	x.t.Fatalf("%s, after\n%s", fmt.Sprintf(format, args...), strings.Join(lines, "\n"))
}

// viewsOf returns the viewSet of node n, with views pinned for its in-flight operations.
func (x *explorer) viewsOf(w modelState, n uint8) *viewSet {
	key := [3]uint8{2: w.adopted[n]}
	for i, f := range [...]modelOp{w.write, w.read} {
		if f.by == n {
			key[i] = f.view
		}
	}
	v := x.views[key]
	if v != nil {
		return v
	}
	v = &viewSet{}
	for i, e := range key {
		if e == 0 {
			continue
		}
		_, err := v.adopt(&x.placements, x.topologies[e].Topology)
		require.NoError(x.t, err)
		if i < 2 {
			v.acquire()
		}
	}
	x.views[key] = v
	return v
}

func (x *explorer) serves(w modelState, n uint8) bool {
	return (n == 1 || *wide) && x.viewsOf(w, n).current.Load().serves[uint64(n)]
}

// admits reports whether node n accepts a request that node from sent under the given view.
func (x *explorer) admits(w modelState, n, from, view uint8) bool {
	key := [3]uint8{w.adopted[n], from, view}
	ok, known := x.admitted[key]
	if !known {
		release, err := x.viewsOf(w, n).admit(uint64(from), x.topologies[view].Epoch)
		if ok = err == nil; ok {
			release()
		}
		x.admitted[key] = ok
	}
	return ok || n == from
}

func (x *explorer) drive(w modelState) {
	e, next := x.topologies[w.meta], x.after[w.meta]
	if e.Change != nil {
		next = x.step(modelState{
			meta:    w.meta,
			adopted: w.adopted,
			done:    w.done,
			write:   modelOp{by: w.write.by, view: w.write.view},
			read:    modelOp{by: w.read.by, view: w.read.view},
		})
	}
	w.meta = next
	if next != 0 {
		x.reach(w, 0, "advances the change")
	}
	w.meta = e.aborted
	if e.aborted != 0 {
		x.reach(w, 0, "aborts")
	}
}

// step returns the topology that stepChange produces from all nodes' reports, or 0 if the change
// must wait. A node that has no work for the key is done immediately.
func (x *explorer) step(w modelState) uint8 {
	if next, known := x.stepped[w]; known {
		return next
	}
	reports := map[uint64]nodeReport{}
	for n := uint8(1); n <= newcomer; n++ {
		e := x.topologies[w.adopted[n]]
		r := nodeReport{Epoch: e.Epoch, OldestSent: x.viewsOf(w, n).oldest(), Skippable: true}
		if e.Change != nil {
			r.Change, r.Stage, r.Done = e.Change.ID, e.Change.Stage, w.done.has(n) || (!e.copiesTo(n) && !e.drops(n))
		}
		reports[uint64(n)] = r
	}
	x.stepped[w] = 0
	if next, _ := stepChange(x.topologies[w.meta].Topology, x.topologies[w.meta].roles, reports); next != nil {
		if x.after[w.meta] == 0 {
			x.after[w.meta] = x.addTopology(next, w.meta)
		}
		x.stepped[w] = x.after[w.meta]
	}
	return x.stepped[w]
}

func (e *modelTopology) copiesTo(n uint8) bool { return n == newcomer && e.sources != 0 }
func (e *modelTopology) drops(n uint8) bool    { return !(e.old | e.next).has(n) }

func (x *explorer) adopt(w modelState, n uint8) {
	for e := w.meta; e != w.adopted[n]; e = x.topologies[e].before {
		next := w
		next.adopted[n] = e
		if x.topologies[e].task != x.topologies[w.adopted[n]].task {
			next.done &^= 1 << n
			if n == newcomer {
				next.copied = 0
			}
		}
		x.reach(next, n, "adopts a topology")
	}
}

func (x *explorer) write(w modelState, n uint8) {
	f := w.write
	if f.view == 0 {
		if !w.acked && x.serves(w, n) {
			w.write = modelOp{by: n, view: w.adopted[n]}
			x.reach(w, n, "begins the write")
		}
		return
	}
	e := x.topologies[f.view]
	if f.by == n {
		next, action := w, "abandons the write"
		next.write = modelOp{}
		if next.acked = (f.answered & e.old).quorum() && (f.answered & e.next).quorum(); next.acked {
			action = "acknowledges"
		} else {
			// An unacknowledged write has no guarantees, so track the next one instead.
			next.holds, next.unsynced = 0, false
		}
		x.reach(next, n, action)
	}
	if !e.drops(n) && !f.answered.has(n) && x.admits(w, n, f.by, f.view) {
		w.holds |= 1 << n
		w.write.answered |= 1 << n
		x.reach(w, n, "stores")
	}
}

// read generates the transitions of a read. It omits replies that contain the write, because such a
// read is correct and needs no further checking.
func (x *explorer) read(w modelState, n uint8) {
	f := w.read
	if f.by == 0 {
		if w.acked && x.serves(w, n) {
			w.read = modelOp{by: n, view: w.adopted[n]}
			x.reach(w, n, "begins a read")
		}
		return
	}
	if f.by == n {
		next := w
		next.read = modelOp{}
		x.reach(next, n, "ends the read")
	}
	if (x.topologies[f.view].reads &^ w.holds &^ f.answered).has(n) && x.admits(w, n, f.by, f.view) {
		w.read.answered |= 1 << n
		if w.read.answered.quorum() {
			x.fail("n%d also returns not found, so the read misses the write", n)
		}
		x.reach(w, n, "returns not found")
	}
}

// copy makes the newcomer read from its next source, and sync after the last one. Unlike a real
// exchange, it sends nothing to the sources.
func (x *explorer) copy(w modelState, n uint8) {
	e := x.topologies[w.adopted[n]]
	if !e.copiesTo(n) || w.done.has(n) {
		return
	}
	from := uint8(bits.TrailingZeros8(uint8(e.sources &^ w.copied)))
	source := nodeReport{Epoch: x.topologies[w.adopted[from]].Epoch, OldestSent: x.viewsOf(w, from).oldest()}
	if adoptionProblem(e.Change, source) != "" || !x.admits(w, from, n, w.adopted[n]) {
		return
	}
	w.unsynced = w.unsynced || (w.holds.has(from) && !w.holds.has(n))
	w.copied |= 1 << from
	if w.copied == e.sources {
		if w.unsynced {
			w.holds |= 1 << n
		}
		w.done, w.copied, w.unsynced = w.done|1<<n, 0, false
	}
	x.reach(w, n, "copies")
}

func (x *explorer) remove(w modelState, n uint8) {
	e := x.topologies[w.adopted[n]]
	if !e.drops(n) || w.done.has(n) || (e.Change != nil && !hasTask(e.Change)) {
		return
	}
	for owner := uint8(1); owner <= newcomer; owner++ {
		if w.holds.has(n) && e.reads.has(owner) && !x.admits(w, owner, n, w.adopted[n]) {
			return // pushToOwners would fail
		}
	}
	if w.acked && w.holds.has(n) && !(w.holds & e.reads).quorum() {
		x.fail("n%d deletes the write although a majority of the owners lacks it", n)
	}
	w.holds &^= 1 << n
	w.unsynced = w.unsynced && n != newcomer
	if e.Change != nil {
		w.done |= 1 << n
	}
	x.reach(w, n, "removes")
}

// crash discards a node's unsynced data. It need not end the node's operations or pause the node,
// because other transitions already cover both.
func (x *explorer) crash(w modelState, n uint8) {
	if w.crashed || w.write.by == n || w.read.by == n {
		return
	}
	w.crashed = true
	switch e := x.topologies[w.meta]; {
	case n == newcomer && w.copied != 0:
		w.copied, w.unsynced = 0, false
		x.reach(w, n, "crashes")
	case e.takenOver != 0 && e.Change.Driver == uint64(n):
		w.meta = e.takenOver
		x.reach(w, 0, "takes over")
	}
}

// checkLiveness requires that every state can reach one in which all nodes know that the change is
// over. It searches backwards from those states.
func (x *explorer) checkLiveness() {
	can := make([]bool, len(x.states))
	var list []int32
	for i, w := range x.states {
		if e := w.meta; x.topologies[e].Change == nil && x.topologies[e].before != 0 && w.adopted == [...]uint8{0, e, e, e, e} {
			can[i], list = true, append(list, int32(i))
		}
	}
	for i := 0; i < len(list); i++ {
		for _, from := range x.predecessors[list[i]] {
			if !can[from] {
				can[from], list = true, append(list, from)
			}
		}
	}
	if x.at = int32(slices.Index(can, false)); x.at >= 0 {
		x.fail("the change cannot finish")
	}
}
