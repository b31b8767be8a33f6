package vclock

import (
	"fmt"
	"slices"
)

// Op is the ID of a linearizable write. The zero value means that there is no ID.
type Op [16]byte

// Version is one write of a key. All copies of a dot have the same fields.
type Version[T any] struct {
	Dot   Dot
	Op    Op    // zero unless a linearizable write created the version
	Past  Clock // the versions that the writer had seen; never contains Dot
	Value T
}

// Context returns the context of a reader that has seen v: its past and v itself.
func (v Version[T]) Context() Clock { return v.Past.With(v.Dot) }

// Compare returns the relation of v to w: Equal if they are the same write, Ancestor if w
// overwrites v, Descends if v overwrites w, and Concurrent if they are siblings.
func (v Version[T]) Compare(w Version[T]) Relation {
	same := v.Dot == w.Dot
	return relation(same || w.Past.Contains(v.Dot), same || v.Past.Contains(w.Dot))
}

// Set holds the versions of a key, sorted by dot. No version's dot is in the past of another. The
// zero value represents a key that was never written.
type Set[T any] []Version[T]

// Context returns the causal context of a reader that has seen set. A write with this past
// overwrites all versions in set.
func Context[T any](set Set[T]) (c Clock) {
	for i := range set {
		c = c.Union(set[i].Context())
	}
	return c
}

// Merge returns the union of the sets, without the versions whose dot is in the past of another. A
// single version can be merged as a set of one. Merge is commutative, associative and idempotent,
// so replicas converge regardless of the order and number of exchanges.
//
// If several sets hold a dot, the result has the first set's copy. The result may share memory with
// an input.
func Merge[T any](sets ...Set[T]) Set[T] {
	var merged Set[T]
	for _, set := range sets {
		merged = join(merged, set)
	}
	return slices.Clip(merged)
}

// join merges two sets.
func join[T any](a, b Set[T]) Set[T] {
	switch {
	case len(b) == 0 || SameVersions(a, b):
		return a
	case len(a) == 0 || (len(a) == 1 && len(b) == 1 && b[0].Past.Contains(a[0].Dot)):
		return b
	}
	pastA, pastB := pastDots(a), pastDots(b)
	out := make(Set[T], 0, len(a)+len(b))
	for len(a) > 0 || len(b) > 0 {
		switch {
		case len(a) > 0 && len(b) > 0 && a[0].Dot == b[0].Dot:
			out = append(out, a[0])
			a, b = a[1:], b[1:]
		case len(b) == 0 || (len(a) > 0 && a[0].Dot.Compare(b[0].Dot) < 0):
			if !pastB.Contains(a[0].Dot) {
				out = append(out, a[0])
			}
			a = a[1:]
		default:
			if !pastA.Contains(b[0].Dot) {
				out = append(out, b[0])
			}
			b = b[1:]
		}
	}
	return out
}

// pastDots returns the dots that the versions in set have overwritten.
func pastDots[T any](set Set[T]) (c Clock) {
	for i := range set {
		if !set[i].Past.within(c) { // siblings mostly share their past
			c = c.Union(set[i].Past)
		}
	}
	return c
}

// NextDot returns the dot for the next write of a key, whose writer had seen past. actor is the
// node that holds set, with an actor epoch that is valid for that copy (see the package comment).
//
// lastCounter is the counter of the last dot that actor issued for the key. It may be greater
// than all of the actor's counters in set, if the dot was never stored there.
//
// NextDot returns an error if the counter would overflow, which only a forged context can cause.
func NextDot[T any](set Set[T], actor Actor, lastCounter uint64, past Clock) (Dot, error) {
	last := max(lastCounter, past.Last(actor))
	for _, v := range set {
		last = max(last, v.Past.Last(actor))
		if v.Dot.Actor == actor {
			last = max(last, v.Dot.Counter)
		}
	}
	if last+1 == 0 {
		return Dot{}, fmt.Errorf("invalid causal context: counter %d of actor %d.%d cannot be incremented", last, actor.Node, actor.ActorEpoch)
	}
	return Dot{actor, last + 1}, nil
}

// Covers reports whether d is the dot of a version in set or is in the past of one. It is
// equivalent to Context(set).Contains(d).
func Covers[T any](set Set[T], d Dot) bool {
	return slices.ContainsFunc(set, func(v Version[T]) bool { return v.Dot == d || v.Past.Contains(d) })
}

// SameVersions reports whether a and b hold the same dots.
func SameVersions[T any](a, b Set[T]) bool {
	return slices.EqualFunc(a, b, func(v, w Version[T]) bool { return v.Dot == w.Dot })
}

// Dots returns the dots of the versions in set, in ascending order.
func Dots[T any](set Set[T]) []Dot {
	dots := make([]Dot, len(set))
	for i, v := range set {
		dots[i] = v.Dot
	}
	return dots
}
