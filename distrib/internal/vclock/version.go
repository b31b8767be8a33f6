package vclock

import (
	"fmt"
	"slices"
)

// Version is one write of a key. All copies of a dot have the same fields, except for Retried.
type Version[T any] struct {
	Dot  Dot
	Op   Op            // the operation that wrote the version; may be zero
	Past CausalContext // the versions that the writer had seen; never contains Dot
	// Since is a distrib.Timestamp from before the operation's first attempt. It is at least the
	// time that any attempt of the operation passes to FindOp.
	Since uint64
	// Retried means that another attempt of Op may have been stored under another dot, or may still
	// arrive. A merge sets it if any copy of the version has it.
	Retried bool
	Value   T
}

// Context returns the context of a reader that has seen v: its past and v itself.
func (v Version[T]) Context() CausalContext { return Context(Set[T]{v}) }

// overwrites reports whether v's writer had seen w, or another attempt of w's operation.
func (v Version[T]) overwrites(w Version[T]) bool {
	return v.Past.Contains(w.Dot) || v.Past.HasOp(w.Op)
}

// Compare returns the relation of v to w: Equal if they are the same write, Ancestor if w
// overwrites v, Descends if v overwrites w, and Concurrent if they are siblings.
func (v Version[T]) Compare(w Version[T]) Relation {
	same := v.Dot == w.Dot || (v.Op == w.Op && v.Op != Op{})
	return relation(same || w.overwrites(v), same || v.overwrites(w))
}

// Set holds the versions of a key, sorted by dot. No version's dot is in the past of another. A set
// may hold duplicates of retried operations; see Visible. The zero value represents a key that was
// never written.
type Set[T any] []Version[T]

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
			out[len(out)-1].Retried = a[0].Retried || b[0].Retried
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
func pastDots[T any](set Set[T]) Clock {
	if len(set) == 1 {
		return set[0].Past.Clock
	}
	var b clockBuilder
	for i := range set {
		b.add(set[i].Past.Clock)
	}
	return b.clock()
}

// NextDot returns the dot for the next write of a key, whose writer had seen past. actor is the
// node that holds set, with an actor epoch that is valid for that copy (see the package comment).
//
// lastCounter is the counter of the last dot that actor issued for the key. It may be greater
// than all of the actor's counters in set, if the dot was never stored there.
//
// NextDot returns an error if the counter would overflow, which only a forged context can cause.
func NextDot[T any](set Set[T], actor Actor, lastCounter uint64, past CausalContext) (Dot, error) {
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

// OpState is a set's knowledge of an operation.
type OpState uint8

// The states of an operation.
const (
	OpNew       OpState = iota // the set has never seen the operation
	OpApplied                  // the set has a version of the operation, or has overwritten one
	OpForgotten                // the set may have overwritten the operation and evicted its ID
)

// FindOp reports whether set has seen op. since and retried describe the attempt that asks, as in
// CausalContext.MayHaveEvicted. The caller may store the attempt only if the state is OpNew.
//
// If the state is OpApplied, i is the index of a version that op wrote, or failing that of a
// version whose writer had seen op. Otherwise i is -1.
func FindOp[T any](set Set[T], op Op, since uint64, retried bool) (i int, state OpState) {
	if op == (Op{}) {
		return -1, OpNew
	}
	for i := range set {
		if set[i].Op == op {
			return i, OpApplied
		}
	}
	for i := range set {
		if set[i].Past.HasOp(op) {
			return i, OpApplied
		}
		if set[i].Past.MayHaveEvicted(since, retried) {
			state = OpForgotten
		}
	}
	return -1, state
}

// LatestSince returns the greatest Since of the operations that set has seen, including overwritten
// ones.
func LatestSince[T any](set Set[T]) (since uint64) {
	for i := range set {
		since = max(since, set[i].Since, set[i].Past.evicted.all)
		for _, k := range set[i].Past.ops {
			since = max(since, k.since)
		}
	}
	return since
}

// Covers reports whether d is the dot of a version in set or is in the past of one. It is
// equivalent to Context(set).Contains(d).
func Covers[T any](set Set[T], d Dot) bool {
	return slices.ContainsFunc(set, func(v Version[T]) bool { return v.Dot == d || v.Past.Contains(d) })
}

// SameVersions reports whether a and b hold the same dots, with the same Retried flags.
func SameVersions[T any](a, b Set[T]) bool {
	return slices.EqualFunc(a, b, func(v, w Version[T]) bool { return v.Dot == w.Dot && v.Retried == w.Retried })
}

// Dots returns the dots of the versions in set, in ascending order.
func Dots[T any](set Set[T]) []Dot {
	dots := make([]Dot, len(set))
	for i, v := range set {
		dots[i] = v.Dot
	}
	return dots
}
