package check

import (
	"cmp"
	"slices"
)

// register is the sequential specification of a key's linearizable operations.
//
// Two kinds of change have no place in the order: expiry and eventual writes. Searching over their
// positions would take exponential time. The register instead applies such a change at the moment
// when a result or a condition needs it, and verifies that the history has a write or a TTL that
// could have caused it by then. The checks in reads.go and swaps.go verify that these changes do
// happen, and only once.
type register struct {
	*keyHistory
	eventual []*write           // sorted by Call
	removals map[*write]removal // caches the results of removalOf
	versions []uint64           // the versions of the acknowledged linearizable writes, sorted
	reaps    []*Step            // sorted by Call
	// staleFrom is the time from which a context may be stale although it covers all siblings in
	// the state. The key may have another tombstone by then, or may have been reaped.
	staleFrom int64
}

// siblings is the state of a register, sorted by index. It includes deletes, and is never modified.
type siblings []*write

func (s siblings) with(w *write) siblings {
	i, found := slices.BinarySearchFunc(s, w, func(a, b *write) int { return cmp.Compare(a.index, b.index) })
	if found {
		return s
	}
	return slices.Insert(slices.Clip(s), i, w)
}

func (s siblings) without(remove func(*write) bool) siblings {
	if !slices.ContainsFunc(s, remove) {
		return s
	}
	return slices.DeleteFunc(slices.Clone(s), remove)
}

func (s siblings) live() siblings { return s.without(func(w *write) bool { return w.Delete }) }

func newRegister(k *keyHistory) *register {
	r := &register{keyHistory: k, removals: map[*write]removal{}, staleFrom: never}
	if r.reaps = slices.DeleteFunc(slices.Clone(k.steps), func(s *Step) bool { return !s.Reaped }); len(r.reaps) > 0 {
		r.staleFrom = r.reaps[0].Call
	}
	for _, w := range k.writes {
		if w.Eventual {
			r.eventual = append(r.eventual, w)
		} else if w.Outcome == OK && w.Version != 0 {
			r.versions = append(r.versions, w.Version)
		}
		r.staleFrom = min(r.staleFrom, k.earliestExpiry(w))
		if w.Eventual && w.Delete {
			r.staleFrom = min(r.staleFrom, w.Call)
		}
	}
	slices.Sort(r.versions)
	return r
}

// removal holds the earliest times at which a sibling may be gone without a step that removes it.
type removal struct {
	replaced int64 // it may have expired, or been replaced by any eventual write
	cleared  int64 // the same, without leaving a live value in its place
}

func (r *register) removalOf(v *write) removal {
	at, ok := r.removals[v]
	if ok {
		return at
	}
	at = removal{r.earliestExpiry(v), r.earliestExpiry(v)}
	for _, w := range r.eventual {
		if w.Call >= at.cleared {
			break
		}
		// A put without a TTL that no client ever saw cannot explain a result.
		if w == v || !w.mayCover(v) || (!w.applied() && !w.Delete && w.TTL == 0) {
			continue
		}
		at.replaced, at.cleared = min(at.replaced, w.Call), min(at.cleared, r.earliestExpiry(w))
		if w.Delete {
			at.cleared = w.Call
		}
	}
	if i := slices.IndexFunc(r.reaps, func(s *Step) bool { return s.Call >= v.Call }); v.Delete && i >= 0 {
		at.replaced = min(at.replaced, r.reaps[i].Call)
	}
	if v.Unnamed { // any context may have covered it
		at.replaced = v.Call
	}
	r.removals[v] = at
	return at
}

// mayBeGone reports whether v may have left the register by the given time without a step.
func (r *register) mayBeGone(v *write, by int64) bool {
	at := r.removalOf(v).replaced
	return at != never && at <= by
}

// step returns the state after o takes effect in s. ok is false if the result of o is impossible.
// An UNKNOWN write takes effect only if its condition holds.
func (r *register) step(s siblings, o *Step) (next siblings, ok bool) {
	w := r.byOp[o.Op]
	switch {
	case w == nil && !o.hasResult():
		return s, true
	case w == nil:
		s, ok = r.observe(s, o)
		return s, ok && (!o.Mismatch || r.mayFail(s, o))
	case !r.mayHold(s, w):
		return nil, false
	case o.hasResult():
		return r.observe(siblings{w}, o)
	}
	return siblings{w}, true
}

// observe returns s with the live values that o found. ok is false if s cannot have become that.
func (r *register) observe(s siblings, o *Step) (next siblings, ok bool) {
	gone := func(v *write) bool { return !v.Delete && !slices.Contains(o.Found, v.Op) }
	if slices.ContainsFunc(s, func(v *write) bool { return gone(v) && !r.mayBeGone(v, o.Return) }) {
		return nil, false
	}
	s = s.without(gone)
	for v := range r.liveValues(o) {
		if !slices.Contains(s, v) && !v.Eventual {
			return nil, false
		}
		s = s.with(v)
	}
	return s, true
}

// mayHold reports whether the condition of w can hold in s.
func (r *register) mayHold(s siblings, w *write) bool {
	by := w.fixedAt()
	onlyLeaves := func(s siblings, stays func(*write) bool) bool {
		return !slices.ContainsFunc(s, func(v *write) bool { return !stays(v) && !r.mayBeGone(v, by) })
	}
	expected := func(v *write) bool { return w.expects(v) && (w.Call <= r.latestExpiry(v) || w.TiedClocks) }
	switch w.If {
	case IfAbsent:
		return !slices.ContainsFunc(s.live(), func(v *write) bool {
			at := r.removalOf(v).cleared
			return at == never || at > by
		})
	case IfContextDescends:
		return onlyLeaves(s, w.saw)
	case IfValue:
		s = s.live()
	case Always:
		return true
	}
	alone := func(v *write) bool { return expected(v) && onlyLeaves(s, func(u *write) bool { return u == v }) }
	return slices.ContainsFunc(s, alone) ||
		slices.ContainsFunc(r.eventual, func(v *write) bool { return v.Call <= by && alone(v) })
}

// expects reports whether v is the sibling that an IfValue or IfWritten step asks for.
func (s *Step) expects(v *write) bool {
	return (s.If == IfValue && !v.Delete && v.Value == s.Expect) || (s.If == IfWritten && string(v.Op[:]) == s.Expect)
}

// mayFail reports whether the condition of o can fail in s, which has the values that o found.
func (r *register) mayFail(s siblings, o *Step) bool {
	switch o.If {
	case IfAbsent:
		return len(s.live()) > 0
	case IfValue:
		return len(s.live()) != 1 || !o.expects(s.live()[0])
	case IfWritten:
		return len(s) != 1 || !o.expects(s[0]) || r.staleFrom <= o.Return
	case IfContextDescends:
		var context coverage
		r.cover(&context, o.Read)
		return len(s.without(context.saw)) > 0 || r.staleFrom <= o.Return
	}
	return false
}
