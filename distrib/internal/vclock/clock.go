// Package vclock tracks causality between the versions of a key. It implements dotted version
// vectors (Preguiça, Baquero, Almeida, Fonte, Gonçalves, "Brief announcement: efficient causality
// tracking in distributed storage systems with dotted version vectors", PODC 2012) with per-key
// actor epochs, as in Riak.
//
//	a := vclock.Actor{Node: 1, ActorEpoch: 7}
//	dot, err := vclock.NextDot(set, a, lastCounter, context) // node 1 stores a write
//	set = vclock.Merge(set, vclock.Set[T]{{Dot: dot, Op: op, Past: context, Value: value}})
//	set = vclock.Merge(set, other) // merge another replica's versions
//	siblings = vclock.Visible(set) // the versions to return with a read
//	context = vclock.Context(set)  // the causal context to return with a read
//	x.Clock.Compare(y.Clock)       // Equal, Ancestor, Descends or Concurrent
//
// # Model
//
// Each write of a key is identified by a dot: the actor that first stored it, and that actor's
// counter for the key. A Clock is a set of dots. A Version consists of a write's dot, the context
// that its writer had seen (its past), and the value. A version is overwritten by exactly those
// versions whose past contains its dot. The versions that remain in a Set are concurrent, and are
// called siblings.
//
// A plain version vector stores only the highest counter per actor. But a replica may miss one
// write and receive the next, and a reader of that replica has then seen only the second. A Clock
// therefore also lists the individual dots above a gap. The gap closes when the missing dot
// arrives.
//
// # Actor epochs
//
// An actor is a node ID and an actor epoch. A node normally continues from its highest counter in
// its own copy of the key. That copy may be gone (lost, handed off or reaped), or after a crash may
// be older than versions that the node has sent to others. The node must then use an actor epoch
// that it has never used before. Otherwise it would issue a dot twice, and a replica that has seen
// the first write would discard the second. See TestReusedActorEpochLosesWrites.
//
// # Retried operations
//
// If the reply to a write is lost, the write is retried on another node and may end up with two
// dots. Seeing one attempt must count as seeing both. A context therefore remembers the IDs of the
// last few operations. It remembers an ID much longer if the operation may have been attempted on
// more than one node (Version.Retried), because its duplicate can arrive very late from a
// partitioned node.
//
// Two attempts can have different pasts, so Merge keeps both. Visible hides the duplicate from
// clients, and the next write covers its dot (Context, Extend).
//
// When a context evicts an ID, it raises a watermark to the operation's Version.Since. FindOp uses
// the watermarks to recognize an attempt that may be a duplicate of an evicted operation. Such an
// attempt must not be stored.
//
// One case remains. Two attempts were both stored, each on a node that did not know the other, and
// the ID was evicted before any write covered the second dot. That copy then shows as a sibling. It
// replaces no newer value. See TestLateDuplicate.
//
// # Concurrency and decoding
//
// Values are immutable and safe for concurrent use, and functions do not modify their arguments.
// No input makes a decoder panic or allocate more than in proportion to its length.
package vclock

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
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

// entry holds the dots of one actor: the counters 1 to upTo, and those in extra. extra is sorted
// and starts above upTo+1.
type entry struct {
	Actor
	upTo  uint64
	extra []uint64
}

// last returns the highest counter in e.
func (e entry) last() uint64 {
	if n := len(e.extra); n > 0 {
		return e.extra[n-1]
	}
	return e.upTo
}

func (e entry) contains(counter uint64) bool {
	if counter <= e.upTo {
		return counter > 0
	}
	_, ok := slices.BinarySearch(e.extra, counter)
	return ok
}

// within reports whether e is a subset of f.
func (e entry) within(f entry) bool {
	if e.upTo > f.upTo {
		return false // f does not contain f.upTo+1
	}
	for _, c := range e.extra {
		if !f.contains(c) {
			return false
		}
	}
	return true
}

// union returns the union of two entries of the same actor.
func (e entry) union(f entry) entry {
	out := entry{Actor: e.Actor, upTo: max(e.upTo, f.upTo)}
	all := slices.Concat(e.extra, f.extra)
	slices.Sort(all)
	for _, c := range slices.Compact(all) {
		switch {
		case c <= out.upTo:
		case c == out.upTo+1:
			out.upTo = c
		default:
			out.extra = append(out.extra, c)
		}
	}
	return out
}

// with returns e plus a counter that e does not yet contain.
func (e entry) with(counter uint64) entry {
	if counter == e.upTo+1 && len(e.extra) == 0 {
		e.upTo = counter
		return e
	}
	return e.union(entry{extra: []uint64{counter}})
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
	return ok && e.contains(d.Counter)
}

// Last returns the highest counter of a in c, or 0 if there is none.
func (c Clock) Last(a Actor) uint64 {
	e, _ := c.find(a)
	return e.last()
}

// HasLongGap reports whether the latest counters of a in c are a long run above a gap. A writer
// causes this if it keeps replacing its own version while it ignores a sibling. Each further dot of
// a would enlarge the clock, whereas the dots of a new actor would not.
func (c Clock) HasLongGap(a Actor) bool {
	const run = 32
	e, _ := c.find(a)
	n := len(e.extra)
	return n > run && e.extra[n-1]-e.extra[n-1-run] == run
}

// Actors returns the actors that have a dot in c, in ascending order.
func (c Clock) Actors() []Actor {
	list := make([]Actor, len(c.entries))
	for i, e := range c.entries {
		list[i] = e.Actor
	}
	return list
}

// All yields the dots of each actor in c, in ascending order of actor. The caller must not modify
// Span.Beyond.
func (c Clock) All() iter.Seq2[Actor, Span] {
	return func(yield func(Actor, Span) bool) {
		for _, e := range c.entries {
			if !yield(e.Actor, Span{Last: e.upTo, Beyond: e.extra}) {
				return
			}
		}
	}
}

// Span is a set of counters of one actor: 1 to Last, and those in Beyond, which are sorted and
// greater than Last+1.
type Span struct {
	Last   uint64
	Beyond []uint64
}

// FromSpans builds a clock from spans. They may come in any order, and an actor may have several.
func FromSpans(spans iter.Seq2[Actor, Span]) (c Clock) {
	for a, s := range spans {
		beyond := slices.DeleteFunc(slices.Clone(s.Beyond), func(n uint64) bool { return n == 0 })
		e := entry{Actor: a, upTo: s.Last}.union(entry{Actor: a, extra: beyond})
		if e.last() > 0 {
			c = c.Union(Clock{[]entry{e}})
		}
	}
	return c
}

// With returns c plus d. It ignores a dot with counter 0, which identifies no write.
func (c Clock) With(d Dot) Clock {
	i, known := c.search(d.Actor)
	switch {
	case d.Counter == 0 || (known && c.entries[i].contains(d.Counter)):
		return c
	case !known:
		return Clock{slices.Insert(slices.Clip(c.entries), i, entry{Actor: d.Actor}.with(d.Counter))}
	}
	entries := slices.Clone(c.entries)
	entries[i] = entries[i].with(d.Counter)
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
			out, a, b = append(out, a[0].union(b[0])), a[1:], b[1:]
		}
	}
	return Clock{append(append(out, a...), b...)}
}

// within reports whether c is a subset of d.
func (c Clock) within(d Clock) bool {
	for _, e := range c.entries {
		if f, ok := d.find(e.Actor); !ok || !e.within(f) {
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

// String formats c as {NODE.ACTOREPOCH:UPTO+EXTRA+EXTRA NODE.ACTOREPOCH:...}.
func (c Clock) String() string {
	var b strings.Builder
	b.WriteByte('{')
	for i, e := range c.entries {
		if i > 0 {
			b.WriteByte(' ')
		}
		fmt.Fprintf(&b, "%d.%d:%d", e.Node, e.ActorEpoch, e.upTo)
		for _, x := range e.extra {
			fmt.Fprintf(&b, "+%d", x)
		}
	}
	b.WriteByte('}')
	return b.String()
}

// Append appends the encoding of c to dst and returns it. The encoding is a series of uvarints. It
// starts with the number of actors. Each actor then has its node, actor epoch, upTo, the number of
// extra counters, and each extra counter as a delta from the previous one or from upTo. Equal
// clocks have equal encodings.
func (c Clock) Append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(c.entries)))
	for _, e := range c.entries {
		dst = binary.AppendUvarint(dst, e.Node)
		dst = binary.AppendUvarint(dst, e.ActorEpoch)
		dst = binary.AppendUvarint(dst, e.upTo)
		dst = binary.AppendUvarint(dst, uint64(len(e.extra)))
		for before := e.upTo; len(e.extra) > 0; e.extra = e.extra[1:] {
			dst = binary.AppendUvarint(dst, e.extra[0]-before)
			before = e.extra[0]
		}
	}
	return dst
}

var (
	errShort        = errors.New("decode clock: input is truncated")
	errNotCanonical = errors.New("decode clock: encoding is not canonical")
)

// typicalActors is the initial capacity of a decoded clock. It covers a key's current replicas and
// a few former ones.
const typicalActors = 8

// Decode decodes a clock from the start of b and returns the remaining bytes. It accepts only the
// canonical encoding that Append produces.
func Decode(b []byte) (c Clock, rest []byte, err error) {
	d := decoder{rest: b}
	n := d.count(4)
	if n > 0 {
		c.entries = make([]entry, 0, min(n, typicalActors))
	}
	for range n {
		e := entry{Actor: Actor{Node: d.uvarint(), ActorEpoch: d.uvarint()}, upTo: d.uvarint()}
		before := e.upTo
		extras := d.count(1)
		for i := range extras {
			step := d.uvarint()
			if step == 0 || (i == 0 && step < 2) || before+step < before {
				d.fail(errNotCanonical)
				break
			}
			before += step
			e.extra = append(e.extra, before)
		}
		if k := len(c.entries); e.last() == 0 || (k > 0 && c.entries[k-1].Actor.Compare(e.Actor) >= 0) {
			d.fail(errNotCanonical)
		}
		if d.err != nil {
			return Clock{}, nil, d.err
		}
		c.entries = append(c.entries, e)
	}
	return c, d.rest, d.err
}

// decoder reads uvarints and retains the first error.
type decoder struct {
	rest []byte
	err  error
}

func (d *decoder) fail(err error) {
	if d.err == nil {
		d.err = err
	}
}

func (d *decoder) uvarint() uint64 {
	v, n := binary.Uvarint(d.rest)
	switch {
	case d.err != nil:
		return 0
	case n == 0:
		d.fail(errShort)
		return 0
	case n < 0 || (n > 1 && d.rest[n-1] == 0):
		d.fail(errNotCanonical)
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

// count reads the length of a list whose elements take at least size bytes each. It fails if the
// remaining input is too short for that many.
func (d *decoder) count(size int) int {
	n := d.uvarint()
	if n > uint64(len(d.rest)/size) {
		d.fail(errShort)
		return 0
	}
	return int(n)
}
