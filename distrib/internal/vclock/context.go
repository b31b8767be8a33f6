package vclock

import (
	"encoding/binary"
	"iter"

	"github.com/cambiumdb/cambium/internal/mutants"
)

// Op is the ID of a client operation. The zero value means that there is no ID.
type Op [16]byte

const (
	// MaxRecentOps is the number of operation IDs of overwritten versions that a context remembers.
	MaxRecentOps = 8
	// maxRetriedOps is the number of additional IDs that a context remembers for operations
	// attempted on more than one node. Such operations are rare, but a duplicate can arrive after
	// any number of other writes, for example from a paused node or a hint. Each ID adds about 20
	// bytes to the versions that follow.
	maxRetriedOps = 32
	// maxSiblingOps is the number of operation IDs that a context remembers for the siblings that
	// were read, not counting retried ones. Each sibling of a contended key has seen about as many
	// siblings as the key has, so without this limit a record would grow with their square. The
	// siblings' IDs also count against MaxRecentOps and maxRetriedOps.
	maxSiblingOps = 16
	// maxOps is the maximum number of operation IDs in a context. It is part of the encoding.
	maxOps = 160
)

// CausalContext describes the versions of a key that a reader has seen: their dots, and the IDs of
// the most recent operations. The IDs deduplicate retried writes. Each attempt may have been stored
// under its own dot, and seeing one attempt counts as seeing all of them.
type CausalContext struct {
	Clock
	ops     []knownOp // most recent first
	evicted watermarks
}

// knownOp is a remembered operation, with the Since and Retried of its versions.
type knownOp struct {
	Op
	since   uint64
	retried bool
}

// watermarks summarizes the operations that a context has evicted. Each field is the greatest Since
// among some of them and at least 1, or is 0 if there are none.
type watermarks struct {
	all     uint64
	retried uint64
}

// add records the eviction of k.
func (w *watermarks) add(k *knownOp) {
	w.all = max(w.all, k.since, 1)
	if k.retried {
		w.retried = max(w.retried, k.since, 1)
	}
}

func (w watermarks) union(x watermarks) watermarks {
	return watermarks{max(w.all, x.all), max(w.retried, x.retried)}
}

// ContextFromClock returns a context with the dots of c and no operation IDs.
func ContextFromClock(c Clock) CausalContext { return CausalContext{Clock: c} }

// HasOp reports whether op is one of the operations that s remembers.
func (s CausalContext) HasOp(op Op) bool {
	first := binary.LittleEndian.Uint64(op[:]) // compare 8 bytes first, which fit in a CPU register
	for i := range s.ops {
		if k := &s.ops[i].Op; binary.LittleEndian.Uint64(k[:]) == first && *k == op {
			return true
		}
	}
	return false
}

// HasOps reports whether s remembers any operation. WithUnstored can add operations to a context
// that has no dots, for which Empty returns true.
func (s CausalContext) HasOps() bool { return len(s.ops) > 0 }

// MayHaveEvicted reports whether s may have evicted the operation of an attempt with the given
// Version.Since and Version.Retried. A retry can be a duplicate of any evicted operation. A first
// attempt can only be a duplicate of a retry that has overtaken it. If since is 0, a retry counts
// as older than all other operations, and a first attempt as newer.
func (s CausalContext) MayHaveEvicted(since uint64, retried bool) bool {
	if mutants.Enabled(mutants.IgnoreWatermarks) {
		return false
	}
	if retried {
		return max(since, 1) <= s.evicted.all
	}
	return since != 0 && since <= s.evicted.retried
}

// Ops yields the operations that s remembers, most recent first, and whether each may have been
// attempted on more than one node.
func (s CausalContext) Ops() iter.Seq2[Op, bool] {
	return func(yield func(Op, bool) bool) {
		for _, k := range s.ops {
			if !yield(k.Op, k.retried) {
				return
			}
		}
	}
}

// Context returns the causal context of a reader that has seen set. A put with this context
// overwrites all versions in set, including those that Visible hides.
func Context[T any](set Set[T]) CausalContext { return ContextWith(CausalContext{}, set) }

// Extend returns the past for a new version whose writer has seen s. It is s plus the context of
// some versions of set: the duplicates that s knows only by their operation ID, and the versions
// for which also returns true. also may be nil.
//
// A duplicate is hidden only while its operation is remembered. A past that contains its dot
// removes it for good.
func Extend[T any](s CausalContext, set Set[T], also func(*Version[T]) bool) CausalContext {
	for {
		var more Set[T]
		for i := range set {
			if v := &set[i]; !s.Contains(v.Dot) && (s.HasOp(v.Op) || (also != nil && also(v))) {
				more = append(more, *v)
			}
		}
		if len(more) == 0 {
			return s
		}
		s = ContextWith(s, more) // the added pasts may reveal further duplicates
	}
}

// ContextWith returns the union of base and the context of set.
func ContextWith[T any](base CausalContext, set Set[T]) CausalContext {
	h := history{evicted: base.evicted}
	longest := len(base.ops)
	for i := range set {
		longest = max(longest, len(set[i].Past.ops))
		h.evicted = h.evicted.union(set[i].Past.evicted)
	}
	h.ops = make([]knownOp, 0, min(len(set)+longest, maxOps))

	var first [maxOps]int32 // for each of the siblings' operations, the index of its first version
	h.limit = maxSiblingOps
	for i := range set {
		v, n := &set[i], len(h.ops)
		if at := h.add(&knownOp{v.Op, v.Since, v.Retried}, true); at == n {
			first[at] = int32(i)
		} else if at >= 0 {
			h.markRetried(at) // the operation has two dots
		}
	}
	siblings := len(h.ops)

	h.limit = MaxRecentOps
	if len(base.ops) > 0 { // some of them belong to the siblings that base's reader saw
		h.limit = min(max(MaxRecentOps, siblings+len(base.ops)), maxSiblingOps)
	}
	inherit := func(past *CausalContext, i int) {
		if i >= len(past.ops) || mutants.Enabled(mutants.ForgetOverwrittenOps) {
			return
		}
		at := h.add(&past.ops[i], false)
		if at >= 0 && at < siblings && !past.Contains(set[first[at]].Dot) {
			h.markRetried(at) // past has seen the operation under another dot
		}
	}
	// Interleave the pasts, most recent first, so that one sibling's history does not evict all of
	// another's.
	for i := range longest {
		inherit(&base, i)
		for j := range set {
			inherit(&set[j].Past, i)
		}
	}
	if len(h.ops) == 0 {
		h.ops = nil
	}
	return CausalContext{Clock: seenDots(base.Clock, set), ops: h.ops, evicted: h.evicted}
}

// WithUnstored returns s plus the operations of the given versions, which have no dots and are
// never stored. They are ordered from most to least recent. A version with the resulting past has
// overwritten them, as far as their retries can tell.
func WithUnstored[T any](s CausalContext, versions []Version[T]) CausalContext {
	if len(versions) == 0 {
		return s
	}
	h := history{evicted: s.evicted, limit: maxSiblingOps}
	for i := range versions {
		h.add(&knownOp{Op: versions[i].Op, since: versions[i].Since}, false)
	}
	for i := range s.ops {
		h.add(&s.ops[i], true)
	}
	return CausalContext{Clock: s.Clock, ops: h.ops, evicted: h.evicted}
}

// seenDots returns base plus the dots and the pasts of set.
func seenDots[T any](base Clock, set Set[T]) Clock {
	if len(set) == 1 {
		return base.Union(set[0].Past.With(set[0].Dot))
	}
	var b clockBuilder
	b.add(base)
	for i := range set {
		b.add(set[i].Past.Clock)
		b.addDot(set[i].Dot)
	}
	return b.clock()
}

// history collects the operations of a new context, most recent first. It evicts those that exceed
// its limits.
type history struct {
	ops     []knownOp
	evicted watermarks
	limit   int // the maximum number of operations that are not retried
	retried int // the number of retried operations
	index   opIndex
}

// add adds k or merges it with its earlier entry, and returns its position. It returns -1 if k is
// evicted or has no ID. A sibling's operation is exempt from maxRetriedOps.
func (h *history) add(k *knownOp, sibling bool) int {
	slot := h.index.slot(&k.Op, func(i int) *Op { return &h.ops[i].Op })
	if *slot != 0 {
		at := int(*slot) - 1
		h.ops[at].since = max(h.ops[at].since, k.since)
		if k.retried {
			h.markRetried(at)
		}
		return at
	}
	room := len(h.ops)-h.retried < h.limit
	if k.retried {
		room = sibling || h.retried < maxRetriedOps
	}
	switch {
	case k.Op == Op{}:
		return -1
	case !room || len(h.ops) == maxOps:
		h.evicted.add(k)
		return -1
	case k.retried:
		h.retried++
	}
	h.ops = append(h.ops, *k)
	*slot = uint8(len(h.ops))
	return len(h.ops) - 1
}

func (h *history) markRetried(at int) {
	if !h.ops[at].retried {
		h.ops[at].retried = true
		h.retried++
	}
}

// opIndex is an open-addressing hash table over a list of at most maxOps operations. Each element
// is a position in the list plus one, or 0 if it is free. Unlike a map, it needs no allocation.
type opIndex [1 << opIndexBits]uint8

const opIndexBits = 9

// slot returns the element that refers to op, or the free element that op would use. at returns the
// operation at a position in the list.
func (x *opIndex) slot(op *Op, at func(int) *Op) *uint8 {
	const golden = 0x9e3779b97f4a7c15 // for Fibonacci hashing
	hash := (binary.BigEndian.Uint64(op[:8])*golden ^ binary.BigEndian.Uint64(op[8:])) * golden
	for i := hash >> (64 - opIndexBits); ; i++ {
		if p := &x[i%uint64(len(x))]; *p == 0 || *at(int(*p) - 1) == *op {
			return p
		}
	}
}
