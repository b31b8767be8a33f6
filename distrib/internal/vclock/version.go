package vclock

import (
	"fmt"
	"slices"
)

// Version is one write of a key.
type Version[T any] struct {
	Dot  Dot
	Op   Op            // the operation that wrote the version; may be zero
	Past CausalContext // the versions that the writer had seen; never contains Dot
	// Retried means that Op may have been attempted on more than one node, so it may have another
	// dot. Any replica that learns this later sets the mark. Two copies of one version may
	// therefore differ in this field and in the retried marks in Past.
	Retried bool
	Value   T
}

// Context returns the context of a reader that has seen v: its past and v itself.
func (v Version[T]) Context() CausalContext {
	return CausalContext{Clock: v.Past.With(v.Dot)}.withOps([]knownOp{{v.Op, v.Retried}}, v.Past.ops)
}

// MarkRetried returns v with op marked as retried, if op is v's own operation or one that v
// remembers.
func (v Version[T]) MarkRetried(op Op) Version[T] {
	if op == (Op{}) {
		return v
	}
	v.Retried = v.Retried || v.Op == op
	v.Past = v.Past.markRetried(op)
	return v
}

// inheritRetried returns v with retried marks on those of its operations that w shows to have been
// retried.
func (v Version[T]) inheritRetried(w Version[T]) Version[T] {
	// If v knows w's operation but not w's dot, the operation has a second dot.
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

// overwrites reports whether v's writer had seen w, or another attempt of w's operation.
func (v Version[T]) overwrites(w Version[T]) bool {
	return v.Past.Contains(w.Dot) || v.Past.HasOp(w.Op)
}

// winsAsDuplicate reports whether v and w are attempts of the same operation and v is the one to
// keep. The lower dot wins, so that all replicas agree.
func (v Version[T]) winsAsDuplicate(w Version[T]) bool {
	return v.Op == w.Op && v.Op != Op{} && v.Dot.Compare(w.Dot) < 0
}

// Compare returns the relation of v to w: Equal if they are the same write, Ancestor if w
// overwrites v, Descends if v overwrites w, and Concurrent if they are siblings.
func (v Version[T]) Compare(w Version[T]) Relation {
	same := v.Dot == w.Dot || v.Op == w.Op && v.Op != Op{}
	return relation(same || w.overwrites(v), same || v.overwrites(w))
}

// Set holds the siblings of a key, sorted by dot. No version in it overwrites another. The zero
// value represents a key that was never written.
type Set[T any] []Version[T]

// Context returns the causal context of a reader that has seen set. A put with this context
// overwrites all versions in set.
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
	// Interleave the siblings' operations, most recent first, so that one sibling's history does
	// not evict all of another's.
	for i := range longest {
		for _, v := range set {
			if i < len(v.Past.ops) {
				before = append(before, v.Past.ops[i])
			}
		}
	}
	return s.withOps(own, before)
}

// Merge returns the union of the sets, without versions that a version in another set overwrites,
// and with only one attempt of each operation. A single version can be merged as a set of one. As
// long as retried operations are still remembered, Merge is commutative, associative and
// idempotent, so replicas converge regardless of the order and number of exchanges.
//
// Two properties hold even after operations have been forgotten:
//   - Merging a version that a set has already seen does not change the set, however late it
//     arrives.
//   - If m is a merge of s and other sets, merging s with m yields m.
//
// Both require that only a surviving version can suppress a duplicate attempt. An overwritten
// version suppresses nothing.
//
// A retried mark in any set spreads to all versions that remember the operation. If the result
// equals one of the inputs, it may share that input's memory.
func Merge[T any](sets ...Set[T]) Set[T] {
	most, only := 0, Set[T](nil)
	for _, set := range sets {
		if most += len(set); len(set) > 0 {
			only = set
		}
	}
	if most > 0 && most == len(only) { // all other sets are empty
		return slices.Clip(only)
	}
	if len(sets) == 2 && most == 2 && only[0].supersedes(&sets[0][0]) {
		return slices.Clip(only)
	}
	out, duplicates := make(Set[T], 0, most), false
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
					duplicates = duplicates || w.hides(v)
				}
			}
			for j, others := range sets {
				if i == j {
					continue
				}
				for _, w := range others {
					v = v.inheritRetried(w)
				}
			}
			out = append(out, v)
		}
	}
	slices.SortFunc(out, func(v, w Version[T]) int { return v.Dot.Compare(w.Dot) })
	out = slices.CompactFunc(out, func(v, w Version[T]) bool { return v.Dot == w.Dot })
	if duplicates {
		out = dropDuplicates(out)
	}
	return out
}

// supersedes reports whether v overwrites w and has no retried marks to inherit from it.
func (v *Version[T]) supersedes(w *Version[T]) bool {
	return v.Past.Contains(w.Dot) && !w.Past.Contains(v.Dot) && v.Op != w.Op && !w.Retried &&
		!slices.ContainsFunc(w.Past.ops, func(k knownOp) bool { return k.retried })
}

// hides reports whether w is a duplicate that v suppresses: either a losing attempt of v's own
// operation, or an attempt of an operation that v's writer had seen.
func (v Version[T]) hides(w Version[T]) bool {
	return v.Dot != w.Dot && (v.Past.HasOp(w.Op) || v.winsAsDuplicate(w))
}

// dropDuplicates removes the versions that a surviving version hides.
func dropDuplicates[T any](set Set[T]) Set[T] {
	for before := 0; before != len(set); {
		before = len(set)
		var stay Set[T] // certain to survive, because no version hides them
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

// NextDot returns the dot for the next write of a key, whose writer had seen past. actor is the
// node that holds set, with an actor epoch that is valid for that copy (see the package comment).
//
// lastCounter is the counter of the last dot that actor issued for the key. The caller must store
// it separately from set, because the actor's own version can vanish from set without a trace when
// another attempt of the same operation wins.
//
// NextDot returns an error if the counter would overflow, which only a forged context can cause.
func NextDot[T any](set Set[T], actor Actor, lastCounter uint64, past CausalContext) (Dot, error) {
	last := max(lastCounter, past.Last(actor))
	for _, v := range set {
		if last = max(last, v.Past.Last(actor)); v.Dot.Actor == actor {
			last = max(last, v.Dot.Counter)
		}
	}
	if last+1 == 0 {
		return Dot{}, fmt.Errorf("invalid causal context: counter %d of actor %d.%d cannot be incremented", last, actor.Node, actor.ActorEpoch)
	}
	return Dot{actor, last + 1}, nil
}

// IndexOfOp returns the index of the version that op wrote, or failing that of a version whose
// writer had seen op. It returns -1 if there is neither.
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

// Covers reports whether d is the dot of a version in set or is in the past of one. It is
// equivalent to Context(set).Contains(d).
func Covers[T any](set Set[T], d Dot) bool {
	return slices.ContainsFunc(set, func(v Version[T]) bool { return v.Dot == d || v.Past.Contains(d) })
}

// SameVersions reports whether a and b hold the same versions with the same retried marks.
func SameVersions[T any](a, b Set[T]) bool {
	return slices.EqualFunc(a, b, func(v, w Version[T]) bool {
		return v.Dot == w.Dot && v.Retried == w.Retried && slices.Equal(v.Past.ops, w.Past.ops)
	})
}

// Dots returns the dots of the versions in set, in ascending order. Versions are immutable, so two
// sets with the same dots can differ only in their retried marks.
func Dots[T any](set Set[T]) []Dot {
	dots := make([]Dot, len(set))
	for i, v := range set {
		dots[i] = v.Dot
	}
	return dots
}
