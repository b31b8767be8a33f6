package check

import "slices"

// checkSwaps checks that the condition of each applied compare-and-swap took into account the
// eventual writes that the swap must see (mustSee). The search in checkLinearizable cannot tell,
// because it applies an eventual write only when a result needs it.
//
//   - Each such put that the condition does not allow may have expired, or another write may have
//     overwritten it.
//   - No such write has superseded the value that the swap expects.
func (k *keyHistory) checkSwaps() {
	eventual := slices.DeleteFunc(slices.Clone(k.writes), func(w *write) bool { return !w.Eventual })
	if len(eventual) == 0 {
		return
	}
	for _, w := range k.writes {
		if w.Eventual || w.If == Always || !w.applied() {
			continue
		}
		expected := slices.DeleteFunc(slices.Clone(k.writes), func(e *write) bool { return e == w || !w.expects(e) })
		for _, v := range eventual {
			if !k.mustSee(w.Step, v) {
				continue
			}
			survives := func(e *write) bool { return e == v || !k.superseded(e, v) }
			switch {
			case len(expected) > 0 && !slices.ContainsFunc(expected, survives):
				k.report(w.Op, "stale swap: %s expects a value that was replaced by %s", w.timed(), v.timed())
			case !v.Delete && !w.expects(v) && !w.saw(v) && !k.mayBeGoneBefore(v, w):
				k.report(w.Op, "stale swap: the condition of %s ignores %s", w.timed(), v.timed())
			}
		}
	}
}

// mayBeGoneBefore reports whether the put v may have expired or been overwritten before the swap w
// took effect. A put that nothing shows to be applied is no explanation, because it would have made
// the condition fail too.
func (k *keyHistory) mayBeGoneBefore(v, w *write) bool {
	by := w.fixedAt()
	return k.earliestExpiry(v) <= by || slices.ContainsFunc(k.begunBetween(0, by+1), func(u *write) bool {
		return u != v && u != w && u.mayCover(v) && (u.applied() || u.Delete || u.TTL > 0 || w.expects(u))
	})
}
