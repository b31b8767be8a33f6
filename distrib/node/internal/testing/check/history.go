package check

import (
	"cmp"
	"fmt"
	"math"
	"math/big"
	"slices"
	"sort"

	"github.com/cambiumdb/cambium/distrib"
)

// never is later than all other times.
const never = math.MaxInt64

// keyHistory is the part of a history that concerns one key.
type keyHistory struct {
	*History
	key           string
	lastWriteWins bool
	steps         []*Step  // sorted by Call
	results       []*Step  // the steps that returned the key's values, sorted by Call
	writes        []*write // the writes that may have been applied, sorted by Call
	byOp          map[distrib.OpID]*write

	violations []Violation
}

// write is a put or a delete that may have been applied.
type write struct {
	*Step
	index int // in keyHistory.writes
	// firstSeen is the first time at which a client learned that the write had been applied, other
	// than from its acknowledgement. It is never if that did not happen.
	firstSeen int64
	// settled is the first time at which a linearizable step returned or covered the write, or
	// never. A majority of the owners knows the write from then on.
	settled int64
	coverage
}

// applied reports whether the history proves that the write was applied.
func (w *write) applied() bool { return w.Outcome == OK || w.firstSeen != never }

// coverage is a set of writes that one or more other writes have or may have overwritten.
type coverage struct {
	// past holds the writes that are certainly overwritten, because they are in the context,
	// directly or transitively. It is a bit set of their indexes.
	past big.Int
	// The writes that began before horizon may be overwritten too. A write without a context fixes
	// its past at some time before it is acknowledged, and may cover any write begun by then.
	horizon int64
}

func (c *coverage) saw(v *write) bool { return c.past.Bit(v.index) == 1 }

func (c *coverage) mayCover(v *write) bool { return v.Call < c.horizon || c.saw(v) }

// add adds w and its coverage to c.
func (c *coverage) add(w *write) {
	if !c.saw(w) {
		c.past.Or(&c.past, &w.past).SetBit(&c.past, w.index, 1)
		c.horizon = max(c.horizon, w.horizon)
	}
}

func newKeyHistory(h *History, key string, steps []*Step) *keyHistory {
	slices.SortStableFunc(steps, func(a, b *Step) int { return cmp.Compare(a.Call, b.Call) })
	k := &keyHistory{History: h, key: key, steps: steps, byOp: map[distrib.OpID]*write{}}
	k.lastWriteWins = h.LastWriteWins != nil && h.LastWriteWins(key)
	for _, s := range steps {
		if s.writes() && (s.Outcome == Unknown || (s.Outcome == OK && !s.Mismatch)) {
			w := &write{Step: s, index: len(k.writes), firstSeen: never, settled: never}
			k.writes, k.byOp[s.Op] = append(k.writes, w), w
		}
	}
	for _, s := range steps {
		k.see(s, s.Read, s.Call)
		if s.Outcome == OK {
			k.see(s, s.Covered, s.Return)
		}
		if s.hasResult() {
			k.see(s, s.Found, s.Return)
			k.results = append(k.results, s)
		}
	}
	if len(k.violations) == 0 {
		for _, w := range k.writes {
			w.horizon = k.ownHorizon(w)
			k.cover(&w.coverage, w.Read)
		}
		for _, r := range k.results {
			k.settle(r)
		}
	}
	return k
}

// see records that step s knew of some writes at the given time. Each of them must be a write of
// this key that had begun by then, did not fail, and whose condition did not fail.
func (k *keyHistory) see(s *Step, ops []distrib.OpID, at int64) {
	for _, op := range ops {
		switch w := k.byOp[op]; {
		case w != nil && w.Call <= at:
			w.firstSeen = min(w.firstSeen, at)
		case w != nil:
			k.report(op, "the write was read before it started: %s", s.timed())
		case slices.ContainsFunc(k.steps, func(s *Step) bool { return s.Op == op }):
			k.report(op, "failed but visible: the client was told that the write had no effect: %s", s.timed())
		default:
			k.report(op, "phantom: the version was never written to this key: %s", s.timed())
		}
	}
}

// settle records that the writes in the result of r are settled, if r is linearizable.
func (k *keyHistory) settle(r *Step) {
	if r.Eventual {
		return
	}
	for _, op := range slices.Concat(r.Found, r.Covered) {
		w := k.byOp[op]
		w.settled = min(w.settled, r.Return)
	}
}

// fixedAt returns the time by which the past, the timestamp and the expiry time of w were fixed, or
// never. For a linearizable write, that is the time by which it had taken effect.
func (w *write) fixedAt() int64 {
	at := min(w.firstSeen, cmp.Or(w.Reserved, never))
	if w.Outcome == OK {
		return min(at, w.Return)
	}
	return at
}

// ownHorizon returns the time before which a write must have begun for w to replace it without
// having it in its context. A write without a context may replace any write that began before its
// past was fixed. In a last-write-wins namespace every write may, and the timestamps that decide
// are only as good as the clocks.
func (k *keyHistory) ownHorizon(w *write) int64 {
	fixed := w.fixedAt()
	switch {
	case w.If == CausalMerge && !k.lastWriteWins:
		return 0
	case fixed == never:
		return never
	case k.lastWriteWins && (k.ClockError == 0 || w.WrongClock || w.TiedClocks):
		return never
	case k.lastWriteWins:
		return fixed + 2*(k.ClockError+k.GoodSkew)
	}
	return fixed + 1
}

// cover adds the given writes to c.
func (k *keyHistory) cover(c *coverage, ops []distrib.OpID) {
	for _, op := range ops {
		c.add(k.byOp[op])
	}
}

// begunBetween returns the writes that began in [from, to).
func (k *keyHistory) begunBetween(from, to int64) []*write {
	at := func(t int64) int {
		return sort.Search(len(k.writes), func(i int) bool { return k.writes[i].Call >= t })
	}
	return k.writes[at(min(from, to)):at(to)]
}

// owners returns the number of owners that an acknowledged step counted.
func (k *keyHistory) owners(s *Step) int {
	if s.Eventual {
		return s.Owners
	}
	return max(s.Owners, k.Replicas/2+1)
}

// mustSee reports whether the quorum of step s must include a copy of w. That is so if w was
// acknowledged more than s.Age before s began, and the owners of the two add up to more than N.
// Copies of w that were lost before s ended do not count. A majority must also see a write that was
// settled by then, whatever its outcome.
func (k *keyHistory) mustSee(s *Step, w *write) bool {
	if w.settled < s.Call-s.Age && k.owners(s) > k.Replicas/2 {
		return true
	}
	if w.Outcome != OK || w.Return >= s.Call-s.Age {
		return false
	}
	if s.Final {
		return !w.AllLost
	}
	copies := k.owners(w.Step)
	for _, at := range w.Lost {
		if at <= s.Return || s.Outcome == Unknown { // such a step may execute at any later time
			copies--
		}
	}
	return k.owners(s)+copies > k.Replicas
}

// earliestExpiry returns the time from which the value of w may be expired.
func (k *keyHistory) earliestExpiry(w *write) int64 {
	switch {
	case w.TTL == 0:
		return never
	case k.ClockError == 0 || w.WrongClock:
		return w.Call
	}
	return max(w.Call, cmp.Or(w.ExpiresFrom, w.Call+w.TTL-k.GoodSkew)-k.ClockError)
}

// latestExpiry returns the time after which the value of w must be expired.
func (k *keyHistory) latestExpiry(w *write) int64 {
	switch {
	case w.TTL == 0 || k.ClockError == 0 || w.WrongClock || w.TiedClocks:
		return never
	case w.ExpiresBy != 0:
		return w.ExpiresBy + k.ClockError
	case w.fixedAt() == never:
		return never
	}
	return w.fixedAt() + w.TTL + k.GoodSkew + k.ClockError
}

// report records a violation, unless there already is one for the same write.
func (k *keyHistory) report(op distrib.OpID, format string, args ...any) {
	if !slices.ContainsFunc(k.violations, func(v Violation) bool { return v.Op == op }) {
		k.violations = append(k.violations, Violation{k.key, op, fmt.Sprintf(format, args...)})
	}
}
