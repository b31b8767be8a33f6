package vclock

import (
	"fmt"
	"slices"
)

// Version is one write of a key.
type Version[T any] struct {
	Dot  Dot
	Op   Op            // the operation that wrote it, zero where that has no name
	Past CausalContext // what its writer had seen; Dot is not in it
	// Retried: Op was or may have been tried at more than one node, so that there may be another dot of it. Whoever
	// learns of that later says so: of the versions of one dot this may differ, and what their pasts say of it.
	Retried bool
	Value   T
}

// Context is what a reader of v has seen: its past and itself.
func (v Version[T]) Context() CausalContext {
	return CausalContext{Clock: v.Past.With(v.Dot)}.remember([]knownOp{{v.Op, v.Retried}}, v.Past.ops)
}

// MarkRetried returns v, which knows that op was or may have been tried at more than one node, if it is v's own or v
// remembers it.
func (v Version[T]) MarkRetried(op Op) Version[T] {
	if op == (Op{}) {
		return v
	}
	v.Retried = v.Retried || v.Op == op
	v.Past = v.Past.retry(op)
	return v
}

// learn returns v, which knows what w shows to have been retried, of the operations that v knows.
func (v Version[T]) learn(w Version[T]) Version[T] {
	// Who has seen an operation, and not this dot of it, has seen another.
	if w.Retried || w.Dot != v.Dot && (w.Op == v.Op || !v.Past.Contains(w.Dot) && v.Past.HasOp(w.Op)) {
		v = v.MarkRetried(w.Op)
	}
	for _, k := range w.Past.ops {
		if k.retried {
			v = v.MarkRetried(k.Op)
		}
	}
	return v
}

// overwrites reports whether who wrote v had seen w, or another try of the operation that wrote w.
func (v Version[T]) overwrites(w Version[T]) bool {
	return v.Past.Contains(w.Dot) || v.Past.HasOp(w.Op)
}

// repeats reports whether v and w are tries of one operation, of which v stands, since all must agree on one.
func (v Version[T]) repeats(w Version[T]) bool {
	return v.Op == w.Op && v.Op != Op{} && v.Dot.Compare(w.Dot) < 0
}

// Compare returns how v stands to w: Equal where they are one write, Ancestor where w overwrites v,
// Descends where v overwrites w, Concurrent where they are siblings.
func (v Version[T]) Compare(w Version[T]) Relation {
	same := v.Dot == w.Dot || v.Op == w.Op && v.Op != Op{}
	return relation(same || w.overwrites(v), same || v.overwrites(w))
}

// Set is what a replica holds of a key: versions by their dots, ascending, of which none overwrites another.
// The zero value is that of a key never written.
type Set[T any] []Version[T]

// Context is what a reader of set has seen. It is what a put must hold to overwrite all of set.
func Context[T any](set Set[T]) CausalContext {
	if len(set) == 1 {
		return set[0].Context()
	}
	var s CausalContext
	var own, before []knownOp
	longest := 0
	for _, v := range set {
		s.Clock = s.Union(v.Past.With(v.Dot))
		own, longest = append(own, knownOp{v.Op, v.Retried}), max(longest, len(v.Past.ops))
	}
	for i := range longest { // the latest of each first, so that none is forgotten for the sake of another's
		for _, v := range set {
			if i < len(v.Past.ops) {
				before = append(before, v.Past.ops[i])
			}
		}
	}
	return s.remember(own, before)
}

// Merge returns the versions of all sets less those that one of another set overwrites, or is another try of the same
// operation. As long as operations that were tried twice are remembered it is commutative, associative and idempotent,
// so replicas that exchange what they hold, in any order and as often as may be, come to hold the same. A version alone may
// be sent as a set of one.
//
// Where they are forgotten, two things still hold. A version that a set has seen changes nothing in it, however late it
// comes. And who merges with his set what came of it and others holds that. For both, what another try gives way to must
// stand itself: a version that was overwritten hides nothing.
//
// What one of them knows to have been retried all know that remember the operation. Where only one set holds anything, or is all that is left, it may be returned itself.
func Merge[T any](sets ...Set[T]) Set[T] {
	most, only := 0, Set[T](nil)
	for _, set := range sets {
		if most += len(set); len(set) > 0 {
			only = set
		}
	}
	if most > 0 && most == len(only) { // there is no other
		return slices.Clip(only)
	}
	if len(sets) == 2 && most == 2 && only[0].supersedes(&sets[0][0]) {
		return slices.Clip(only)
	}
	out, tries := make(Set[T], 0, most), false
	for i, set := range sets {
	versions:
		for _, v := range set {
			for j, others := range sets {
				if i == j {
					continue
				}
				for _, w := range others {
					if w.Past.Contains(v.Dot) {
						continue versions
					}
					tries = tries || w.hides(v)
				}
			}
			for j, others := range sets {
				if i == j {
					continue
				}
				for _, w := range others {
					v = v.learn(w)
				}
			}
			out = append(out, v)
		}
	}
	slices.SortFunc(out, func(v, w Version[T]) int { return v.Dot.Compare(w.Dot) })
	out = slices.CompactFunc(out, func(v, w Version[T]) bool { return v.Dot == w.Dot })
	if tries {
		out = withoutTries(out)
	}
	return out
}

// supersedes reports whether v overwrites w, and has nothing to learn of it.
func (v *Version[T]) supersedes(w *Version[T]) bool {
	return v.Past.Contains(w.Dot) && !w.Past.Contains(v.Dot) && v.Op != w.Op && !w.Retried &&
		!slices.ContainsFunc(w.Past.ops, func(k knownOp) bool { return k.retried })
}

// hides reports whether w is another try of v's operation, and gives way to v, or of one that v's writer had seen.
func (v Version[T]) hides(w Version[T]) bool {
	return v.Dot != w.Dot && (v.Past.HasOp(w.Op) || v.repeats(w))
}

// withoutTries leaves out what a version that stays hides.
func withoutTries[T any](set Set[T]) Set[T] {
	for before := 0; before != len(set); {
		before = len(set)
		var stay Set[T] // for sure: nobody hides them
		for _, v := range set {
			if !slices.ContainsFunc(set, func(w Version[T]) bool { return w.hides(v) }) {
				stay = append(stay, v)
			}
		}
		set = slices.DeleteFunc(set, func(v Version[T]) bool {
			return slices.ContainsFunc(stay, func(w Version[T]) bool { return w.hides(v) })
		})
	}
	return set
}

// NextDot returns the dot of the next write that actor gives one, whose writer had seen past. actor is the node that
// holds set, in a birth that it may use for it (see the package comment); minted is the counter of the last dot
// that it gave in this birth. It must remember that beside the set: a version of its own may have gone from there
// without a trace, where another try of the same operation stands.
//
// An error says that no counter is left, which only a forged context brings about.
func NextDot[T any](set Set[T], actor Actor, minted uint64, past CausalContext) (Dot, error) {
	last := max(minted, past.Last(actor))
	for _, v := range set {
		if last = max(last, v.Past.Last(actor)); v.Dot.Actor == actor {
			last = max(last, v.Dot.Counter)
		}
	}
	if last+1 == 0 {
		return Dot{}, fmt.Errorf("context counts %d writes of actor %d.%d: no more can follow", last, actor.Node, actor.ActorEpoch)
	}
	return Dot{actor, last + 1}, nil
}

// IndexOfOp returns the index of the version that op wrote, or else of one whose writer had seen that; -1 where
// set shows neither.
func IndexOfOp[T any](set Set[T], op Op) int {
	if op == (Op{}) {
		return -1
	}
	i := slices.IndexFunc(set, func(v Version[T]) bool { return v.Op == op })
	if i < 0 {
		i = slices.IndexFunc(set, func(v Version[T]) bool { return v.Past.HasOp(op) })
	}
	return i
}

// Covers reports whether d is a version of set, or its writer had seen it: whether Context(set) contains it.
func Covers[T any](set Set[T], d Dot) bool {
	return slices.ContainsFunc(set, func(v Version[T]) bool { return v.Dot == d || v.Past.Contains(d) })
}

// SameVersions reports whether a and b hold the same versions, and know the same of what was retried.
func SameVersions[T any](a, b Set[T]) bool {
	return slices.EqualFunc(a, b, func(v, w Version[T]) bool {
		return v.Dot == w.Dot && v.Retried == w.Retried && slices.Equal(v.Past.ops, w.Past.ops)
	})
}

// Dots returns the dots of set, ascending: which versions it holds. A version never changes, so two sets of the
// same dots are the same but for what they know to have been retried.
func Dots[T any](set Set[T]) []Dot {
	dots := make([]Dot, len(set))
	for i, v := range set {
		dots[i] = v.Dot
	}
	return dots
}
