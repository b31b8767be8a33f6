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
	replacers := map[*write][]*write{}
	for _, w := range k.writes {
		if w.Eventual || w.If == Always || !w.applied() {
			continue
		}
		expected := slices.DeleteFunc(slices.Clone(k.writes), func(e *write) bool { return e == w || !w.expects(e) })
		for _, v := range eventual {
			if !k.mustSee(w.Step, v) {
				continue
			}
			if _, ok := replacers[v]; !ok {
				replacers[v] = k.firstReplacers(v)
			}
			mayReplace := func(u *write) bool { return u != w && u.Call <= w.fixedAt() && u.mayCover(v) }
			mayBeGone := k.earliestExpiry(v) <= w.fixedAt() || slices.ContainsFunc(replacers[v], mayReplace) ||
				slices.ContainsFunc(expected, mayReplace)
			survives := func(e *write) bool { return e == v || !k.superseded(e, v) }
			switch {
			case len(expected) > 0 && !slices.ContainsFunc(expected, survives):
				k.report(w.Op, "stale swap: %s expects a value that was replaced by %s", w.timed(), v.timed())
			case !v.Delete && !w.expects(v) && !w.saw(v) && !mayBeGone:
				k.report(w.Op, "stale swap: the condition of %s ignores %s", w.timed(), v.timed())
			}
		}
	}
}

// firstReplacers returns the first two writes that may have overwritten v, because one of them may
// be the swap itself. It skips the puts that nothing shows to be applied. Such a put would have
// made the condition fail too, unless the swap expects it.
func (k *keyHistory) firstReplacers(v *write) (list []*write) {
	for _, u := range k.writes {
		if u != v && u.mayCover(v) && (u.applied() || u.Delete || u.TTL > 0) {
			list = append(list, u)
		}
		if len(list) == 2 {
			break
		}
	}
	return list
}
