package check

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
)

// checkSiblings checks that siblings never make a key unwritable.
//
// A write may be refused for siblings only if it has a context that is stale by at least
// distrib.MaxSiblings writes. Those are the writes that began before the refusal, and are neither
// expired, nor in the context, nor superseded by a write in the context. In a last-write-wins
// namespace no write may be refused, and no eventual read may return more than one value.
func (k *keyHistory) checkSiblings() {
	for _, s := range k.steps {
		switch {
		case k.lastWriteWins && s.Eventual && s.hasResult() && len(s.Found) > 1:
			k.report(s.Found[0], "siblings in a last-write-wins namespace: %s", s.timed())
		case !s.TooManySiblings:
		case s.If != CausalMerge || k.lastWriteWins:
			k.report(s.Op, "unwritable: %s was refused for siblings", s.timed())
		case k.countUnseen(s) < distrib.MaxSiblings:
			k.report(s.Op, "unwritable: %s was refused for siblings, but its context lacks only %d writes", s.timed(), k.countUnseen(s))
		}
	}
}

// countUnseen returns the number of writes that could be siblings of s.
func (k *keyHistory) countUnseen(s *Step) (n int) {
	var context coverage
	k.cover(&context, s.Read)
	overwrites := slices.DeleteFunc(slices.Clone(k.writes), func(w *write) bool {
		return w.If == CausalMerge || w.Outcome != OK || !context.saw(w)
	})
	for _, v := range k.begunBetween(0, s.Return) {
		switch {
		case v.Step == s, context.saw(v), k.latestExpiry(v) < s.Call && !s.WrongClock && !s.TiedClocks && !s.UncheckedClock:
		case !slices.ContainsFunc(overwrites, func(w *write) bool { return k.superseded(v, w) }):
			n++
		}
	}
	return n
}
