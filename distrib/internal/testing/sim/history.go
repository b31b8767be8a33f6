package sim

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// history is what clients did, and what was wrong with it so far.
type history struct {
	check.History
	keys  map[string]*keyHistory
	named map[dotted]distrib.OpID
	dots  map[distrib.OpID]vclock.Dot
	// twice are writes that have got more than one dot, since they were tried at more than one node. That such a write may
	// come back is in docs/cluster.md.
	twice  map[distrib.OpID]bool
	values map[distrib.OpID]distrib.Value
	wrong  []string
	gaps   []gap

	steps []check.Step      // of keys that are linearizable
	pages map[string][]byte // of keys that were not linearizable
}

// keyHistory is of one key.
type keyHistory struct {
	index      map[distrib.OpID]int
	past       []bits // of each write, by index: all that its writer had seen, at once or by way of others
	acked      []acked
	reaped     []distrib.Sibling // by any node
	unpromoted bits              // of these, and what they had overwritten, when no owner had accepted a value of a register
}

// acked is a write that owners had acknowledged, each for itself, but so many at either end of the key at most.
type acked struct {
	op      distrib.OpID
	index   int
	began   time.Duration
	at      time.Duration
	lacking int
	epoch   uint64   // of the view under which it was written
	single  bool     // one end of a change had one copy only
	by      []uint64 // the owners that have it
}

// onlyCopyWiped reports whether one end of a change had one copy only, and a holder has lost its directory since: reads ask one end.
func (a *acked) onlyCopyWiped(w *world) bool {
	return a.single && slices.ContainsFunc(a.by, func(id uint64) bool { return w.nodes[id-1].wiped > a.began })
}

// gap is a write that an owner had acknowledged and lost in a crash, since it was not synced yet: acked[at] of key.
type gap struct {
	node uint64
	key  *keyHistory
	at   int
}

// bits is a set of small numbers.
type bits []uint64

func (b *bits) add(i int) {
	for len(*b) <= i/64 {
		*b = append(*b, 0)
	}
	(*b)[i/64] |= 1 << (i % 64)
}

func (b bits) has(i int) bool { return i/64 < len(b) && b[i/64]&(1<<(i%64)) != 0 }

func (b *bits) join(c bits) {
	for len(*b) < len(c) {
		*b = append(*b, 0)
	}
	for i, x := range c {
		(*b)[i] |= x
	}
}

func (h *history) of(key string) *keyHistory {
	if h.keys == nil {
		h.keys, h.named, h.dots, h.twice = map[string]*keyHistory{}, map[dotted]distrib.OpID{}, map[distrib.OpID]vclock.Dot{}, map[distrib.OpID]bool{}
		h.values = map[distrib.OpID]distrib.Value{}
	}
	k := h.keys[key]
	if k == nil {
		k = &keyHistory{index: map[distrib.OpID]int{}}
		h.keys[key] = k
	}
	return k
}

// closure is ops and all that their writers had seen.
func (k *keyHistory) closure(ops []distrib.OpID) (b bits) {
	for _, op := range ops {
		if i, ok := k.index[op]; ok { // else it is foreign, which check.Eventual says
			b.add(i)
			b.join(k.past[i])
		}
	}
	return b
}

// minted takes that a node has given a write a dot.
func (h *history) minted(r *core.PutRequest, reply *core.PutReply) {
	if reply.Sibling.Op != r.Op {
		return
	}
	h.dotted(r.Op, reply.Sibling.Dot)
}

// dotted takes that a write has got a dot.
func (h *history) dotted(op distrib.OpID, dot vclock.Dot) {
	if d, ok := h.dots[op]; ok && d != dot {
		h.twice[op] = true
	}
	h.dots[op] = dot
}

func (h *history) begin(x *writing) {
	k := h.of(x.Key)
	h.values[x.Op] = x.value
	k.index[x.Op] = len(k.past)
	k.past = append(k.past, k.closure(x.Read))
}

// owners is how many of places are a key's own.
func owners(places []quorum.Ack) (n int) {
	for _, p := range places {
		if p.FallbackFor == 0 {
			n++
		}
	}
	return n
}

// lacking is how many of the owners of a key are not in places, at the end where there are more.
func lacking(seats []ring.Replica, places []quorum.Ack) int {
	var old, next int
	for _, s := range seats {
		if !slices.Contains(places, quorum.Ack{Node: s.Node}) {
			old += int(s.Configs & ring.Outgoing / ring.Outgoing)
			next += int(s.Configs & ring.Incoming / ring.Incoming)
		}
	}
	return max(old, next)
}

func (h *history) acknowledged(w *world, x *writing, r *quorum.WriteResult) {
	if x.linear = r.Linearizable; x.linear {
		h.dotted(x.Op, r.Dot)
		return
	}
	k := h.of(x.Key)
	n := owners(r.Acks)
	if w.durable(n) {
		a := acked{x.Op, k.index[x.Op], x.began, w.now, lacking(x.view.Replicas(ring.TokenOf(x.key)), r.Acks), x.view.Epoch(), false, nil}
		a.single = n > 1 && a.lacking == ring.DefaultReplicas-1
		for _, p := range r.Acks {
			if p.FallbackFor == 0 {
				a.by = append(a.by, p.Node)
			}
		}
		k.acked = append(k.acked, a)
		for _, id := range a.by {
			if n := w.nodes[id-1]; n.died > x.began { // the answer was on its way
				h.crashed(w, n)
			}
		}
	}
	if len(r.Acks) < 2 && !w.durable(1) && x.Outcome == check.OK {
		x.Outcome = check.Unknown // one disk may lose it, as docs/cluster.md says
	}
}

// crashed takes that a node has lost what it had not synced, which is of the last second. Its reads count again once it was compared with one
// that is up. So they may miss a write that only one has who is down then, as docs/cluster.md says.
func (h *history) crashed(w *world, n *node) {
	if w.sync == core.SyncNow {
		return
	}
	for _, key := range w.keys {
		k := h.of(string(key))
		shown := k.shown(opsOf(must(n.replica().Read(key))))
		for i := range k.acked {
			a, g := &k.acked[i], gap{n.id, k, i}
			if a.at+time.Second > w.now && slices.Contains(a.by, n.id) && !shown.has(a.index) && !slices.Contains(h.gaps, g) {
				h.gaps = append(h.gaps, g)
				a.lacking++
			}
		}
	}
}

// compared takes that a node was compared with all others: it has again what it had lost.
func (h *history) compared(w *world, n *node) {
	h.gaps = slices.DeleteFunc(h.gaps, func(g gap) bool {
		if g.node == n.id {
			a := &g.key.acked[g.at]
			a.lacking--
			a.at = w.now // for reads from now on
		}
		return g.node == n.id
	})
}

// opsOf are the writes of a record.
func opsOf(r core.Record) (ops []distrib.OpID) {
	for _, v := range r {
		ops = append(ops, v.Op)
	}
	return ops
}

// end takes what became of a write.
func (h *history) end(w *world, x *writing) {
	if w.uses[x.Key] == eventual {
		h.Writes = append(h.Writes, x.Write)
		return
	}
	s := check.Step{Key: x.Key, Client: int(x.Op[7]), Call: int64(x.began), Return: check.LateReturn, Outcome: x.Outcome, Op: x.Op, Value: string(x.value.Data), Delete: x.value.Deleted, If: check.CausalMerge, Read: x.Read, FoundUnknown: true}
	if x.linear { // ordered like all others
		s.Return = int64(w.now)
	}
	h.steps = append(h.steps, s)
}

// read takes what a read by a node gave that had begun at some time, under a view: what enough owners had acknowledged by then must be shown.
// One that is cut off and taken out as dead does not know that others own its keys: what it holds itself does not count.
func (h *history) read(n *node, key []byte, began time.Duration, v *ring.View, r *quorum.ReadResult, ops []distrib.OpID) {
	w := n.w
	h.names(w, string(key), r.Record)
	if w.uses[string(key)] != eventual {
		return // it may be stale
	}
	h.Reads = append(h.Reads, check.Read{Key: string(key), Ops: ops})
	k := h.of(string(key))
	shown, asked := k.shown(ops), owners(r.Acks)
	if len(ops) == 0 { // who stands in and knows nothing does not count
		asked = len(r.Acks)
	}
	if v.Epoch() < n.out && slices.Contains(r.Acks, quorum.Ack{Node: n.id}) {
		asked--
	}
	for _, a := range k.acked {
		if a.at < began && asked > a.lacking && !shown.has(a.index) && !a.onlyCopyWiped(w) {
			h.violation(w, "stale: a read of %s at %v of epoch %d gave %s, but write %s was acknowledged by all but %d owners before", key, r.Acks, v.Epoch(), describe(r.Record), short(a.op), a.lacking)
		}
	}
}

// names checks that no dot is that of two writes, and that values are what was written.
func (h *history) names(w *world, key string, r core.Record) {
	for _, v := range r {
		d := dotted{key, v.Dot}
		if op, ok := h.named[d]; ok && op != v.Op {
			h.violation(w, "%s: dot %s names the writes %s and %s", key, v.Dot, short(op), short(v.Op))
		}
		h.named[d] = v.Op
	}
	for _, v := range r {
		if was := h.values[v.Op]; v.Value.Deleted != was.Deleted || string(v.Value.Data) != string(was.Data) {
			h.violation(w, "%s: a value is not what was written: %s", key, describe(r))
		}
	}
}

func (h *history) violation(w *world, format string, args ...any) {
	what := fmt.Sprintf(format, args...)
	w.trace("VIOLATION", 0, 0, what)
	h.wrong = append(h.wrong, what)
}

// short names an operation: its client, and which of its writes it is. Like shorts and describe it is formatted only where it is printed.
type short distrib.OpID

func (op short) String() string {
	return fmt.Sprintf("%d#%d", op[7], uint16(op[14])<<8|uint16(op[15]))
}

type shorts []distrib.OpID

func (ops shorts) String() string {
	var list []string
	for _, op := range ops {
		list = append(list, short(op).String())
	}
	return "[" + strings.Join(list, " ") + "]"
}

// describe names the versions of a record.
type describe core.Record

func (r describe) String() string {
	var list []string
	for _, v := range r {
		list = append(list, short(v.Op).String()+"="+v.Dot.String())
	}
	return "{" + strings.Join(list, " ") + "}"
}

// value takes what a write stores.
func (h *history) value(key string, op distrib.OpID, v distrib.Value) {
	h.of(key)
	h.values[op] = v
}

// step takes what became of a linearizable operation.
func (h *history) step(s check.Step) { h.steps = append(h.steps, s) }

// last takes that the last step was the read of a key at the end: it is later than all.
func (h *history) last() {
	x := &h.steps[len(h.steps)-1]
	x.Call, x.Return = check.LateReturn+1, check.LateReturn+2
}

// linearizable judges the histories of keys that are for linearizable operations.
func (h *history) linearizable(w *world) {
	h.excuse()
	m := check.Mixed(h.steps, h.twice, w.patience)
	w.stats.Twice += len(m.Duplicated)
	w.stats.Undecided += len(m.Undecided)
	for _, v := range m.Violations {
		h.violation(w, "%s", v)
		var page bytes.Buffer
		if h.pages == nil {
			h.pages = map[string][]byte{}
		}
		if err := check.Visualize(&page, h.steps, v.Key); err == nil {
			h.pages[v.Key] = page.Bytes()
		}
	}
}
