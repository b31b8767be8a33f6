package ring

import (
	"math"
	"slices"
)

// Segment is a range of tokens with the same set of replicas. First and Last are inclusive, and a
// segment never wraps around the end of the ring.
type Segment struct {
	First, Last Token
	Nodes       []uint64 // sorted node IDs
}

// Segments partitions the whole ring in ascending order. Adjacent ranges with the same set of
// replicas are coalesced.
func (r *Ring) Segments() (list []Segment) {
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
