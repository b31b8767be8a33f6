package topology

import (
	"flag"
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

var wide = flag.Bool("wide", false, "TestExploreStages: any node coordinates, which makes millions of states")

// TestExploreStages goes through all histories of one key that moves from n1 n2 n3 to n2 n3 n4. Nodes hear of epochs late, or skip them.
// n1 (with -wide: any node) makes one strict write at W=2, and then strict reads at R=2; their requests come in any order, or never.
// One node crashes and is back, another may take the change over then, and it may be aborted. It wants that
//
//   - every read that begins after the write was acknowledged meets it;
//   - who removes it leaves it with a majority of the owners, even without handing it over;
//   - from every state the change can come to its end without an abort or a crash.
//
// Plan, Step, Abort, takenOver, pieces and views are the real ones. Coordinators, stores, and the copying and removing of a Mover are a model.
func TestExploreStages(t *testing.T) {
	for _, scope := range []struct {
		name   string
		change Change
		dead   uint64 // is taken for dead, and goes on all the same
	}{
		{"join", Change{Kind: Join, Node: "n4"}, 0},
		{"replace the dead", Change{Kind: Replace, Node: "n1", Replacement: "n4"}, 1},
	} {
		t.Run(scope.name, func(t *testing.T) {
			x := newExplorer(t, scope.change, scope.dead)
			x.explore()
			x.allCanEnd()
			t.Logf("%d states, %d topologies", len(x.worlds), len(x.eras)-1)
			for _, what := range []string{"acknowledges", "copies", "removes", "answers nothing", "crashes", "takes over", "aborts"} {
				require.True(t, x.happened[what], "nobody ever %s", what)
			}
		})
	}
}

const (
	newcomer = 4 // the last node
	majority = 2
)

// nodeSet has a bit for each node.
type nodeSet uint8

func (s nodeSet) has(n uint8) bool { return s&(1<<n) != 0 }
func (s nodeSet) quorum() bool     { return bits.OnesCount8(uint8(s)) >= majority }

// world is a state. Topologies are indexes of explorer.eras; 0 is none.
type world struct {
	meta           uint8
	heard          [newcomer + 1]uint8 // by node
	holds          nodeSet             // the write, durably
	copied         nodeSet             // whom the newcomer has asked in its stage
	unsynced       bool                // that has brought it the write
	done           nodeSet             // with their part in their stage
	write, read    flight
	acked, crashed bool
}

// flight is an operation.
type flight struct {
	by, view uint8   // 0: none is under way
	answered nodeSet // of a write: stored it; of a read: had nothing
}

// era is a topology, and what it says of the key.
type era struct {
	*core.Topology
	before           uint8
	part             string
	old, next, reads nodeSet // next is old where nothing changes
	sources          nodeSet // of the newcomer
	aborted, taken   uint8
}

// event is how a state was reached first.
type event struct {
	from int32
	node uint8
	what string
}

type explorer struct {
	t     *testing.T
	token ring.Token
	eras  []*era
	// What the real code has said is kept, by what it was asked.
	views    map[[3]uint8]*views
	admitted map[[3]uint8]bool
	stepped  map[world]uint8
	after    map[uint8]uint8

	worlds   []world
	index    map[world]int32
	reached  []event
	into     [][]int32 // from which states, by no abort and no crash
	at       int32
	happened map[string]bool
}

func newExplorer(t *testing.T, c Change, dead uint64) *explorer {
	x := &explorer{
		t: t, eras: []*era{nil}, views: map[[3]uint8]*views{}, admitted: map[[3]uint8]bool{}, stepped: map[world]uint8{},
		after: map[uint8]uint8{}, index: map[world]int32{}, happened: map[string]bool{},
	}
	first := &core.Topology{ClusterID: "c", Epoch: 1, Replicas: 3, Members: members(1, 2, 3), Joining: members(newcomer)}
	plan, err := NewPlan(first, []Change{c}, func(n uint64) bool { return n == dead })
	require.NoError(t, err)
	committed := plan.Commit(2)
	view, err := ViewOf(committed)
	require.NoError(t, err)
	for i := 0; i == 0 || !slices.Contains(view.Replicas(x.token), ring.Replica{Node: 1, Configs: ring.Outgoing}); i++ {
		require.Less(t, i, 1000, "n1 loses no key")
		x.token = ring.TokenOf(keyOf(i))
	}
	e := x.addEra(first, 0)
	x.after[e] = x.addEra(committed, e)
	x.reach(world{meta: e, heard: [...]uint8{0, e, e, e, e}}, 0, "")
	return x
}

func (x *explorer) addEra(t *core.Topology, before uint8) uint8 {
	e := &era{Topology: t, before: before, part: partOf(t)}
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
	id := uint8(len(x.eras))
	require.NotZero(x.t, id, "too many topologies")
	x.eras = append(x.eras, e)
	if t.Change == nil {
		return id
	}
	if next, err := Abort(t, t.Change.ID); err == nil {
		e.aborted = x.addEra(next, id)
	}
	if t.Change.Driver == 2 {
		e.taken = x.addEra(takenOver(t, 3), id)
	}
	list, err := pieces(t, newcomer)
	require.NoError(x.t, err)
	for _, p := range list {
		if p.first <= x.token.Hi && x.token.Hi <= p.last && (t.Change.Stage == core.StageStream || t.Change.Stage == core.StageVerify) {
			for _, n := range p.from {
				e.sources |= 1 << n
			}
		}
	}
	return id
}

// explore goes breadth first, so a history that is wrong is a shortest one.
func (x *explorer) explore() {
	for ; int(x.at) < len(x.worlds); x.at++ {
		w := x.worlds[x.at]
		x.drive(w)
		for n := uint8(1); n <= newcomer; n++ {
			x.hear(w, n)
			x.write(w, n)
			x.read(w, n)
			x.copy(w, n)
			x.sweep(w, n)
			x.crash(w, n)
		}
	}
}

func (x *explorer) reach(w world, node uint8, what string) {
	i, known := x.index[w]
	if !known {
		i = int32(len(x.worlds))
		x.index[w], x.happened[what] = i, true
		x.worlds, x.reached, x.into = append(x.worlds, w), append(x.reached, event{x.at, node, what}), append(x.into, nil)
	}
	if what != "aborts" && w.crashed == x.worlds[x.at].crashed {
		x.into[i] = append(x.into[i], x.at)
	}
}

// fail tells the history of the state that is looked at.
func (x *explorer) fail(format string, args ...any) {
	var lines []string
	for i := x.at; i > 0; i = x.reached[i].from {
		e, w := x.reached[i], x.worlds[i]
		who, has := "the driver", x.eras[w.meta]
		if e.node != 0 {
			who, has = fmt.Sprintf("n%d", e.node), x.eras[w.heard[e.node]]
		}
		lines = append(lines, fmt.Sprintf("%s %s (epoch %d: %s)", who, e.what, has.Epoch, has.part))
	}
	slices.Reverse(lines)
	x.t.Fatalf("%s, after\n%s", fmt.Sprintf(format, args...), strings.Join(lines, "\n"))
}

// viewsOf are those of a node, with its operations under way.
func (x *explorer) viewsOf(w world, n uint8) *views {
	key := [3]uint8{2: w.heard[n]}
	for i, f := range [...]flight{w.write, w.read} {
		if f.by == n {
			key[i] = f.view
		}
	}
	v := x.views[key]
	if v != nil {
		return v
	}
	v = &views{}
	for i, e := range key {
		if e == 0 {
			continue
		}
		_, err := v.adopt(x.eras[e].Topology)
		require.NoError(x.t, err)
		if i < 2 {
			v.enter()
		}
	}
	x.views[key] = v
	return v
}

func (x *explorer) serves(w world, n uint8) bool {
	return (n == 1 || *wide) && x.viewsOf(w, n).current.Load().serve[uint64(n)]
}

// admits reports whether n takes a request that was sent under a view.
func (x *explorer) admits(w world, n, from, view uint8) bool {
	key := [3]uint8{w.heard[n], from, view}
	ok, known := x.admitted[key]
	if !known {
		release, err := x.viewsOf(w, n).admit(uint64(from), x.eras[view].Epoch)
		if ok = err == nil; ok {
			release()
		}
		x.admitted[key] = ok
	}
	return ok || n == from
}

func (x *explorer) drive(w world) {
	e, next := x.eras[w.meta], x.after[w.meta]
	if e.Change != nil {
		next = x.step(world{meta: w.meta, heard: w.heard, done: w.done, write: flight{by: w.write.by, view: w.write.view}, read: flight{by: w.read.by, view: w.read.view}})
	}
	if w.meta = next; next != 0 {
		x.reach(w, 0, "goes on")
	}
	if w.meta = e.aborted; e.aborted != 0 {
		x.reach(w, 0, "aborts")
	}
}

// step is what Step makes of the reports of all; 0: it waits. Who has nothing to do for the key is done at once.
func (x *explorer) step(w world) uint8 {
	if next, known := x.stepped[w]; known {
		return next
	}
	reports := map[uint64]nodeReport{}
	for n := uint8(1); n <= newcomer; n++ {
		e := x.eras[w.heard[n]]
		r := nodeReport{Epoch: e.Epoch, OldestEpoch: x.viewsOf(w, n).oldest()}
		if e.Change != nil {
			r.Change, r.Stage, r.Done = e.Change.ID, e.Change.Stage, w.done.has(n) || !e.gives(n) && !e.drops(n)
		}
		reports[uint64(n)] = r
	}
	x.stepped[w] = 0
	if next, _ := stepChange(x.eras[w.meta].Topology, reports); next != nil {
		if x.after[w.meta] == 0 {
			x.after[w.meta] = x.addEra(next, w.meta)
		}
		x.stepped[w] = x.after[w.meta]
	}
	return x.stepped[w]
}

func (e *era) gives(n uint8) bool { return n == newcomer && e.sources != 0 }
func (e *era) drops(n uint8) bool { return !(e.old | e.next).has(n) }

func (x *explorer) hear(w world, n uint8) {
	for e := w.meta; e != w.heard[n]; e = x.eras[e].before {
		next := w
		if next.heard[n] = e; x.eras[e].part != x.eras[w.heard[n]].part {
			if next.done &^= 1 << n; n == newcomer {
				next.copied = 0
			}
		}
		x.reach(next, n, "hears")
	}
}

func (x *explorer) write(w world, n uint8) {
	f := w.write
	if f.view == 0 {
		if !w.acked && x.serves(w, n) {
			w.write = flight{by: n, view: w.heard[n]}
			x.reach(w, n, "begins the write")
		}
		return
	}
	e := x.eras[f.view]
	if f.by == n {
		next, what := w, "gives the write up"
		next.write = flight{}
		if next.acked = (f.answered & e.old).quorum() && (f.answered & e.next).quorum(); next.acked {
			what = "acknowledges"
		} else {
			next.holds, next.unsynced = 0, false // nothing is promised of it: the next one is watched
		}
		x.reach(next, n, what)
	}
	if !e.drops(n) && !f.answered.has(n) && x.admits(w, n, f.by, f.view) {
		w.holds |= 1 << n
		w.write.answered |= 1 << n
		x.reach(w, n, "stores")
	}
}

// read has no event for an answer with the write: that read is right, and ends.
func (x *explorer) read(w world, n uint8) {
	f := w.read
	if f.by == 0 {
		if w.acked && x.serves(w, n) {
			w.read = flight{by: n, view: w.heard[n]}
			x.reach(w, n, "begins a read")
		}
		return
	}
	if f.by == n {
		next := w
		next.read = flight{}
		x.reach(next, n, "ends the read")
	}
	if (x.eras[f.view].reads &^ w.holds &^ f.answered).has(n) && x.admits(w, n, f.by, f.view) {
		if w.read.answered |= 1 << n; w.read.answered.quorum() {
			x.fail("n%d answers nothing too: the read misses the write", n)
		}
		x.reach(w, n, "answers nothing")
	}
}

// copy has the newcomer ask its sources one after another, and sync behind the last. Unlike an exchange it gives them nothing.
func (x *explorer) copy(w world, n uint8) {
	e := x.eras[w.heard[n]]
	if !e.gives(n) || w.done.has(n) {
		return
	}
	from := uint8(bits.TrailingZeros8(uint8(e.sources &^ w.copied)))
	if !x.admits(w, from, n, w.heard[n]) {
		return
	}
	w.unsynced = w.unsynced || w.holds.has(from) && !w.holds.has(n)
	if w.copied |= 1 << from; w.copied == e.sources {
		if w.unsynced {
			w.holds |= 1 << n
		}
		w.done, w.copied, w.unsynced = w.done|1<<n, 0, false
	}
	x.reach(w, n, "copies")
}

func (x *explorer) sweep(w world, n uint8) {
	e := x.eras[w.heard[n]]
	if !e.drops(n) || w.done.has(n) {
		return
	}
	for owner := uint8(1); owner <= newcomer; owner++ {
		if w.holds.has(n) && e.reads.has(owner) && !x.admits(w, owner, n, w.heard[n]) {
			return // handOver fails
		}
	}
	if w.acked && w.holds.has(n) && !(w.holds & e.reads).quorum() {
		x.fail("n%d removes what most owners lack", n)
	}
	w.holds &^= 1 << n
	w.unsynced = w.unsynced && n != newcomer
	if e.Change != nil {
		w.done |= 1 << n
	}
	x.reach(w, n, "removes")
}

// crash takes from a node what is not synced. That its operations end, and that it does nothing for a time, may happen anyway.
func (x *explorer) crash(w world, n uint8) {
	if w.crashed || w.write.by == n || w.read.by == n {
		return
	}
	w.crashed = true
	switch e := x.eras[w.meta]; {
	case n == newcomer && w.copied != 0:
		w.copied, w.unsynced = 0, false
		x.reach(w, n, "crashes")
	case e.taken != 0 && e.Change.Driver == uint64(n):
		w.meta = e.taken
		x.reach(w, 0, "takes over")
	}
}

// allCanEnd goes back from the states in which all have heard that the change is over.
func (x *explorer) allCanEnd() {
	can := make([]bool, len(x.worlds))
	var list []int32
	for i, w := range x.worlds {
		if e := w.meta; x.eras[e].Change == nil && x.eras[e].before != 0 && w.heard == [...]uint8{0, e, e, e, e} {
			can[i], list = true, append(list, int32(i))
		}
	}
	for i := 0; i < len(list); i++ {
		for _, from := range x.into[list[i]] {
			if !can[from] {
				can[from], list = true, append(list, from)
			}
		}
	}
	if x.at = int32(slices.Index(can, false)); x.at >= 0 {
		x.fail("the change cannot end")
	}
}
