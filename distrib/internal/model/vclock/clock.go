// Package vclock tracks causality between the versions of a key. It implements dotted version
// vectors (Preguiça, Baquero, Almeida, Fonte, Gonçalves, "Brief announcement: efficient causality
// tracking in distributed storage systems with dotted version vectors", PODC 2012) with per-key
// actor epochs, as in Riak.
//
//	a := vclock.Actor{Node: 1, ActorEpoch: 7}
//	dot, err := vclock.NextDot(set, a, lastCounter, past) // node 1 reserves a dot for a write
//	set = vclock.Merge(set, vclock.Set[T]{{Dot: dot, Past: past, Value: value}})
//	set = vclock.Merge(set, other) // merge another replica's versions
//	context = vclock.Context(set)  // the causal context to return with a read
//	x.Compare(y)                   // Equal, Ancestor, Descends or Concurrent
//
// # Model
//
// Each write of a key is identified by one dot: the actor that reserved it, and that actor's
// counter for the key. A Clock is a set of dots. A Version consists of a write's dot, the clock
// that its writer had seen (its past), and the value. A version is overwritten by exactly those
// versions whose past contains its dot. The versions that remain in a Set are concurrent, and are
// called siblings. A past that contains a dot must contain that dot's past too.
//
// A plain version vector stores only the highest counter per actor. But a replica may miss one
// write and receive the next, and a reader of that replica has then seen only the second. A Clock
// therefore also lists the ranges of counters above a gap. The gap closes when the missing dot
// arrives. It stays if the dot was reserved but never stored.
//
// # Actor epochs
//
// An actor is a node ID and an actor epoch. A node normally continues from its highest counter in
// its own copy of the key. That copy may be gone (lost, handed off or reaped), or after a crash may
// be older than versions that the node has sent to others. The node must then use an actor epoch
// that it has never used before. Otherwise it would issue a dot twice, and a replica that has seen
// the first write would discard the second. See TestReusedActorEpochLosesWrites.
//
// # Concurrency and decoding
//
// Values are immutable and safe for concurrent use, and functions do not modify their arguments.
// No input makes a decoder panic or allocate more than in proportion to its length.
package vclock

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib/internal/base/decode"
)

// Actor is an issuer of dots: a node, identified by its ring ID, in one epoch of its copy of a key.
type Actor struct {
	Node       uint64
	ActorEpoch uint64
}

// Compare orders actors by node, then by actor epoch.
func (a Actor) Compare(b Actor) int {
	if a.Node != b.Node {
		return cmp.Compare(a.Node, b.Node)
	}
	return cmp.Compare(a.ActorEpoch, b.ActorEpoch)
}

// Dot identifies one write of a key. Counter starts at 1.
type Dot struct {
	Actor
	Counter uint64
}

// Compare orders dots by actor, then by counter.
func (d Dot) Compare(e Dot) int {
	return cmp.Or(d.Actor.Compare(e.Actor), cmp.Compare(d.Counter, e.Counter))
}

// String formats d as NODE.ACTOREPOCH:COUNTER.
func (d Dot) String() string { return fmt.Sprintf("%d.%d:%d", d.Node, d.ActorEpoch, d.Counter) }

// Clock is a set of dots. The zero value is the empty set.
type Clock struct{ entries []entry } // sorted by actor; no entry is empty

// entry holds the dots of one actor.
type entry struct {
	Actor
	Span
}

// Span is a set of counters of one actor: 1 to Last, and those in Beyond. The ranges are sorted,
// and a gap precedes each of them.
type Span struct {
	Last   uint64
	Beyond []Range
}

// Range is the counters from First to Last, inclusive.
type Range struct{ First, Last uint64 }

// String formats r as FIRST-LAST, or as its only counter.
func (r Range) String() string {
	if r.First == r.Last {
		return fmt.Sprint(r.First)
	}
	return fmt.Sprintf("%d-%d", r.First, r.Last)
}

// highest returns the highest counter in s.
func (s Span) highest() uint64 {
	if n := len(s.Beyond); n > 0 {
		return s.Beyond[n-1].Last
	}
	return s.Last
}

// covers reports whether s contains all counters of r.
func (s Span) covers(r Range) bool {
	if r.Last <= s.Last {
		return true
	}
	i, _ := slices.BinarySearchFunc(s.Beyond, r.Last, func(b Range, last uint64) int { return cmp.Compare(b.Last, last) })
	return i < len(s.Beyond) && s.Beyond[i].First <= r.First
}

// within reports whether s is a subset of t.
func (s Span) within(t Span) bool {
	return s.Last <= t.Last && !slices.ContainsFunc(s.Beyond, func(r Range) bool { return !t.covers(r) })
}

// union returns the union of s and t. Their ranges need not be sorted or separated by gaps.
func (s Span) union(t Span) Span {
	out := Span{Last: max(s.Last, t.Last)}
	all := slices.Concat(s.Beyond, t.Beyond)
	slices.SortFunc(all, func(a, b Range) int { return cmp.Compare(a.First, b.First) })
	for _, r := range all {
		switch n := len(out.Beyond); {
		case r.First == 0 || r.First > r.Last:
		case r.First-1 > out.highest():
			out.Beyond = append(out.Beyond, r)
		case n == 0:
			out.Last = max(out.Last, r.Last)
		default:
			out.Beyond[n-1].Last = max(out.Beyond[n-1].Last, r.Last)
		}
	}
	return out
}

// with returns s plus a counter.
func (s Span) with(counter uint64) Span {
	if counter == s.Last+1 && len(s.Beyond) == 0 {
		return Span{Last: counter}
	}
	return s.union(Span{Beyond: []Range{{counter, counter}}})
}

// search returns the index of a's entry, or the index at which to insert it.
func (c Clock) search(a Actor) (i int, ok bool) {
	return slices.BinarySearchFunc(c.entries, a, func(e entry, a Actor) int { return e.Actor.Compare(a) })
}

func (c Clock) find(a Actor) (entry, bool) {
	for i := range min(len(c.entries), typicalActors) { // faster than a binary search for small clocks
		if c.entries[i].Actor == a {
			return c.entries[i], true
		}
	}
	i, ok := c.search(a)
	if !ok {
		return entry{}, false
	}
	return c.entries[i], true
}

// Empty reports whether c holds no dot.
func (c Clock) Empty() bool { return len(c.entries) == 0 }

// Contains reports whether d is one of c's dots.
func (c Clock) Contains(d Dot) bool {
	e, ok := c.find(d.Actor)
	return ok && d.Counter > 0 && e.covers(Range{d.Counter, d.Counter})
}

// Last returns the highest counter of a in c, or 0 if there is none.
func (c Clock) Last(a Actor) uint64 {
	e, _ := c.find(a)
	return e.highest()
}

// Size returns the approximate memory use of c in bytes.
func (c Clock) Size() (bytes int) {
	const entryBytes, rangeBytes = 48, 16
	for _, e := range c.entries {
		bytes += entryBytes + rangeBytes*len(e.Beyond)
	}
	return bytes
}

// All yields the dots of each actor in c, in ascending order of actor. The caller must not modify
// Span.Beyond.
func (c Clock) All() iter.Seq2[Actor, Span] {
	return func(yield func(Actor, Span) bool) {
		for _, e := range c.entries {
			if !yield(e.Actor, e.Span) {
				return
			}
		}
	}
}

// FromSpans builds a clock from spans. They may come in any order, and an actor may have several.
func FromSpans(spans iter.Seq2[Actor, Span]) (c Clock) {
	for a, s := range spans {
		if e := (entry{a, s.union(Span{})}); e.highest() > 0 {
			c = c.Union(Clock{[]entry{e}})
		}
	}
	return c
}

// With returns c plus d. It ignores a dot with counter 0, which identifies no write.
func (c Clock) With(d Dot) Clock {
	i, known := c.search(d.Actor)
	switch {
	case d.Counter == 0 || (known && c.entries[i].covers(Range{d.Counter, d.Counter})):
		return c
	case !known:
		return Clock{slices.Insert(slices.Clip(c.entries), i, entry{d.Actor, Span{}.with(d.Counter)})}
	}
	entries := slices.Clone(c.entries)
	entries[i].Span = entries[i].with(d.Counter)
	return Clock{entries}
}

// Union returns the union of c and d.
func (c Clock) Union(d Clock) Clock {
	switch {
	case c.Empty():
		return d
	case d.Empty():
		return c
	}
	out := make([]entry, 0, len(c.entries)+len(d.entries))
	a, b := c.entries, d.entries
	for len(a) > 0 && len(b) > 0 {
		switch order := a[0].Actor.Compare(b[0].Actor); {
		case order < 0:
			out, a = append(out, a[0]), a[1:]
		case order > 0:
			out, b = append(out, b[0]), b[1:]
		default:
			out, a, b = append(out, entry{a[0].Actor, a[0].union(b[0].Span)}), a[1:], b[1:]
		}
	}
	return Clock{append(append(out, a...), b...)}
}

// within reports whether c is a subset of d.
func (c Clock) within(d Clock) bool {
	for _, e := range c.entries {
		if f, ok := d.find(e.Actor); !ok || !e.within(f.Span) {
			return false
		}
	}
	return true
}

// Relation is the causal order between two clocks or two versions.
type Relation uint8

// The relations of a to b.
const (
	Equal      Relation = iota // a and b have the same dots
	Ancestor                   // a is a strict subset of b
	Descends                   // a is a strict superset of b
	Concurrent                 // each has a dot that the other lacks
)

// String returns the relation's name in lower case.
func (r Relation) String() string {
	if int(r) < 4 {
		return [...]string{"equal", "ancestor", "descends", "concurrent"}[r]
	}
	return fmt.Sprintf("Relation(%d)", uint8(r))
}

func relation(before, after bool) Relation {
	switch {
	case before && after:
		return Equal
	case before:
		return Ancestor
	case after:
		return Descends
	}
	return Concurrent
}

// Compare returns the relation of c to d.
func (c Clock) Compare(d Clock) Relation { return relation(c.within(d), d.within(c)) }

// String formats c as {NODE.ACTOREPOCH:LAST+COUNTER+FIRST-LAST NODE.ACTOREPOCH:...}.
func (c Clock) String() string {
	var b strings.Builder
	b.WriteByte('{')
	for i, e := range c.entries {
		if i > 0 {
			b.WriteByte(' ')
		}
		fmt.Fprintf(&b, "%d.%d:%d", e.Node, e.ActorEpoch, e.Last)
		for _, r := range e.Beyond {
			fmt.Fprintf(&b, "+%s", r)
		}
	}
	b.WriteByte('}')
	return b.String()
}

// Append appends the encoding of c to dst and returns it. The encoding is a series of uvarints. It
// starts with the number of actors. Each actor then has its node, actor epoch, Span.Last, the
// number of ranges, and both ends of each range as deltas from the preceding counter. Equal clocks
// have equal encodings.
func (c Clock) Append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(c.entries)))
	for _, e := range c.entries {
		dst = binary.AppendUvarint(dst, e.Node)
		dst = binary.AppendUvarint(dst, e.ActorEpoch)
		dst = binary.AppendUvarint(dst, e.Last)
		dst = binary.AppendUvarint(dst, uint64(len(e.Beyond)))
		before := e.Last
		for _, r := range e.Beyond {
			dst = binary.AppendUvarint(dst, r.First-before)
			dst = binary.AppendUvarint(dst, r.Last-r.First)
			before = r.Last
		}
	}
	return dst
}

// typicalActors is the initial capacity of a decoded clock. It covers a key's current replicas and
// a few former ones.
const typicalActors = 8

// Decode decodes a clock from the start of b and returns the remaining bytes. It accepts only the
// canonical encoding that Append produces.
func Decode(b []byte) (c Clock, rest []byte, err error) {
	d := decode.Reader{Rest: b}
	n := d.Count(4)
	if n > 0 {
		c.entries = make([]entry, 0, min(n, typicalActors))
	}
	for i := 0; i < n && d.Err == nil; i++ {
		e := entry{Actor{Node: d.Uvarint(), ActorEpoch: d.Uvarint()}, Span{Last: d.Uvarint()}}
		for range d.Count(2) {
			before := e.highest()
			first := before + d.Uvarint()
			last := first + d.Uvarint()
			if first <= before || first-before < 2 || last < first { // no gap, or an overflow
				d.Fail("encoding is not canonical")
				break
			}
			e.Beyond = append(e.Beyond, Range{first, last})
		}
		if k := len(c.entries); e.highest() == 0 || (k > 0 && c.entries[k-1].Actor.Compare(e.Actor) >= 0) {
			d.Fail("encoding is not canonical")
		}
		c.entries = append(c.entries, e)
	}
	if d.Err != nil {
		return Clock{}, nil, fmt.Errorf("decode clock: %w", d.Err)
	}
	return c, d.Rest, nil
}
