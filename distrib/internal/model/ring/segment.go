package ring

import (
	"math"
	"slices"
	"sort"
)

// Segment is a range of tokens with the same set of replicas. First and Last are inclusive, and a
// segment never wraps around the end of the ring.
type Segment struct {
	First, Last Token
	Nodes       []uint64 // sorted node IDs
}

// Span returns the smallest span that contains s. It may share its first and its last value with
// the spans of the adjacent segments.
func (s Segment) Span() Span { return Span{First: s.First.Hi, Last: s.Last.Hi} }

// segmentIndex holds all segments, and those of each node.
type segmentIndex struct {
	all    []Segment
	byNode map[uint64][]Segment
}

func newSegmentIndex(all []Segment) *segmentIndex {
	x := &segmentIndex{all: all, byNode: map[uint64][]Segment{}}
	for _, s := range all {
		for _, id := range s.Nodes {
			x.byNode[id] = append(x.byNode[id], s)
		}
	}
	return x
}

// Segments partitions the whole ring in ascending order. Adjacent ranges with the same set of
// replicas are coalesced. The caller must not modify the result.
func (r *Ring) Segments() []Segment { return r.segments().all }

// SegmentsOf returns those of Segments that a node owns. The caller must not modify the result.
func (r *Ring) SegmentsOf(node uint64) []Segment { return r.segments().byNode[node] }

// Overlapping returns the segments of an ascending list that overlap the range from first to last.
// The bounds are the high 64 bits of tokens, and are inclusive. The result aliases list.
func Overlapping(list []Segment, first, last uint64) []Segment {
	list = list[sort.Search(len(list), func(i int) bool { return list[i].Last.Hi >= first }):]
	return list[:sort.Search(len(list), func(i int) bool { return list[i].First.Hi > last })]
}

func (r *Ring) computeSegments() (list []Segment) {
	var first *Segment // the part of the wrapping range that lies at the end of the ring
	add := func(s Segment) {
		if k := len(list); k > 0 && slices.Equal(list[k-1].Nodes, s.Nodes) {
			list[k-1].Last = s.Last
			return
		}
		list = append(list, s)
	}
	end := Token{Hi: math.MaxUint64, Lo: math.MaxUint64}
	for rg, nodes := range r.Ranges() {
		var ids []uint64
		for _, n := range nodes {
			ids = append(ids, r.Node(n).ID)
		}
		slices.Sort(ids)
		if first == nil {
			first = &Segment{First: rg.After.Next(), Last: end, Nodes: ids}
			add(Segment{Last: rg.Last, Nodes: ids})
			continue
		}
		add(Segment{First: rg.After.Next(), Last: rg.Last, Nodes: ids})
	}
	if first.First != (Token{}) { // otherwise a node has the highest token, and no range wraps
		add(*first)
	}
	return list
}

// Segments partitions the whole ring in ascending order. In a joint view, each segment lies within
// one segment of each ring, and lists the owners in both. The caller must not modify the result.
func (v *View) Segments() []Segment { return v.segments().all }

// SegmentsOf returns those of Segments that a node owns. The caller must not modify the result.
func (v *View) SegmentsOf(node uint64) []Segment { return v.segments().byNode[node] }

// jointSegments intersects the segments of two rings.
func jointSegments(old, next []Segment) (list []Segment) {
	for first := (Token{}); len(old) > 0; first = list[len(list)-1].Last.Next() {
		s := Segment{first, old[0].Last, slices.Concat(old[0].Nodes, next[0].Nodes)}
		order := s.Last.Compare(next[0].Last)
		if order >= 0 {
			s.Last, next = next[0].Last, next[1:]
		}
		if order <= 0 {
			old = old[1:]
		}
		slices.Sort(s.Nodes)
		s.Nodes = slices.Compact(s.Nodes)
		list = append(list, s)
	}
	return list
}
