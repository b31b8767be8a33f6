package sim

import (
	"bytes"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// history records the clients' operations, the versions that the nodes store, and the violations
// found so far.
type history struct {
	operations   []*operation // completed
	keys         map[string]*keyHistory
	listings     []*listing     // completed
	transactions []*transaction // completed
	violations   []string
	pages        map[string][]byte // HTML visualizations of the keys that were not linearizable
}

// keyHistory is the history of one key.
type keyHistory struct {
	key      string
	writes   map[distrib.OpID]*write
	byDot    map[vclock.Dot]*write                // includes the dots of unused tickets
	applied  []*write                             // the writes that were stored, acknowledged or decided
	proposed map[register.HistoryEntry]vclock.Dot // the dots of linearizable writes, decided or not
	highest  register.State                       // the accepted value with the highest ballot
	reaped   []distrib.Sibling                    // tombstones and expired values that any node has reaped
	stored   []storedRecord                       // see checkSiblingCount
	gone     []*write                             // the writes that an excused loss has left without a copy
}

// write is a client's write together with its fate in the cluster.
type write struct {
	*operation
	acks []*api.Ack
	dot  vclock.Dot // zero until it is known; see identity.go
	// past is the past of the stored version. proposedPast is the union of its pasts in proposals.
	past, proposedPast vclock.Clock
	applied            bool
	duplicated         bool   // the write was reported for having a second dot
	losses             []loss // only the excused ones
	// unprotected means that an excused loss took its last durable copy. See losses.go.
	unprotected bool
}

func (h *history) of(key string) *keyHistory {
	k := h.keys[key]
	if k == nil {
		k = &keyHistory{key: key, writes: map[distrib.OpID]*write{}, byDot: map[vclock.Dot]*write{}, proposed: map[register.HistoryEntry]vclock.Dot{}}
		h.keys[key] = k
	}
	return k
}

func (k *keyHistory) begin(x *operation) { k.writes[x.Op] = &write{operation: x} }

// record adds a completed operation to the history.
func (h *history) record(w *world, x *operation) {
	h.operations = append(h.operations, x)
	applied := x.Outcome == check.OK && x.writes() && !x.Mismatch
	if applied && !x.Eventual && !x.askedStatus && x.Version == 0 { // a status has none
		h.violation(w, "%q: write %s has no version", x.Key, shortOp(x.Op))
	}
	switch {
	case x.Outcome != check.OK:
	case !x.Eventual:
		w.stats.LinearDone++
	case x.writes():
		w.stats.Acked++
		h.onAcknowledged(w, x)
	default:
		w.stats.GetsOK++
	}
}

// recordReaping adds the reaping of a record to the history.
func (h *history) recordReaping(w *world, key string, record []distrib.Sibling) {
	k := h.of(key)
	// The record may be the only trace of a write that has expired in the round that applied it.
	k.onDecided(w, vclock.Context(record), distrib.OpID{})
	x := &operation{Key: key, Call: int64(w.now), Return: int64(w.now), Eventual: true, Reaped: true}
	x.Covered = k.coveredBy(vclock.Context(record))
	k.reaped, h.operations = append(k.reaped, record...), append(h.operations, x)
}

// coverageOf returns the value of check.Step.Covers for a response with the given context.
func (k *keyHistory) coverageOf(context vclock.Clock) func(distrib.OpID) bool {
	return func(op distrib.OpID) bool {
		x := k.writes[op]
		return context.Contains(x.dot) || x.isIn(k.reaped)
	}
}

// checkValue returns the write of a live sibling in a response, and checks that it has its value.
func (k *keyHistory) checkValue(w *world, s *api.Sibling) (op distrib.OpID) {
	if len(s.OpId) > 0 {
		op = distrib.OpID(s.OpId)
	} else if x := k.byDot[dotOf(s.Dot)]; x != nil {
		op = x.Op
	}
	if x := k.writes[op]; x == nil || x.Delete || x.Value != string(s.Value) || distrib.Type(s.Type) != typeOf(s.Value) {
		w.history.violation(w, "%q: the value of write %s differs from the one written", k.key, shortOp(op))
	}
	return op
}

func dotOf(d *api.Dot) vclock.Dot {
	return vclock.Dot{Node: d.GetNode(), ActorEpoch: d.GetActorEpoch(), Counter: d.GetCounter()}
}

// verify checks the clients' history.
func (h *history) verify(w *world) {
	all := check.History{Replicas: numOwners, LastWriteWins: isLastWriteWins}
	w.setClockBounds(&all)
	for _, x := range h.operations {
		x.addExpiry(w)
		k := h.of(x.Key)
		switch stored := k.writes[x.Op]; {
		case stored == nil:
		case stored.applied && (x.Outcome == check.Failed || x.Mismatch):
			h.violation(w, "%q: write %s was applied, but the client was told that it had no effect", x.Key, shortOp(x.Op))
		case x.Outcome == check.OK && x.Eventual:
			stored.addLosses(k)
			if x.AllLost || len(x.Lost) > 0 {
				w.stats.Lost++
			}
		}
		all.Steps = append(all.Steps, x.Step)
	}
	if w.transacts {
		h.verifyTransactions(w)
	}
	for _, l := range h.listings {
		l.verify(w)
	}
	for _, v := range check.Verify(all).Violations {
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
