package sim

import (
	"bytes"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// history records the clients' operations, the versions that the nodes store, and the violations
// found so far.
type history struct {
	operations []*operation // completed
	keys       map[string]*keyHistory
	violations []string
	pages      map[string][]byte // HTML visualizations of the keys that were not linearizable
}

// keyHistory is the history of one key.
type keyHistory struct {
	key      string
	writes   map[distrib.OpID]*write
	versions map[vclock.Dot]*version // all versions that any node has stored
	reaped   []distrib.Sibling       // tombstones and expired values that any node has reaped
}

// write is a client's write together with its fate in the cluster.
type write struct {
	*operation
	acks   []*api.Ack
	copies []*version // one for each of its dots, in the order in which they were first stored
	losses []loss
}

func (h *history) of(key string) *keyHistory {
	k := h.keys[key]
	if k == nil {
		k = &keyHistory{key: key, writes: map[distrib.OpID]*write{}, versions: map[vclock.Dot]*version{}}
		h.keys[key] = k
	}
	return k
}

func (k *keyHistory) begin(x *operation) { k.writes[x.Op] = &write{operation: x} }

// record adds a completed operation to the history.
func (h *history) record(w *world, x *operation) {
	h.operations = append(h.operations, x)
	applied := x.Outcome == check.OK && x.writes() && !x.Mismatch
	if applied && x.level == levelLinearizable && !x.askStatus && x.Version == 0 { // a status has none
		h.violation(w, "%q: write %s has no version", x.Key, shortOp(x.Op))
	}
	switch {
	case x.Outcome != check.OK:
	case x.level == levelLinearizable:
		w.stats.LinearDone++
	case x.writes():
		w.stats.Acked++
	default:
		w.stats.GetsOK++
	}
}

// recordReaping adds the reaping of a record to the history.
func (h *history) recordReaping(w *world, key string, record []distrib.Sibling) {
	k := h.of(key)
	x := &operation{Step: check.Step{Key: key, Call: int64(w.now), Return: int64(w.now), Eventual: true, Reaped: true}}
	for _, v := range record {
		if v.Op != (distrib.OpID{}) {
			x.Covered = append(x.Covered, v.Op)
		} else { // the tombstone with which a register replaced an expired value
			for op := range v.Past.Ops() {
				x.Covered = append(x.Covered, op)
			}
		}
	}
	k.reaped, h.operations = append(k.reaped, record...), append(h.operations, x)
}

// coverageOf returns the value of check.Step.Covers for a response with the given context. It is
// nil for a key with a register, whose versions may be overwritten before any record holds them.
func (k *keyHistory) coverageOf(w *world, context vclock.CausalContext) func(distrib.OpID) bool {
	if w.modes[k.key] != eventual {
		return nil
	}
	covered := core.Record{{Past: context}}
	return func(op distrib.OpID) bool {
		x := k.writes[op]
		return x.isIn(covered) || context.HasOp(op) || x.isIn(k.reaped) || len(x.copies) == 0
	}
}

// checkValues checks that each value in a response equals the one written. It returns those that
// are second copies under the exception to the rule that no overwritten value comes back.
func (k *keyHistory) checkValues(w *world, siblings []*api.Sibling, context vclock.CausalContext) (duplicates []distrib.OpID) {
	for _, s := range siblings {
		if s.Deleted {
			continue
		}
		switch x := k.writes[distrib.OpID(s.OpId)]; {
		case x == nil || x.Delete || x.Value != string(s.Value):
			w.history.violation(w, "%q: the value of write %s differs from the one written", k.key, shortOp(s.OpId))
		case (len(x.copies) > 1 || x.uncertain) && k.isForgottenCopy(x, dotOf(s), siblings, context):
			duplicates = append(duplicates, x.Op)
		}
	}
	return duplicates
}

func dotOf(s *api.Sibling) vclock.Dot {
	d := s.GetDot()
	return vclock.Dot{Actor: vclock.Actor{Node: d.GetNode(), ActorEpoch: d.GetActorEpoch()}, Counter: d.GetCounter()}
}

// verify checks the clients' history.
func (h *history) verify(w *world) {
	all := check.History{Replicas: numOwners, LastWriteWins: isLastWriteWins}
	w.setClockBounds(&all)
	for _, x := range h.operations {
		x.addExpiry(w)
		if x.writes() && x.Outcome == check.OK && x.Eventual {
			h.of(x.Key).writes[x.Op].addExceptions(w)
		}
		all.Steps = append(all.Steps, x.Step)
	}
	r := check.Verify(all)
	w.stats.Duplicates = r.Duplicates
	for _, v := range r.Violations {
		h.violation(w, "%s", v)
		var page bytes.Buffer
		if v.Message == check.NotLinearizable && check.Visualize(&page, all, v.Key) == nil {
			h.pages[v.Key] = page.Bytes()
		}
	}
}

func (h *history) violation(w *world, format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	w.trace("VIOLATION", 0, 0, message)
	h.violations = append(h.violations, message)
}

// acknowledgedAt returns when the client received the write's acknowledgement.
func (x *write) acknowledgedAt() time.Duration { return time.Duration(x.Return) }
