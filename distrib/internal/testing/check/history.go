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
	duplicates map[*write]bool // see Result.Duplicates
}

// write is a put or a delete that may have been applied.
type write struct {
	*Step
	index int // in keyHistory.writes
	// The first and the last time at which a client learned that the write had been applied, other
	// than from its acknowledgement. firstSeen is never if that did not happen.
	firstSeen, lastSeen int64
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
	k := &keyHistory{History: h, key: key, steps: steps, byOp: map[distrib.OpID]*write{}, duplicates: map[*write]bool{}}
	k.lastWriteWins = h.LastWriteWins != nil && h.LastWriteWins(key)
	for _, s := range steps {
		if s.writes() && (s.Outcome == Unknown || (s.Outcome == OK && !s.Mismatch)) {
			w := &write{Step: s, index: len(k.writes), firstSeen: never}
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
			for _, op := range w.ReplacedLate {
				w.horizon = max(w.horizon, k.byOp[op].Call+1)
			}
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
			w.firstSeen, w.lastSeen = min(w.firstSeen, at), max(w.lastSeen, at)
		case w != nil:
			k.report(op, "the write was read before it started: %s", s.timed())
		case slices.ContainsFunc(k.steps, func(s *Step) bool { return s.Op == op }):
			k.report(op, "failed but visible: the client was told that the write had no effect: %s", s.timed())
		default:
			k.report(op, "phantom: the version was never written to this key: %s", s.timed())
		}
	}
}

// ownHorizon returns the time before which a write must have begun for w to replace it without
// having it in its context. A write without a context may replace any write unless it was already
// acknowledged when that write began. In a last-write-wins namespace every write may, and the
// timestamps that decide are only as good as the clocks.
func (k *keyHistory) ownHorizon(w *write) int64 {
	fixed := w.Return
	if w.Outcome == Unknown {
		fixed = w.lastSeen
	}
	switch {
	case !w.applied() && (w.If != CausalMerge || k.lastWriteWins):
		return never
	case k.lastWriteWins && (k.ClockError == 0 || w.WrongClock || w.TiedClocks):
		return never
	case k.lastWriteWins:
		return fixed + 2*(k.ClockError+k.GoodSkew)
	case w.If == CausalMerge:
		return 0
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
// Copies of w that were lost before s ended do not count.
func (k *keyHistory) mustSee(s *Step, w *write) bool {
	if w.Outcome != OK || w.Return >= s.Call-s.Age {
		return false
	}
	if s.Final {
		return !w.AllLost
	}
	copies := k.owners(w.Step)
	for _, at := range w.Lost {
		if at <= s.Return {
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

// latestExpiry returns the time after which the value of w must be expired. Each attempt starts the
// TTL again. An attempt without a response may execute at any later time, so the limit for such a
// write is known only from ExpiresBy.
func (k *keyHistory) latestExpiry(w *write) int64 {
	switch {
	case w.TTL == 0 || k.ClockError == 0 || w.WrongClock || w.TiedClocks:
		return never
	case w.ExpiresBy != 0:
		return w.ExpiresBy + k.ClockError
	case w.Outcome != OK || w.Retried:
		return never
	}
	return w.Return + w.TTL + k.GoodSkew + k.ClockError
}

// report records a violation, unless there already is one for the same write.
func (k *keyHistory) report(op distrib.OpID, format string, args ...any) {
	if !slices.ContainsFunc(k.violations, func(v Violation) bool { return v.Op == op }) {
		k.violations = append(k.violations, Violation{k.key, op, fmt.Sprintf(format, args...)})
	}
}
