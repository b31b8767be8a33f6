// Package ring maps keys to nodes with a 128-bit consistent-hash ring and virtual nodes (Karger et
// al., STOC 1997; DeCandia et al., "Dynamo", SOSP 2007, section 4.2).
//
//	r, err := ring.New(ring.Options{Epoch: 7, Replicas: 3}, nodes)
//	t := ring.TokenOf(key)
//	for _, i := range r.Replicas(t) { send(r.Node(i), key) } // the preference list
//	for i := range r.Fallbacks(t) { ... }                    // fallback nodes, nearest first
//	moves := ring.Moves(r, next)                             // ranges that change replicas
//
// # Placement
//
// By default a node has 160 tokens, scaled by its weight. They are the MD5 hashes of "NAME#0",
// "NAME#1" and so on. A key belongs to the node with the next token clockwise from the key's token.
// The key's preference list consists of the first distinct nodes from there on, each from a
// different zone until all zones are used. A node without a zone counts as its own zone. Placement
// thus depends only on the options and on the names, zones and weights of the nodes.
//
// A Ring is immutable and safe for concurrent use.
package ring

import (
	"cmp"
	"fmt"
	"iter"
	"math"
	"math/bits"
	"slices"
	"strconv"
	"sync"
)

// Defaults and limits for the arguments of New.
const (
	DefaultReplicas = 3
	MaxReplicas     = 16
	DefaultVNodes   = 160
	MinVNodes       = 150
	MaxVNodes       = 200
	MaxNodes        = 10_000
	MinWeight       = 1.0 / 16
	MaxWeight       = 16
)

// Node is a member of the ring.
type Node struct {
	ID     uint64  // never reused for another node
	Name   string  // unique and not empty
	Zone   string  // failure domain; if empty, the node is its own zone
	Weight float64 // relative share of the data, MinWeight to MaxWeight; 0 means 1
}

func (n Node) weight() float64 {
	if n.Weight == 0 {
		return 1
	}
	return n.Weight
}

// Options configures a ring. The zero value means epoch 0 and three replicas.
type Options struct {
	Epoch    uint64 // increases with every change of the ring
	Replicas int    // preference list length, 1 to MaxReplicas; 0 means DefaultReplicas
	VNodes   int    // tokens at weight 1, MinVNodes to MaxVNodes; 0 means DefaultVNodes
}

// Ring is an immutable assignment of tokens to nodes.
type Ring struct {
	opts  Options
	nodes []Node // sorted by name

	tokens []Token // sorted
	owner  []int32 // for each token, an index into nodes
	// lists holds the preference lists of all tokens back to back. Each has depth indexes into
	// nodes.
	lists []int32
	depth int
	zones int
	// first[b] is the index of the first token whose top bits (Hi >> shift) are at least b.
	first []int32
	shift uint

	ids      map[uint64]bool
	segments func() *segmentIndex // computed on first use
}

// New builds a ring from nodes. It returns an error if an option or a node is invalid.
func New(opts Options, nodes []Node) (*Ring, error) {
	opts.Replicas, opts.VNodes = cmp.Or(opts.Replicas, DefaultReplicas), cmp.Or(opts.VNodes, DefaultVNodes)
	switch {
	case opts.Replicas < 1 || opts.Replicas > MaxReplicas:
		return nil, fmt.Errorf("ring: %d replicas, want 1 to %d", opts.Replicas, MaxReplicas)
	case opts.VNodes < MinVNodes || opts.VNodes > MaxVNodes:
		return nil, fmt.Errorf("ring: %d virtual nodes, want %d to %d", opts.VNodes, MinVNodes, MaxVNodes)
	case len(nodes) == 0 || len(nodes) > MaxNodes:
		return nil, fmt.Errorf("ring: %d nodes, want 1 to %d", len(nodes), MaxNodes)
	}
	r := &Ring{opts: opts, nodes: slices.Clone(nodes)}
	slices.SortFunc(r.nodes, func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
	if err := checkNodes(r.nodes); err != nil {
		return nil, err
	}
	if err := r.place(); err != nil {
		return nil, err
	}
	r.index()
	r.makeLists()
	r.ids = make(map[uint64]bool, len(nodes))
	for _, n := range nodes {
		r.ids[n.ID] = true
	}
	r.segments = sync.OnceValue(func() *segmentIndex { return newSegmentIndex(r.computeSegments()) })
	return r, nil
}

func checkNodes(nodes []Node) error {
	ids := make(map[uint64]string, len(nodes))
	for i, n := range nodes {
		other, taken := ids[n.ID]
		switch w := n.weight(); {
		case n.Name == "":
			return fmt.Errorf("ring: node %d has no name", n.ID)
		case i > 0 && nodes[i-1].Name == n.Name:
			return fmt.Errorf("ring: two nodes are named %q", n.Name)
		case taken:
			return fmt.Errorf("ring: nodes %q and %q have the same id %d", other, n.Name, n.ID)
		case !(w >= MinWeight && w <= MaxWeight):
			return fmt.Errorf("ring: weight %g of node %q, want %g to %d", n.Weight, n.Name, MinWeight, MaxWeight)
		}
		ids[n.ID] = n.Name
	}
	return nil
}

// vnodes returns the number of tokens of n.
func (r *Ring) vnodes(n Node) int { return max(1, int(math.Round(float64(r.opts.VNodes)*n.weight()))) }

// place computes and sorts the tokens of all nodes.
func (r *Ring) place() error {
	type vnode struct {
		token Token
		owner int32
	}
	var all []vnode
	for i, n := range r.nodes {
		name := []byte(n.Name + "#")
		for v := range r.vnodes(n) {
			all = append(all, vnode{TokenOf(strconv.AppendInt(name, int64(v), 10)), int32(i)})
		}
	}
	slices.SortFunc(all, func(a, b vnode) int { return a.token.Compare(b.token) })
	r.tokens, r.owner = make([]Token, len(all)), make([]int32, len(all))
	for i, v := range all {
		if i > 0 && v.token == all[i-1].token {
			return fmt.Errorf("ring: nodes %q and %q both hash to token %s; rename one of them", r.nodes[all[i-1].owner].Name, r.nodes[v.owner].Name, v.token)
		}
		r.tokens[i], r.owner[i] = v.token, v.owner
	}
	return nil
}

// index buckets the tokens by their top bits. Tokens are uniformly distributed, so each bucket
// holds only a few.
func (r *Ring) index() {
	width := bits.Len(uint(len(r.tokens)))
	r.shift = uint(64 - width)
	r.first = make([]int32, 1<<width+1)
	at := 0
	for b := range r.first {
		for at < len(r.tokens) && r.tokens[at].Hi>>r.shift < uint64(b) {
			at++
		}
		r.first[b] = int32(at)
	}
}

// slot returns the index of the first token at or clockwise after t.
func (r *Ring) slot(t Token) int {
	b := t.Hi >> r.shift
	i, end := int(r.first[b]), int(r.first[b+1])
	for i < end && r.tokens[i].before(t) {
		i++
	}
	if i == len(r.tokens) {
		return 0
	}
	return i
}

// makeLists computes the preference list of every token.
func (r *Ring) makeLists() {
	zones := map[string]bool{}
	for _, n := range r.nodes {
		if n.Zone != "" {
			zones[n.Zone] = true
		} else {
			r.zones++
		}
	}
	r.zones += len(zones)
	r.depth = min(r.opts.Replicas, len(r.nodes))
	r.lists = make([]int32, 0, r.depth*len(r.tokens))
	skipped := make([]int32, 0, r.depth)
	for slot := range r.tokens {
		start := len(r.lists)
		skipped = skipped[:0]
		for i := range r.walk(slot) {
			list := r.lists[start:]
			if len(list) == min(r.depth, r.zones) && len(list)+len(skipped) >= r.depth {
				break
			}
			switch i := int32(i); {
			case len(list) < min(r.depth, r.zones) && !r.sharesZone(list, i):
				r.lists = append(r.lists, i)
			case len(skipped) < r.depth:
				skipped = append(skipped, i)
			}
		}
		missing := r.depth - (len(r.lists) - start)
		r.lists = append(r.lists, skipped[:missing]...)
	}
}

// sharesZone reports whether node i is in the same zone as a node in list.
func (r *Ring) sharesZone(list []int32, i int32) bool {
	zone := r.nodes[i].Zone
	return zone != "" && slices.ContainsFunc(list, func(j int32) bool { return r.nodes[j].Zone == zone })
}

// walk yields the distinct nodes in clockwise order, starting at the token with index slot.
func (r *Ring) walk(slot int) iter.Seq[int] {
	return func(yield func(int) bool) {
		var few [32]int32 // most walks end after a few nodes
		seen := few[:0]
		var many []bool
		left := len(r.nodes)
		for range r.tokens {
			i := r.owner[slot]
			slot++
			if slot == len(r.tokens) {
				slot = 0
			}
			switch {
			case (many != nil && many[i]) || (many == nil && slices.Contains(seen, i)):
				continue
			case many != nil:
				many[i] = true
			case len(seen) == cap(seen):
				many = make([]bool, len(r.nodes))
				for _, j := range seen {
					many[j] = true
				}
				many[i] = true
			default:
				seen = append(seen, i)
			}
			left--
			if !yield(int(i)) || left == 0 {
				return
			}
		}
	}
}

// Epoch returns Options.Epoch.
func (r *Ring) Epoch() uint64 { return r.opts.Epoch }

// Nodes returns all nodes, sorted by name. The caller must not modify the slice.
func (r *Ring) Nodes() []Node { return r.nodes }

// Node returns the node at index i of Nodes.
func (r *Ring) Node(i int32) Node { return r.nodes[i] }

// Replicas returns the preference list of t as indexes into Nodes. It has Options.Replicas entries,
// or all nodes if there are fewer. The caller must not modify the slice.
func (r *Ring) Replicas(t Token) []int32 {
	at := r.slot(t) * r.depth
	return r.lists[at : at+r.depth : at+r.depth]
}

// Fallbacks yields the nodes outside the preference list of t in clockwise order, which is the
// order in which they substitute for unavailable replicas. It yields all such nodes, but only those
// among the Holders of t may store hints.
func (r *Ring) Fallbacks(t Token) iter.Seq[int32] {
	return func(yield func(int32) bool) {
		slot := r.slot(t)
		list := r.lists[slot*r.depth : (slot+1)*r.depth]
		for i := range r.walk(slot) {
			if !slices.Contains(list, int32(i)) && !yield(int32(i)) {
				return
			}
		}
	}
}

// hintHolders returns the IDs of the fallbacks that may store hints for t: the nearest ones, as
// many as t has replicas. The bound tells reaping and rebalancing where a key's versions can be.
func (r *Ring) hintHolders(t Token) []uint64 {
	ids := make([]uint64, 0, r.depth)
	for i := range r.Fallbacks(t) {
		if ids = append(ids, r.nodes[i].ID); len(ids) == r.depth {
			break
		}
	}
	return ids
}

// Holders returns the IDs of the nodes that may store versions of t: its preference list, followed
// by the fallbacks that may store hints for it.
func (r *Ring) Holders(t Token) []uint64 { return append(r.IDs(t), r.hintHolders(t)...) }

// Ranges yields the ranges between consecutive tokens in clockwise order, each with its preference
// list.
func (r *Ring) Ranges() iter.Seq2[Range, []int32] {
	return func(yield func(Range, []int32) bool) {
		after := r.tokens[len(r.tokens)-1]
		for slot, t := range r.tokens {
			if !yield(Range{after, t}, r.lists[slot*r.depth:(slot+1)*r.depth]) {
				return
			}
			after = t
		}
	}
}

// Load returns each node's fraction of all stored data, indexed like Nodes. The fractions sum to 1.
func (r *Ring) Load() []float64 {
	load := make([]float64, len(r.nodes))
	for rng, list := range r.Ranges() {
		for _, i := range list {
			load[i] += rng.Share() / float64(r.depth)
		}
	}
	return load
}
