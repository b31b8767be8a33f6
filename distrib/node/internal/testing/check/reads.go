package check

import (
	"cmp"
	"slices"
	"sort"

	"github.com/cambiumdb/cambium/distrib"
)

// checkNothingMissing checks that reads see acknowledged writes, that no write disappears, and that
// no value expires early.
//
// A read is responsible for each put that it must see (mustSee) and for each put that its own
// context covers. It must return such a put, unless the put may have expired (earliestExpiry) or
// another write may have overwritten it (coverage). That other write must be one that the read
// returned, or one that is invisible: a delete or a possibly expired put that is known to have been
// applied. Two concurrent puts therefore cannot erase each other.
//
// Reaping counts as a read that returns nothing, so no live value may be reaped.
func (k *keyHistory) checkNothingMissing() {
	reads := slices.DeleteFunc(slices.Clone(k.results), func(s *Step) bool { return !s.isRead() })
	slices.SortStableFunc(reads, func(a, b *Step) int { return cmp.Compare(a.Return, b.Return) })
	byGoodClock := k.invisibleWrites(k.earliestExpiry)
	byWrongClock := k.invisibleWrites(func(w *write) int64 { return w.Call })
	var c coverage
	for _, r := range reads {
		invisible := byGoodClock
		if r.WrongClock {
			invisible = byWrongClock
		}
		invisible.copyAt(r.Return, &c)
		k.cover(&c, r.Found)
		missing := func(w *write) bool {
			// With a wrong timestamp, w may lose to any other write, but not to none.
			outranked := k.lastWriteWins && (w.WrongClock || w.TiedClocks) && c.past.Sign() != 0
			if w.Delete || c.mayCover(w) || outranked {
				return false
			}
			// The read's own context may be the only proof that an invisible write was applied.
			return r.Covers == nil || !slices.ContainsFunc(k.writes, func(x *write) bool {
				return (x.Delete || x.TTL > 0) && invisible.from(x) <= r.Return && x.saw(w) && r.Covers(x.Op)
			})
		}
		for _, w := range k.begunBetween(c.horizon, r.Call) {
			if missing(w) && k.mustSee(r, w) {
				k.report(w.Op, "missing: %s was acknowledged and is neither overwritten nor expired, but %s", w.timed(), r.timed())
			}
		}
		for _, op := range r.Covered {
			if w := k.byOp[op]; missing(w) {
				k.report(op, "dropped: %s is neither overwritten nor expired, but is covered and not returned by %s", w.timed(), r.timed())
			}
		}
	}
}

// checkContexts is a sharper form of checkNothingMissing and checkNothingOverwritten for callers
// that can decode contexts. The context of a read must include every write that the read must see,
// even if another write may have overwritten it. So must the context of a linearizable write, and
// that of an Overwrite that reached a majority and names no fallback.
func (k *keyHistory) checkContexts() {
	for _, s := range k.steps {
		readsMajority := s.If == Overwrite && s.Owners > k.Replicas/2 && !s.Fallback
		if s.Covers == nil || s.Outcome != OK || (s.writes() && s.Eventual && !readsMajority) {
			continue
		}
		for _, w := range k.begunBetween(0, s.Call) {
			if k.mustSee(s, w) && !s.Covers(w.Op) {
				k.report(w.Op, "not covered: %s was acknowledged, but is not in the context of %s", w.timed(), s.timed())
			}
		}
	}
}

// invisibleWrites accumulates the coverage of the deletes and expired puts of a key over time.
type invisibleWrites struct {
	coverage
	pending []*write // sorted by from
	from    func(*write) int64
}

// invisibleWrites returns an accumulator in which a put with a TTL is invisible from expiry(put).
func (k *keyHistory) invisibleWrites(expiry func(*write) int64) *invisibleWrites {
	v := &invisibleWrites{from: func(w *write) int64 {
		if w.Delete {
			return w.Call
		}
		return expiry(w)
	}}
	for _, w := range k.writes {
		if w.Unnamed || (w.applied() && (w.Delete || w.TTL > 0)) {
			v.pending = append(v.pending, w)
		}
	}
	slices.SortStableFunc(v.pending, func(a, b *write) int { return cmp.Compare(v.from(a), v.from(b)) })
	return v
}

// copyAt sets c to the coverage at the given time, which must not decrease between calls.
func (v *invisibleWrites) copyAt(at int64, c *coverage) {
	for ; len(v.pending) > 0 && v.from(v.pending[0]) <= at; v.pending = v.pending[1:] {
		v.add(v.pending[0])
	}
	c.past.Set(&v.past)
	c.horizon = v.horizon
}

// checkNothingOverwritten checks that a read returns the latest write or a newer one, that a write
// without a context overwrites, and that an overwritten value never comes back.
//
// No result may have a value v if there is a write w such that either:
//   - The same response names w, and v is in the context of w, directly or transitively.
//   - The step is a read that returned w or must see it (mustSee), and w superseded v (superseded).
func (k *keyHistory) checkNothingOverwritten() {
	for _, r := range k.results {
		for v := range k.liveValues(r) {
			for _, w := range k.begunBetween(v.Call, r.Return) {
				switch {
				case w.saw(v) && (slices.Contains(r.Found, w.Op) || slices.Contains(r.Covered, w.Op)):
				case r.isRead() && k.superseded(v, w) && (slices.Contains(r.Found, w.Op) || k.mustSee(r, w)):
				default:
					continue
				}
				k.reportComeback(r, v, "overwritten", w.Step)
				break
			}
		}
	}
}

// superseded reports whether w, if it was applied, has certainly replaced v. That is so if v is in
// its context, or if w must see v and is linearizable or an Overwrite that names no fallback.
func (k *keyHistory) superseded(v, w *write) bool {
	switch {
	case w.saw(v):
		return true
	case w.If == CausalMerge, w.Eventual && (w.Outcome != OK || w.Fallback):
		return false
	}
	return k.mustSee(w.Step, v)
}

// reportComeback reports that r returned v although the step by shows that v was gone.
func (k *keyHistory) reportComeback(r *Step, v *write, kind string, by *Step) {
	k.report(v.Op, "%s: %s was gone after %s, but %s", kind, v.timed(), by.timed(), r.timed())
}

// checkNoComeback checks that an eventual write enters a register only once. There must be no three
// linearizable steps, each ending before the next begins, of which the first and the last return a
// value and the second does not.
func (k *keyHistory) checkNoComeback() {
	ordered := slices.DeleteFunc(slices.Clone(k.results), func(s *Step) bool { return s.Eventual })
	shownAt, goneBy := map[*write]int64{}, map[*write]*Step{}
	for i, r := range ordered {
		for v := range k.liveValues(r) {
			shown, ok := shownAt[v]
			if !v.Eventual {
				continue // checkLinearizable covers it
			}
			shownAt[v] = r.Return
			if !ok {
				continue
			}
			shownAt[v] = min(shown, r.Return)
			for _, s := range ordered[sort.Search(i, func(j int) bool { return ordered[j].Call > shown }):i] {
				if goneBy[v] == nil && s.Return < r.Call && !slices.Contains(s.Found, v.Op) {
					goneBy[v] = s
				}
			}
			if goneBy[v] != nil {
				k.reportComeback(r, v, "resurrected", goneBy[v])
			}
		}
	}
}

// checkNothingExpired checks that no value expires late. A step that began after the latestExpiry
// of a put must not return it, unless the step's own clock was wrong or tied.
func (k *keyHistory) checkNothingExpired() {
	for _, r := range k.results {
		for v := range k.liveValues(r) {
			if r.Call > k.latestExpiry(v) && !r.WrongClock && !r.TiedClocks {
				k.report(v.Op, "expired late: %s has a TTL of %d, but %s", v.timed(), v.TTL, r.timed())
			}
		}
	}
}

// checkAges checks that no result is older than its read allows. The other checks hold each read to
// the age that it states (mustSee), except that no age excuses an expired value.
func (k *keyHistory) checkAges() {
	for _, r := range k.results {
		if r.Age > r.MaxStaleness {
			k.report(distrib.OpID{}, "too stale: the bound is %d, but %s", r.MaxStaleness, r.timed())
		}
	}
}

// liveValues yields the puts that r returned.
func (k *keyHistory) liveValues(r *Step) func(yield func(*write) bool) {
	return func(yield func(*write) bool) {
		for _, op := range r.Found {
			if v := k.byOp[op]; !v.Delete && !yield(v) {
				return
			}
		}
	}
}
