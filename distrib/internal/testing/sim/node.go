package sim

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hint"
	"github.com/cambiumdb/cambium/distrib/internal/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

const (
	patience = 500 * time.Millisecond // of coordinators
	goOn     = 3 * time.Second        // of requests for which nobody waits
)

// node is a member: its disk, and while it runs its process.
type node struct {
	w       *world
	id      uint64
	store   *storetest.Mem
	cached  *core.Topology // the last one that came from the metadata, on its disk too
	copies  []disk         // one from before each start but the last
	process *process       // nil: it does not run
	starts  int            // attempts to start that were begun
	gone    bool           // it has left the cluster, and was stopped
	died    time.Duration  // when its last process ended
	wiped   time.Duration  // when its directory was last lost, or brought back old
	out     uint64         // the epoch that began to take it out as dead, when what only it holds was lost; 0: none
	told    uint64         // the oldest epoch under which something goes on there, as others hear
	ahead   time.Duration  // its clock, when the run begins
	leapt   time.Duration  // by how much its clock has since, as all do
	drift   int64          // of its clock, in millionths
	// opinion is what it thinks of others.
	opinion map[uint64]core.Liveness
}

// disk is a copy of a node's.
type disk struct {
	store  *storetest.Mem
	cached *core.Topology
}

// add makes a node, which does not run yet.
func (w *world) add() *node {
	n := &node{w: w, id: uint64(len(w.nodes)) + 1, leapt: w.leapt, store: storetest.NewMem(), opinion: map[uint64]core.Liveness{}}
	w.nodes = append(w.nodes, n)
	if slices.Contains(w.kinds, skew) {
		n.ahead, n.drift = w.between(-maxAhead, maxAhead), int64(w.rng.IntN(1001)-500)
	}
	for len(w.cut) <= len(w.nodes) {
		w.cut = append(w.cut, nil)
	}
	for i := range w.cut {
		w.cut[i] = append(w.cut[i], make([]bool, len(w.cut)-len(w.cut[i]))...)
	}
	return n
}

func (n *node) name() string { return fmt.Sprintf("n%d", n.id) }

// clock is what the node's clock shows, since epoch. The other way about its timers are right: they are short.
func (n *node) clock(now time.Duration) time.Duration {
	return n.ahead + n.leapt + now + now/1_000_000*time.Duration(n.drift)
}

// process is one life of a node.
type process struct {
	w           *world
	n           *node
	dead        bool
	paused      bool
	queue       []func() // what a paused process will do
	calls       []*call  // that it was asked
	tasks       []*task
	handing     *task  // hands over hints
	working     *task  // does the node's part in a change of the topology
	part        string // which that is
	idle        bool   // it is done
	asking      bool   // for a newer topology
	left        bool   // the node is not of the cluster any more
	joined      bool   // it is new there
	store       *storetest.Mem
	births      *replica.ActorEpochs
	hybrid      *hlc.Clock
	data        *replica.Replica
	hints       *hint.Hints
	dirty       *antientropy.DirtySet
	compared    antientropy.RepairTracker
	coordinator *quorum.Coordinator
	linear      *linear.Coordinator
	refill      recovery.Rebuild
	registers   *recovery.Registers
	mover       *topology.Rebalancer
	topology    *core.Topology
}

// after has f called in d, if the process lives then, and once it goes on where it is paused.
func (p *process) after(d time.Duration, f func()) { p.w.schedule(d, p, f) }

func (p *process) do(f func()) {
	switch {
	case p.dead:
	case p.paused:
		p.queue = append(p.queue, f)
	default:
		f()
	}
}

// resume ends a pause: what has waited happens in its order.
func (p *process) resume() {
	p.paused = false
	for len(p.queue) > 0 && !p.dead {
		f := p.queue[0]
		p.queue = p.queue[1:]
		f()
	}
}

// start begins a life of the node, again and again until somebody knows of its last one, as node.begin does.
func (n *node) start() {
	n.starts++
	mine := n.starts
	var try func()
	try = func() {
		if n.process != nil || n.starts != mine {
			return
		}
		if !n.begin() {
			n.w.after(200*time.Millisecond, try)
		}
	}
	n.w.after(n.w.between(time.Millisecond, 100*time.Millisecond), try)
}

// begin finds the cluster, judges the disk by what others know, and starts a process on it. ok: one of them answered.
func (n *node) begin() (ok bool) {
	w, t := n.w, n.cached
	var told []*node
	for _, o := range w.nodes {
		if o == n || o.process == nil || o.process.paused || w.cut[n.id][o.id] || w.cut[o.id][n.id] {
			continue
		}
		told = append(told, o)
		if t == nil || o.process.topology.Epoch > t.Epoch {
			t = o.process.topology
		}
	}
	up := !w.meta.away && !w.cut[n.id][store]
	if up {
		t = w.meta.topology
	}
	found := must(recovery.Inspect(n.store))
	if t == nil || !up && len(told) == 0 {
		return false
	}
	joined := false
	i := slices.IndexFunc(slices.Concat(t.Members, t.Joining), func(m core.Member) bool { return m.ID == n.id })
	switch {
	case i < 0 && n.id < t.NextID: // it has left, and its operator did not get to stop it
		n.leave()
		return true
	case i < 0 && !up:
		return false
	case i < 0:
		mustNot(w.change(func(t *core.Topology) *core.Topology { return topology.AddNode(t, n.member()) }))
		t, joined = w.meta.topology, true
		i = len(t.Members) + len(t.Joining) - 1
	}
	run := slices.Concat(t.Members, t.Joining)[i].Incarnation
	for _, o := range told {
		run = max(run, must(recovery.PeerIncarnation(o.store, n.id)))
	}
	verdict := must(recovery.Decide(found, n.name(), recovery.ClusterInfo{ClusterID: "c", ID: n.id, Incarnation: run, HasPeers: true, ReapFloor: topology.ReapFloor(t)}))
	n.copies = append(n.copies, disk{n.store.Crash(n.store.Unsynced()), n.cached})
	if verdict.MoveAside {
		n.store = storetest.NewMem()
	}
	mustNot(recovery.MarkStarted(n.store, recovery.Identity{ClusterID: "c", ID: n.id, Name: n.name()}, verdict.Rebuild, w.sync))
	births := must(n.births(run))
	if up {
		n.publish(births.Incarnation())
		t = w.meta.topology
		n.cached = t
	}
	for _, o := range told {
		mustNot(recovery.RecordPeerIncarnation(o.store, n.id, births.Incarnation()))
	}
	w.trace("start", n.id, births.Incarnation(), verdict, t.Epoch)
	n.wire(births, verdict, t, joined)
	return true
}

func (n *node) births(known uint64) (*replica.ActorEpochs, error) {
	if mutants.Enabled(mutants.ReuseActorEpochs) {
		known = 0
		mustNot(n.store.Apply([]core.Op{{Key: append([]byte{byte(core.SpaceMeta)}, "run"...), Delete: true}}, core.SyncNow))
	}
	return replica.NextIncarnation(n.store, known)
}

// wire makes the parts of a process as node.work does, and starts what goes on in the background.
func (n *node) wire(births *replica.ActorEpochs, verdict recovery.Decision, t *core.Topology, joined bool) {
	w := n.w
	if mutants.Enabled(mutants.LoseAcceptorState) {
		mustNot(n.store.DeleteRange([]byte{byte(core.SpaceRegister)}, []byte{byte(core.SpaceRegister) + 1}, core.SyncNow))
	}
	p := &process{w: w, n: n, births: births, refill: verdict.Rebuild, topology: t, joined: joined, store: n.store}
	p.hybrid = hlc.New(p.now)
	p.registers = must(recovery.OpenRegisters(n.store))
	p.data = replica.New(replica.Options{Store: n.store, Prefix: core.DataPrefix(), Node: n.id, ActorEpochs: births})
	p.hints = must(hint.Open(hint.Options{Store: n.store, Node: n.id, ActorEpochs: births}))
	p.dirty = must(antientropy.OpenDirty(n.store, func() time.Time { return time.Unix(0, int64(w.now)) }))
	if verdict.Dirty {
		own, _ := p.stretches(antientropy.TokenRange{Last: math.MaxUint64})
		for _, s := range own {
			mustNot(p.dirty.MarkRange(antientropy.TokenRange{First: s.First.Hi, Last: s.Last.Hi}))
		}
	}
	p.mover = must(topology.New(topology.Options{
		Self: n.id, Store: n.store, Replica: p.data, Hints: p.hints, Dirty: p.dirty, Meta: fromMeta{p}, Transport: background{p},
		Liveness: func(id uint64) core.Liveness { return n.opinion[id] }, QueryStage: p.askStage, PersistEpoch: p.registers.RaiseFence,
		Rebuilt: func() bool { return p.refill == recovery.RebuildNone && p.registers.RejoinEpoch() == 0 }, Rate: math.MaxInt64, Serial: true,
		ReapAfter: reapAfter, Now: p.now, OnReap: p.reaped,
	}))
	mustNot(p.mover.Adopt(t))
	rt := coordinator.NewRuntime(coordinator.Options{
		Self: n.id, View: p.mover.View, CanServe: p.mover.CanServe, Transport: transport{p}, Liveness: func(id uint64) core.Liveness { return n.opinion[id] },
		ReplicaTimeout: patience, BackgroundTimeout: goOn, MarkDirty: p.unfinished,
		Clock: clock{p}, Go: func(f func()) { p.after(w.between(0, 200*time.Microsecond), f) },
	})
	p.linear = linear.New(rt, linear.Options{Registers: transport{p}, Incarnation: births.Incarnation(), HLC: p.hybrid})
	p.coordinator = quorum.New(rt, quorum.Options{Linear: p.linear, SyncAsync: p.settle, CanAcceptWrites: p.mover.CanAcceptWrites, AsyncLocalCalls: w.chance(500)})
	n.process = p
	for _, o := range w.nodes {
		if o != n {
			n.opinion[o.id] = core.Up
			w.opine(n, o)
			w.opine(o, n)
		}
	}
	n.hear()
	p.every(time.Second, p.wakeHints)
	p.every(time.Second, func() { n.told = p.mover.OldestEpoch() })
	p.every(time.Second, p.spread)
	p.after(w.between(0, 100*time.Millisecond), p.restore)
	p.after(w.between(time.Millisecond, 100*time.Millisecond), p.keepComparing)
	p.after(w.between(0, 100*time.Millisecond), p.work)
	p.after(w.between(0, 250*time.Millisecond), p.drive)
	if w.reaps {
		p.after(reapAfter, p.reap)
	}
	p.every(900*time.Millisecond, func() { mustNot(p.store.Apply(nil, core.SyncNow)) })
}

// leave ends the node for good.
func (n *node) leave() {
	n.gone = true
	n.w.stats.Left++
	n.kill(n.store.Unsynced())
}

// publish tells the metadata of a start, unless it knows.
func (n *node) publish(run uint64) {
	m := n.member()
	m.Incarnation = run
	if _, changed := topology.RecordStart(n.w.meta.topology, m); !changed {
		return // as nearly always: the stored one need not be decoded
	}
	mustNot(n.w.change(func(t *core.Topology) *core.Topology {
		if next, changed := topology.RecordStart(t, m); changed {
			return next
		}
		return nil
	}))
}

// spread hears of the starts of others, as node.meet does, and tells the metadata of the own one, as node.publish does.
func (p *process) spread() {
	w := p.w
	for _, o := range w.nodes {
		if q := o.process; q != nil && q != p && !q.paused && !w.cut[o.id][p.n.id] {
			mustNot(recovery.RecordPeerIncarnation(p.store, o.id, q.births.Incarnation()))
		}
	}
	if !w.meta.away && !w.cut[p.n.id][store] {
		p.n.publish(p.births.Incarnation())
	}
}

// every calls f now and then, at least once in a period.
func (p *process) every(period time.Duration, f func()) {
	p.after(p.w.between(period/2, period), func() {
		f()
		p.every(period, f)
	})
}

// kill ends the process. Of what its disk had not synced, the first keep changes are left.
func (n *node) kill(keep int) {
	p := n.process
	n.starts++ // an attempt to start that is under way ends
	n.store, n.died = n.store.Crash(keep), n.w.now
	n.w.history.crashed(n.w, n)
	if p == nil {
		return
	}
	p.dead, n.process = true, nil
	for len(p.tasks) > 0 {
		p.tasks[0].stop()
	}
	for _, c := range p.calls {
		if !n.w.cut[n.id][c.from.n.id] {
			c.end(n.w.delay(), nil, errBroken)
		}
	}
	for _, o := range n.w.nodes {
		n.w.opine(o, n)
	}
}

// opine has a node change its opinion of another as it learns of it.
func (w *world) opine(n, of *node) {
	if n == of {
		return
	}
	w.after(w.between(100*time.Millisecond, 2500*time.Millisecond), func() {
		is := core.Up
		if p := of.process; p == nil || p.paused || w.cut[n.id][of.id] || w.cut[of.id][n.id] {
			is = []core.Liveness{core.Suspect, core.Down, core.Down}[w.rng.IntN(3)]
		}
		n.think(of.id, is)
		if is == core.Suspect {
			w.opine(n, of)
		}
	})
}

// think sets an opinion. Who is back gets what was kept for him.
func (n *node) think(of uint64, is core.Liveness) {
	if n.opinion[of] == is {
		return
	}
	n.w.trace("thinks", n.id, of, is)
	n.opinion[of] = is
	if p := n.process; p != nil {
		p.after(0, p.wakeHints)
	}
}

// sent is when this process sends what it sends now.
func (p *process) sent() core.NodeTime {
	return core.NodeTime{Incarnation: p.births.Incarnation(), Uptime: p.w.now}
}

// unfinished notes that the nodes of a key may differ.
func (p *process) unfinished(key []byte) { mustNot(p.dirty.Mark(ring.TokenOf(key).Hi)) }

// wrote takes that a write of another node is done, as node.wrote does.
func (p *process) wrote(from uint64, sent core.NodeTime, key []byte) {
	if p.compared.MayHaveMissed(from, sent, key) {
		p.w.trace("late", p.n.id, from)
		p.unfinished(key)
	}
}

// The methods that follow carry out requests, as node's handler does.

func (p *process) put(r *core.PutRequest) (*core.PutReply, error) {
	sync := r.Sync
	if mutants.Enabled(mutants.AckWithoutSync) {
		sync = core.SyncLater
	}
	if r.HintFor != 0 {
		if err := p.mover.CanAcceptWrites(); err != nil {
			return nil, err
		}
		q := *r
		q.Sync = sync
		reply, err := p.hints.Put(&q)
		if err == nil {
			p.w.history.minted(r, reply)
		}
		return reply, err
	}
	w, err := p.data.Put(r.Key, replica.Write{Op: r.Op, Past: r.Past, Value: r.Value, Sync: sync, Retried: r.Retried})
	if err != nil {
		return nil, err
	}
	reply := &core.PutReply{Sibling: w.Sibling, Siblings: w.Siblings}
	p.w.history.minted(r, reply)
	return reply, nil
}

func (p *process) startMerge(r *core.MergeRequest, done func(error)) {
	if r.HintFor != 0 || r.Sync != core.SyncNow {
		done(p.merge(r, r.Sync))
		return
	}
	if err := p.merge(r, core.SyncLater); err != nil {
		done(err)
		return
	}
	p.settle(done)
}

func (p *process) merge(r *core.MergeRequest, sync core.Sync) error {
	p.w.history.zombies(p.n, r.Key, r.Record)
	q := *r
	if q.Sync = sync; mutants.Enabled(mutants.AckWithoutSync) {
		q.Sync = core.SyncLater
	}
	if r.HintFor != 0 {
		if err := p.mover.CanAcceptWrites(); err != nil {
			return err
		}
		return p.hints.Merge(&q)
	}
	_, err := p.data.Merge(q.Key, q.Record, q.Sync)
	return err
}

func (p *process) read(r *core.ReadRequest) (*core.ReadReply, error) {
	var record core.Record
	var err error
	switch {
	case r.HintFor != 0:
		record, err = p.hints.Read(r)
	case p.refill != recovery.RebuildNone && !r.AllowIncomplete && !mutants.Enabled(mutants.ReadDuringRebuild):
		return nil, fmt.Errorf("node %s is being refilled: %w", p.n.name(), core.ErrRefused)
	default:
		held, err := p.data.Get(r.Key)
		if r.Digest {
			return &core.ReadReply{Dots: vclock.Dots(held.Record), Linearizable: held.Linearizable}, err
		}
		return &core.ReadReply{Record: held.Record, Linearizable: held.Linearizable}, err
	}
	if r.Digest {
		return &core.ReadReply{Dots: vclock.Dots(record)}, err
	}
	return &core.ReadReply{Record: record}, err
}

// settle makes what was stored durable soon, unless the node crashes right before: then others may have what it has not.
func (p *process) settle(done func(error)) {
	w := p.w
	p.after(w.between(0, w.device), func() {
		switch {
		case !w.healing && w.chance(2) && slices.Contains(w.kinds, crash):
			w.trace("crash", p.n.id, 0)
			w.stats.Faults[crash]++
			w.die(p.n, 0, w.between(50*time.Millisecond, w.lasts))
		case mutants.Enabled(mutants.AckWithoutSync):
			done(nil)
		default:
			done(p.data.Sync())
		}
	})
}

// owners are the nodes of a key.
func (w *world) owners(key []byte) (list []*node) {
	for _, s := range w.meta.view.Replicas(ring.TokenOf(key)) {
		list = append(list, w.nodes[s.Node-1])
	}
	return list
}

// here are the nodes that have not left.
func (w *world) here() []*node {
	return slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return n.gone })
}

// view is where keys lie for what begins now.
func (p *process) view() *ring.View {
	v, release := p.mover.View()
	release()
	return v
}

// whole reports whether a node runs and its reads count.
func (n *node) whole() bool {
	return n.process != nil && !n.process.paused && n.process.refill == recovery.RebuildNone && n.process.registers.RejoinEpoch() == 0
}

func (w *world) allWhole() bool {
	return !slices.ContainsFunc(w.here(), func(n *node) bool { return !n.whole() })
}

// must and mustNot are for what cannot fail: the store is in memory.
func must[T any](v T, err error) T {
	mustNot(err)
	return v
}

func mustNot(err error) {
	if err != nil {
		panic(err)
	}
}
