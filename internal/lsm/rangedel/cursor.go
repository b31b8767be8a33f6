package rangedel

// Cursor answers Set.Cover for a series of keys at one sequence number. The keys may come in any
// order. A scan in either direction needs a constant number of comparisons for each key and for
// each fragment that it passes. The zero Cursor is over the empty set. A Cursor is not safe for
// concurrent use.
type Cursor struct {
	set     *Set
	visible int             // number of tombstones that the reader sees
	blocks  []blockPosition // the blocks that have been searched so far, newest first
	depth   int             // number of blocks that the last lookup used
}

// blockPosition is the result of the last search in one block.
type blockPosition struct {
	node    *node
	index   int   // result of Set.find
	covered bool  // the fragment at index contains the key
	keys    Range // keys for which this block and all newer ones give the same results
}

// Reset makes c a cursor over the tombstones of s that a read at sequence number at sees.
func (c *Cursor) Reset(s *Set, at uint64) {
	*c = Cursor{set: s, visible: s.visible(at), blocks: c.blocks[:0]}
}

// Cover is like Set.Cover.
func (c *Cursor) Cover(user []byte) (seq uint64, ok bool) {
	// Newer blocks are smaller and their gaps are wider, so their results usually still hold.
	for c.depth > 0 && !c.blocks[c.depth-1].keys.Contains(c.set.order, user) {
		c.depth--
	}
	for {
		end, keys := c.visible, Range{}
		if c.depth > 0 {
			p := &c.blocks[c.depth-1]
			if p.covered {
				return c.set.seq(p.node.skyline[p.index]), true
			}
			end, keys = p.node.first, p.keys
		}
		if end == 0 {
			return 0, false
		}
		if c.depth == len(c.blocks) {
			c.blocks = append(c.blocks, blockPosition{node: &c.set.nodes[end-1]})
		}
		c.blocks[c.depth].seek(c.set, user, keys)
		c.depth++
	}
}

// seek searches the block for user. The newer blocks have no tombstone in gap, which contains user.
func (p *blockPosition) seek(s *Set, user []byte, gap Range) {
	skyline := p.node.skyline
	// Search only the neighbors of the last position if they enclose user.
	lo, hi := max(p.index-1, 0), min(p.index+1, len(skyline))
	if (lo > 0 && s.order.Compare(user, s.key(skyline[lo-1].end)) < 0) || (hi < len(skyline) && s.order.Compare(user, s.key(skyline[hi].end)) >= 0) {
		lo, hi = 0, len(skyline)
	}
	p.index = lo + s.find(skyline[lo:hi], user)
	p.covered, p.keys = s.contains(skyline, p.index, user), gap
	if p.covered {
		p.keys.narrow(s.order, s.key(skyline[p.index].start), s.key(skyline[p.index].end))
		return
	}
	if p.index > 0 {
		p.keys.narrow(s.order, s.key(skyline[p.index-1].end), nil)
	}
	if p.index < len(skyline) {
		p.keys.narrow(s.order, nil, s.key(skyline[p.index].start))
	}
}
