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

// history records the clients' operations and the violations found so far.
type history struct {
	check.History
	keys    map[string]*keyHistory
	opByDot map[keyDot]distrib.OpID
	dots    map[distrib.OpID]vclock.Dot
	// duplicated holds the writes that received more than one dot, because they were attempted on
	// more than one node. It is a documented limitation that such a write can resurface.
	duplicated     map[distrib.OpID]bool
	values         map[distrib.OpID]distrib.Value
	violations     []string
	unsyncedLosses []unsyncedLoss

	steps []check.Step      // operations on linearizable keys
	pages map[string][]byte // HTML visualizations of the keys that were not linearizable
}

// keyHistory is the history of one key. It numbers the key's writes.
type keyHistory struct {
	index  map[distrib.OpID]int
	past   []bitset // for each write, the writes that it had seen, directly or transitively
	acked  []ackedWrite
	reaped []distrib.Sibling // tombstones that any node has reaped
	// Reaped tombstones and the writes that they overwrote, if no owner had accepted a register
	// value at the time.
	unpromoted bitset
}

// ackedWrite is an acknowledged write. The missing field counts the owners that do not have it.
// During a topology change, that is the larger of the counts for the old and the new owners.
type ackedWrite struct {
	op         distrib.OpID
	index      int
	began      time.Duration
	at         time.Duration
	missing    int
	epoch      uint64   // epoch of the view that the write used
	singleCopy bool     // the old or the new owners had only one copy
	holders    []uint64 // owners that acknowledged the write
}

// onlyCopyWiped reports whether the old or the new owners had only one copy of the write, and a
// holder has since lost its directory. Reads go to only one of the two sets, so they may then miss
// the write.
func (a *ackedWrite) onlyCopyWiped(w *world) bool {
	return a.singleCopy && slices.ContainsFunc(a.holders, func(id uint64) bool { return w.nodes[id-1].wiped > a.began })
}

// unsyncedLoss records that a node acknowledged the write key.acked[at], but lost it in a crash
// before syncing it.
type unsyncedLoss struct {
	node uint64
	key  *keyHistory
	at   int
}

// bitset is a set of small integers.
type bitset []uint64

func (b *bitset) add(i int) {
	for len(*b) <= i/64 {
		*b = append(*b, 0)
	}
	(*b)[i/64] |= 1 << (i % 64)
}

func (b bitset) has(i int) bool { return i/64 < len(b) && b[i/64]&(1<<(i%64)) != 0 }

func (b *bitset) union(c bitset) {
	for len(*b) < len(c) {
		*b = append(*b, 0)
	}
	for i, x := range c {
		(*b)[i] |= x
	}
}

func (h *history) of(key string) *keyHistory {
	if h.keys == nil {
		h.keys, h.opByDot, h.dots, h.duplicated = map[string]*keyHistory{}, map[keyDot]distrib.OpID{}, map[distrib.OpID]vclock.Dot{}, map[distrib.OpID]bool{}
		h.values = map[distrib.OpID]distrib.Value{}
	}
	k := h.keys[key]
	if k == nil {
		k = &keyHistory{index: map[distrib.OpID]int{}}
		h.keys[key] = k
	}
	return k
}

// closure returns ops and all writes that they had seen.
func (k *keyHistory) closure(ops []distrib.OpID) (b bitset) {
	for _, op := range ops {
		if i, ok := k.index[op]; ok { // check.Eventual reports unknown IDs
			b.add(i)
			b.union(k.past[i])
		}
	}
	return b
}

// recordPut records the dot that a replica assigned to a put.
func (h *history) recordPut(r *core.PutRequest, reply *core.PutReply) {
	if reply.Sibling.Op != r.Op {
		return
	}
	h.recordDot(r.Op, reply.Sibling.Dot)
}

// recordDot records a write's dot, and notes if the write already had a different one.
func (h *history) recordDot(op distrib.OpID, dot vclock.Dot) {
	if d, ok := h.dots[op]; ok && d != dot {
		h.duplicated[op] = true
	}
	h.dots[op] = dot
}

func (h *history) begin(x *writeOp) {
	k := h.of(x.Key)
	h.values[x.Op] = x.value
	k.index[x.Op] = len(k.past)
	k.past = append(k.past, k.closure(x.Read))
}

// countOwners returns how many of the acknowledgments came from owners rather than fallbacks.
func countOwners(acks []quorum.Ack) (n int) {
	for _, p := range acks {
		if p.FallbackFor == 0 {
			n++
		}
	}
	return n
}

// countMissingOwners returns how many owners did not acknowledge. For a joint view, it returns the
// larger of the counts for the old and the new owners.
func countMissingOwners(replicas []ring.Replica, acks []quorum.Ack) int {
	var old, next int
	for _, s := range replicas {
		if !slices.Contains(acks, quorum.Ack{Node: s.Node}) {
			old += int(s.Configs & ring.Outgoing / ring.Outgoing)
			next += int(s.Configs & ring.Incoming / ring.Incoming)
		}
	}
	return max(old, next)
}

func (h *history) acknowledged(w *world, x *writeOp, r *quorum.WriteResult) {
	if x.linear = r.Linearizable; x.linear {
		h.recordDot(x.Op, r.Dot)
		return
	}
	k := h.of(x.Key)
	n := countOwners(r.Acks)
	if w.durable(n) {
		a := ackedWrite{x.Op, k.index[x.Op], x.began, w.now, countMissingOwners(x.view.Replicas(ring.TokenOf(x.key)), r.Acks), x.view.Epoch(), false, nil}
		a.singleCopy = n > 1 && a.missing == ring.DefaultReplicas-1
		for _, p := range r.Acks {
			if p.FallbackFor == 0 {
				a.holders = append(a.holders, p.Node)
			}
		}
		k.acked = append(k.acked, a)
		for _, id := range a.holders {
			if n := w.nodes[id-1]; n.died > x.began { // the node died while its reply was in flight
				h.crashed(w, n)
			}
		}
	}
	if len(r.Acks) < 2 && !w.durable(1) && x.Outcome == check.OK {
		x.Outcome = check.Unknown // a single copy may be lost, as documented
	}
}

// crashed records the acknowledged writes from the last second that node n lost in a crash. The
// node serves reads again after a repair with any one live replica. Reads may therefore miss a
// write whose only other holder is down, which is a documented limitation.
func (h *history) crashed(w *world, n *node) {
	if w.sync == core.SyncNow {
		return
	}
	for _, key := range w.keys {
		k := h.of(string(key))
		shown := k.covered(opsOf(must(n.replica().Read(key))))
		for i := range k.acked {
			a, g := &k.acked[i], unsyncedLoss{n.id, k, i}
			if a.at+time.Second > w.now && slices.Contains(a.holders, n.id) && !shown.has(a.index) && !slices.Contains(h.unsyncedLosses, g) {
				h.unsyncedLosses = append(h.unsyncedLosses, g)
				a.missing++
			}
		}
	}
}

// repaired records that node n has been repaired against all other replicas, and so has its lost
// writes back.
func (h *history) repaired(w *world, n *node) {
	h.unsyncedLosses = slices.DeleteFunc(h.unsyncedLosses, func(g unsyncedLoss) bool {
		if g.node == n.id {
			a := &g.key.acked[g.at]
			a.missing--
			a.at = w.now // only later reads must see the write
		}
		return g.node == n.id
	})
}

// opsOf returns the operation IDs of a record's siblings.
func opsOf(r core.Record) (ops []distrib.OpID) {
	for _, v := range r {
		ops = append(ops, v.Op)
	}
	return ops
}

// end records the final outcome of an eventual write.
func (h *history) end(w *world, x *writeOp) {
	if w.modes[x.Key] == eventual {
		h.Writes = append(h.Writes, x.Write)
		return
	}
	s := check.Step{Key: x.Key, Client: int(x.Op[7]), Call: int64(x.began), Return: check.LateReturn, Outcome: x.Outcome, Op: x.Op, Value: string(x.value.Data), Delete: x.value.Deleted, If: check.CausalMerge, Read: x.Read, FoundUnknown: true}
	if x.linear { // the register ordered it like a linearizable write
		s.Return = int64(w.now)
	}
	h.steps = append(h.steps, s)
}

// read records a read that node n coordinated under view v. It checks that the read returned every
// write that enough owners had acknowledged before the read began. A partitioned node that is being
// removed as dead does not know the new owners, so its own replica does not count toward the read.
func (h *history) read(n *node, key []byte, began time.Duration, v *ring.View, r *quorum.ReadResult, ops []distrib.OpID) {
	w := n.w
	h.checkVersions(w, string(key), r.Record)
	if w.modes[string(key)] != eventual {
		return // eventual reads of a linearizable key may be stale
	}
	h.Reads = append(h.Reads, check.Read{Key: string(key), Ops: ops})
	k := h.of(string(key))
	shown, asked := k.covered(ops), countOwners(r.Acks)
	if len(ops) == 0 { // empty fallbacks must not count, so treat every ack as an owner's
		asked = len(r.Acks)
	}
	if v.Epoch() < n.removedEpoch && slices.Contains(r.Acks, quorum.Ack{Node: n.id}) {
		asked--
	}
	for _, a := range k.acked {
		if a.at < began && asked > a.missing && !shown.has(a.index) && !a.onlyCopyWiped(w) {
			h.violation(w, "stale: a read of %s from %v in epoch %d returned %s, but write %s had already been acknowledged by all but %d owners", key, r.Acks, v.Epoch(), recordString(r.Record), shortOp(a.op), a.missing)
		}
	}
}

// checkVersions checks that no dot identifies two writes, and that each value equals the one
// written.
func (h *history) checkVersions(w *world, key string, r core.Record) {
	for _, v := range r {
		d := keyDot{key, v.Dot}
		if op, ok := h.opByDot[d]; ok && op != v.Op {
			h.violation(w, "%s: dot %s identifies both write %s and write %s", key, v.Dot, shortOp(op), shortOp(v.Op))
		}
		h.opByDot[d] = v.Op
	}
	for _, v := range r {
		if was := h.values[v.Op]; v.Value.Deleted != was.Deleted || string(v.Value.Data) != string(was.Data) {
			h.violation(w, "%s: a value differs from the one written: %s", key, recordString(r))
		}
	}
}

func (h *history) violation(w *world, format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	w.trace("VIOLATION", 0, 0, message)
	h.violations = append(h.violations, message)
}

// shortOp formats an operation ID as client#number. Like shortOps and recordString, it is a type
// rather than a function, so that formatting happens only if the trace is printed.
type shortOp distrib.OpID

func (op shortOp) String() string {
	return fmt.Sprintf("%d#%d", op[7], uint16(op[14])<<8|uint16(op[15]))
}

type shortOps []distrib.OpID

func (ops shortOps) String() string {
	var list []string
	for _, op := range ops {
		list = append(list, shortOp(op).String())
	}
	return "[" + strings.Join(list, " ") + "]"
}

// recordString formats the versions of a record.
type recordString core.Record

func (r recordString) String() string {
	var list []string
	for _, v := range r {
		list = append(list, shortOp(v.Op).String()+"="+v.Dot.String())
	}
	return "{" + strings.Join(list, " ") + "}"
}

// recordValue records the value of a linearizable write.
func (h *history) recordValue(key string, op distrib.OpID, v distrib.Value) {
	h.of(key)
	h.values[op] = v
}

// recordStep records a completed linearizable operation.
func (h *history) recordStep(s check.Step) { h.steps = append(h.steps, s) }

// markFinalRead marks the last recorded step as the final read of its key, which follows all other
// steps.
func (h *history) markFinalRead() {
	x := &h.steps[len(h.steps)-1]
	x.Call, x.Return = check.LateReturn+1, check.LateReturn+2
}

// checkLinearizable checks the histories of the linearizable keys.
func (h *history) checkLinearizable(w *world) {
	h.excuseReaped()
	m := check.Mixed(h.steps, h.duplicated, w.checkTimeout)
	w.stats.Resurfaced += len(m.Duplicated)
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
