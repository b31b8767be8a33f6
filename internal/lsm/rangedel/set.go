package rangedel

import (
	"cmp"
	"iter"
	"slices"
	"sort"
	"sync"
	"unsafe"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Set is an index of range tombstones. A nil *Set is empty. For n tombstones it uses O(n log n)
// memory however they overlap, and a lookup at any sequence number takes O(log² n) comparisons.
//
// The tombstones are kept in order of sequence number, so a read sees a prefix of them. Over that
// order lies a Fenwick tree. Node i summarizes a block of tombstones that ends with tombstone i,
// and whose length is the largest power of two that divides i+1:
//
//	tombstone  0  1  2  3  4  5  6
//	           -     -     -     -
//	           ----        ----
//	           ----------
//
// The summary is the block's skyline (skyline.go), which maps each key to the newest tombstone of
// the block that covers it. Every prefix consists of at most log n blocks. A lookup searches their
// skylines, newest first, and stops at the first hit. Adding a tombstone appends one node and
// changes no other, so the earlier Set remains valid.
//
// Most reads of a table see all of its tombstones. NewSet therefore builds only one skyline of all
// of them, in O(n) memory. The first read that sees only some of them builds the other nodes.
type Set struct {
	order      *ikey.Order
	nodes      []node
	start, end []byte // bounds of all tombstones
	bytes      int64  // size of the keys and skylines
	buildTree  func() // if not nil, must be called before any block but the last is used
}

// node is a tombstone and the skyline of the block that ends with it.
type node struct {
	Tombstone
	first   int // index of the block's first tombstone
	skyline []fragment
}

// NewSet returns the set of the tombstones in l, or nil if all are empty. It retains their keys.
func NewSet(o *ikey.Order, l List) *Set {
	l = slices.DeleteFunc(slices.Clone(l), func(t Tombstone) bool { return t.Empty(o) })
	if len(l) == 0 {
		return nil
	}
	slices.SortStableFunc(l, func(a, b Tombstone) int { return cmp.Compare(a.Seq, b.Seq) })
	s := &Set{order: o, nodes: make([]node, 0, len(l))}
	for _, t := range l {
		s.push(t)
	}
	last := &s.nodes[len(l)-1]
	last.first, last.skyline = 0, s.skylineOf(0, len(l))
	s.bytes += last.skylineBytes()
	s.buildTree = sync.OnceFunc(func() {
		for i := range len(s.nodes) - 1 {
			s.buildBlock(i)
		}
	})
	return s
}

// Add returns a set that also contains t, and retains t's keys. s remains valid for readers, but
// the caller must not add to it again. Add takes amortized O(log n) time, unless t is older than a
// tombstone in s, in which case it rebuilds the set.
func (s *Set) Add(o *ikey.Order, t Tombstone) *Set {
	if t.Empty(o) {
		return s
	}
	if s == nil || t.Seq < s.MaxSeq() {
		return NewSet(o, append(s.List(), t))
	}
	if s.buildTree != nil {
		s.buildTree()
	}
	next := *s
	next.buildTree = nil
	next.push(t)
	next.buildBlock(s.Len())
	next.bytes += next.nodes[s.Len()].skylineBytes()
	return &next
}

// push appends a node for t, which has no skyline yet.
func (s *Set) push(t Tombstone) {
	i := len(s.nodes)
	if t.Start == nil { // as a bound, nil would mean an open end
		t.Start = []byte{}
	}
	if t.End == nil {
		t.End = []byte{}
	}
	if i == 0 || s.order.Compare(t.Start, s.start) < 0 {
		s.start = t.Start
	}
	if i == 0 || s.order.Compare(t.End, s.end) > 0 {
		s.end = t.End
	}
	s.nodes = append(s.nodes, node{Tombstone: t, first: i})
	s.bytes += int64(len(t.Start) + len(t.End))
}

// buildBlock computes the block of node i, which absorbs each preceding block that is no longer
// than itself.
func (s *Set) buildBlock(i int) {
	n := &s.nodes[i]
	n.skyline = []fragment{wholeFragment(i)}
	for n.first > 0 {
		older := &s.nodes[n.first-1]
		if n.first-older.first > i+1-n.first {
			break
		}
		n.first, n.skyline = older.first, s.overlay(n.skyline, older.skyline)
	}
	if len(n.skyline) < cap(n.skyline)/2 {
		n.skyline = slices.Clone(n.skyline)
	}
}

func (n *node) skylineBytes() int64 { return int64(cap(n.skyline)) * int64(unsafe.Sizeof(fragment{})) }

// Len returns the number of tombstones.
func (s *Set) Len() int {
	if s == nil {
		return 0
	}
	return len(s.nodes)
}

// Bytes returns the heap memory that the set uses, including the keys. It excludes the skylines
// that NewSet has deferred.
func (s *Set) Bytes() int64 {
	if s == nil {
		return 0
	}
	return s.bytes + int64(cap(s.nodes))*int64(unsafe.Sizeof(node{}))
}

// SetBytes estimates Set.Bytes for NewSet(l), assuming that the tombstones are disjoint.
func (l List) SetBytes() int64 {
	n := int64(len(l)) * int64(unsafe.Sizeof(node{})+unsafe.Sizeof(fragment{}))
	for _, t := range l {
		n += int64(len(t.Start) + len(t.End))
	}
	return n
}

// MaxSeq returns the sequence number of the newest tombstone. The set must not be empty.
func (s *Set) MaxSeq() uint64 { return s.nodes[len(s.nodes)-1].Seq }

// List returns the tombstones as a new list, oldest first.
func (s *Set) List() List {
	l := make(List, s.Len())
	for i := range l {
		l[i] = s.nodes[i].Tombstone
	}
	return l
}

// visible returns the number of tombstones that a read at sequence number at sees, and builds the
// blocks that such a read needs.
func (s *Set) visible(at uint64) int {
	if s == nil || s.MaxSeq() <= at {
		return s.Len()
	}
	n := sort.Search(len(s.nodes), func(i int) bool { return s.nodes[i].Seq > at })
	if n > 0 && s.buildTree != nil {
		s.buildTree()
	}
	return n
}

// blocks yields the nodes whose blocks make up the tombstones that a read at sequence number at
// sees, newest first.
func (s *Set) blocks(at uint64) iter.Seq[*node] {
	return func(yield func(*node) bool) {
		for i := s.visible(at); i > 0 && yield(&s.nodes[i-1]); {
			i = s.nodes[i-1].first
		}
	}
}

// MayCover reports whether user lies between the first start and the last end of the tombstones.
func (s *Set) MayCover(user []byte) bool {
	return s != nil && s.order.Compare(user, s.end) < 0 && s.order.Compare(user, s.start) >= 0
}

// Cover returns the sequence number of the newest tombstone that covers user and is visible to a
// read at sequence number at. For that read, the entries for user with a lower sequence number are
// deleted. ok is false if there is no such tombstone.
func (s *Set) Cover(user []byte, at uint64) (seq uint64, ok bool) {
	if !s.MayCover(user) {
		return 0, false
	}
	for n := range s.blocks(at) {
		if i := s.find(n.skyline, user); s.contains(n.skyline, i, user) {
			return s.seq(n.skyline[i]), true
		}
	}
	return 0, false
}

// Extent returns a range [start, end) around user in which every key is covered by a tombstone with
// a sequence number in [minSeq, maxSeq]. ok is false if user is not. The range may consist of many
// tombstones, but it is not always the largest such range.
func (s *Set) Extent(user []byte, minSeq, maxSeq uint64) (start, end []byte, ok bool) {
	for n := range s.blocks(maxSeq) {
		if n.Seq < minSeq {
			break
		}
		i := s.find(n.skyline, user)
		if !s.contains(n.skyline, i, user) || s.seq(n.skyline[i]) < minSeq {
			continue
		}
		first, last := i, i
		if s.nodes[n.first].Seq >= minSeq { // every fragment of the block qualifies
			first, last = contiguous(n.skyline, i)
		}
		if lo := s.key(n.skyline[first].start); !ok || s.order.Compare(lo, start) < 0 {
			start = lo
		}
		if hi := s.key(n.skyline[last].end); !ok || s.order.Compare(hi, end) > 0 {
			end = hi
		}
		ok = true
	}
	return start, end, ok
}

// FindInRange returns the start of a deleted range that overlaps a range of keys, among the
// tombstones with sequence numbers in [minSeq, maxSeq]. The keys begin at lower, which may be nil,
// and endsBefore reports whether a key follows all of them. FindInRange returns nil if there is no
// such range. Its cost is that of Cover plus a step for each older tombstone among the keys.
func (s *Set) FindInRange(lower []byte, endsBefore func([]byte) bool, minSeq, maxSeq uint64) []byte {
	for n := range s.blocks(maxSeq) {
		if n.Seq < minSeq {
			break
		}
		skyline := n.skyline
		if lower != nil {
			skyline = skyline[s.find(skyline, lower):]
		}
		for _, f := range skyline {
			if endsBefore(s.key(f.start)) {
				break
			}
			if s.seq(f) >= minSeq {
				return s.key(f.start)
			}
		}
	}
	return nil
}

// Flatten considers the tombstones with sequence numbers in [minSeq, maxSeq], and returns the parts
// of them that no newer one among them covers. The result is sorted and disjoint, and less than
// twice as long as the number of those tombstones.
func (s *Set) Flatten(minSeq, maxSeq uint64) List {
	first := 0
	if minSeq > 0 {
		first = s.visible(minSeq - 1)
	}
	skyline := s.skylineOf(first, s.visible(maxSeq))
	l := make(List, len(skyline))
	for i, f := range skyline {
		l[i] = Tombstone{Start: s.key(f.start), End: s.key(f.end), Seq: s.seq(f)}
	}
	return l
}
