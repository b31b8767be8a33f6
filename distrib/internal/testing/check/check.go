// Package check finds consistency violations in a history of client operations. The simulator and
// the chaos tests share it, so simulated and real clusters are held to the same rules.
//
//	violations := check.Eventual(check.History{Writes: writes, Reads: reads}, final)
//	violations, undecided := check.Linearizable(steps)
//	result := check.Mixed(steps, duplicated, timeout)
//	violations := check.Counter(key, counterSteps, finalValue)
//
// The functions do not modify their arguments and are safe for concurrent use.
package check

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
)

// Outcome is the result of an operation as the client saw it.
type Outcome uint8

// The outcomes.
const (
	OK      Outcome = iota
	Failed          // the operation had no effect
	Unknown         // the operation may or may not have taken effect
)

// String returns the name of the outcome.
func (o Outcome) String() string { return [...]string{"OK", "FAILED", "UNKNOWN"}[o] }

// Write is a put or a delete in a history.
type Write struct {
	Key     string
	Op      distrib.OpID   // unique within the history
	Read    []distrib.OpID // the siblings whose causal context the write carried
	Outcome Outcome
}

// Read is a get in a history. Ops identifies the siblings that it returned.
type Read struct {
	Key string
	Ops []distrib.OpID
}

// History is a set of client operations, in any order.
type History struct {
	Writes []Write
	Reads  []Read // only the reads that supplied a write's context are required
	Reaped Final  // reaped deletes; neither they nor the writes that they overwrote count as lost
}

// Final maps each key to the siblings that it has at the end of a run.
type Final map[string][]distrib.OpID

// Violation describes a broken consistency guarantee.
type Violation struct {
	Key     string
	Op      distrib.OpID // the write concerned
	Message string
}

// Violation messages that Eventual and Linearizable share.
const (
	msgPhantom          = "phantom: the version was never written to this key"
	msgFailedButVisible = "failed but visible: the client was told that the write had no effect"
)

// String formats the violation for a test failure.
func (v Violation) String() string { return fmt.Sprintf("%s: write %x: %s", v.Key, v.Op, v.Message) }

// Eventual checks a history of eventually consistent operations against the final state. It returns
// these violations, sorted by key:
//
//   - lost: an acknowledged write is not a final sibling, and no final sibling overwrote it,
//     directly or transitively.
//   - resurrected: a final sibling was overwritten by another final sibling or by an acknowledged
//     write.
//   - failed but visible: a write that was reported as FAILED was read or is a final sibling.
//   - phantom: a read or the final state contains a version that was never written to that key.
//
// A write with an unknown outcome may be present or absent.
func Eventual(h History, final Final) (violations []Violation) {
	byKey := map[string]*keyHistory{}
	at := func(key string) *keyHistory {
		if byKey[key] == nil {
			byKey[key] = &keyHistory{writes: map[distrib.OpID]*Write{}}
		}
		return byKey[key]
	}
	for i := range h.Writes {
		w := &h.Writes[i]
		at(w.Key).writes[w.Op] = w
	}
	for _, r := range h.Reads {
		k := at(r.Key)
		k.returned = append(k.returned, r.Ops...)
	}
	for key, ops := range final {
		at(key).final = ops
	}
	for key, k := range byKey {
		k.reaped = h.Reaped[key]
		violations = append(violations, k.check(key)...)
	}
	slices.SortFunc(violations, func(a, b Violation) int {
		return cmp.Or(cmp.Compare(a.Key, b.Key), slices.Compare(a.Op[:], b.Op[:]), cmp.Compare(a.Message, b.Message))
	})
	return slices.Compact(violations)
}

// keyHistory is the part of a history that concerns one key.
type keyHistory struct {
	writes   map[distrib.OpID]*Write
	returned []distrib.OpID // versions that reads returned
	final    []distrib.OpID
	reaped   []distrib.OpID
}

func (k *keyHistory) check(key string) (violations []Violation) {
	report := func(op distrib.OpID, message string) { violations = append(violations, Violation{key, op, message}) }
	for _, op := range slices.Concat(k.returned, k.final) {
		if w := k.writes[op]; w == nil {
			report(op, msgPhantom)
		} else if w.Outcome == Failed {
			report(op, msgFailedButVisible)
		}
	}
	accounted, overwritten := map[distrib.OpID]bool{}, map[distrib.OpID]bool{}
	for _, op := range slices.Concat(k.final, k.reaped) {
		accounted[op] = true
		k.addAncestors(op, accounted)
		k.addAncestors(op, overwritten)
	}
	for op, w := range k.writes {
		if w.Outcome == OK && !accounted[op] {
			report(op, "lost: the write was acknowledged, but is neither a sibling nor overwritten by one")
		}
		if w.Outcome == OK {
			k.addAncestors(op, overwritten)
		}
	}
	for _, op := range k.final {
		if overwritten[op] {
			report(op, "resurrected: the write is a sibling although a later write overwrote it")
		}
	}
	return violations
}

// addAncestors adds to seen every write that op overwrote, directly or transitively.
func (k *keyHistory) addAncestors(op distrib.OpID, seen map[distrib.OpID]bool) {
	rest := []distrib.OpID{op}
	for len(rest) > 0 {
		w := k.writes[rest[len(rest)-1]]
		rest = rest[:len(rest)-1]
		if w == nil {
			continue
		}
		for _, before := range w.Read {
			if !seen[before] {
				seen[before] = true
				rest = append(rest, before)
			}
		}
	}
}
