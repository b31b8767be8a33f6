package compaction

import (
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
)

// clip restricts a plan's first input to the user keys [lo, hi), where a nil bound is open. Without
// it, a table that spans all keys would draw the whole next level into the compaction of any range.
//
// Run divides a clipped plan into parts, and installs them with one edit. One part merges the
// entries within the range into the output level. The others rewrite the remaining entries of each
// input table in its own level. Older L0 tables outside the plan must have no entry in the range.
//
// A nil *clip keeps all keys.
type clip struct {
	order    *ikey.Order
	lo, hi   []byte
	inverted bool // keep the keys outside the range instead
}

// keys returns the range of c.
func (c *clip) keys() keyRange {
	return keyRange{order: c.order, lo: c.lo, hi: c.hi, hiExclusive: true, hiOpen: c.hi == nil}
}

func (c *clip) keeps(user []byte) bool {
	return (&rangedel.Range{Start: c.lo, End: c.hi}).Contains(c.order, user) != c.inverted
}

// cuts reports whether r has keys on both sides of a bound of c.
func (c *clip) cuts(r keyRange) bool {
	return r.straddles(slices.DeleteFunc([][]byte{c.lo, c.hi}, func(bound []byte) bool { return bound == nil }))
}

// rangeOf returns the key range that c keeps of tables.
func (c *clip) rangeOf(tables []*manifest.Table) keyRange {
	r := rangeOfAll(tables)
	if c == nil || c.inverted {
		return r
	}
	if c.lo != nil && c.order.Compare(r.lo, c.lo) < 0 {
		r.lo = c.lo
	}
	if c.hi != nil && !r.endsBefore(c.hi) {
		r.hi = c.hi
		r.hiExclusive = true
	}
	return r
}

// tombstones returns the parts of l that c keeps.
func (c *clip) tombstones(l rangedel.List) (kept rangedel.List) {
	switch {
	case c == nil:
		return l
	case !c.inverted:
		return l.Truncate(c.order, c.lo, c.hi)
	}
	if c.lo != nil {
		kept = l.Truncate(c.order, nil, c.lo)
	}
	if c.hi != nil {
		kept = append(kept, l.Truncate(c.order, c.hi, nil)...)
	}
	return kept
}

// holds reports whether t has an entry or a range tombstone within c, which must not be inverted.
func (c *clip) holds(env *Env, t *manifest.Table) (bool, error) {
	r, release, err := env.OpenTable(t)
	if err != nil {
		return false, err
	}
	defer release()
	if len(c.tombstones(r.RangeDels().TruncateToBounds(t.Order, t.Smallest, t.Largest))) > 0 {
		return true, nil
	}
	it := r.NewIterator(sampleIterOptions)
	defer it.Close()
	found := it.SeekGE(ikey.Seek(c.rangeOf([]*manifest.Table{t}).lo, ikey.MaxSeq))
	return found && !c.keys().endsBefore(it.Key().User), it.Err()
}

// clipOf returns the clip that applies to one of the plan's inputs.
func (p *Plan) clipOf(in Input) *clip {
	if in.Level != p.Inputs[0].Level {
		return nil
	}
	return p.clip
}

// remainders returns the parts of a clipped plan that stay in the level of its first input.
func (p *Plan) remainders() (parts []*Plan) {
	if p.clip == nil {
		return nil
	}
	in := p.Inputs[0]
	groups := cleanGroups(in.Tables)
	if in.Level == 0 {
		groups = slices.Chunk(in.Tables, 1)
	}
	outside := *p.clip
	outside.inverted = true
	for group := range groups {
		if keys := rangeOfAll(group); p.clip.cuts(keys) || !p.clip.keeps(keys.lo) {
			parts = append(parts, &Plan{Inputs: []Input{{in.Level, group}}, Output: in.Level, Reason: p.Reason, clip: &outside})
		}
	}
	return parts
}

// clippedIterator skips the entries that a clip does not keep.
type clippedIterator struct {
	iterator.Iterator
	*clip
	valid bool
}

// iterator restricts it to the keys that c keeps.
func (c *clip) iterator(it iterator.Iterator) iterator.Iterator {
	if c == nil {
		return it
	}
	return &clippedIterator{Iterator: it, clip: c}
}

func (it *clippedIterator) First() bool            { return it.forward(it.Iterator.First()) }
func (it *clippedIterator) Next() bool             { return it.forward(it.Iterator.Next()) }
func (it *clippedIterator) SeekGE(k ikey.Key) bool { return it.forward(it.Iterator.SeekGE(k)) }
func (it *clippedIterator) Last() bool             { return it.backward(it.Iterator.Last()) }
func (it *clippedIterator) Prev() bool             { return it.backward(it.Iterator.Prev()) }
func (it *clippedIterator) SeekLT(k ikey.Key) bool { return it.backward(it.Iterator.SeekLT(k)) }
func (it *clippedIterator) Valid() bool            { return it.valid }

// forward seeks to the next bound until the iterator is at an entry to keep.
func (it *clippedIterator) forward(valid bool) bool {
	for valid && !it.keeps(it.Key().User) {
		bound := it.lo
		if it.inverted {
			bound = it.hi
		}
		valid = bound != nil && it.order.Compare(it.Key().User, bound) < 0 && it.Iterator.SeekGE(ikey.Seek(bound, ikey.MaxSeq))
	}
	it.valid = valid
	return valid
}

// backward is like forward, in the other direction.
func (it *clippedIterator) backward(valid bool) bool {
	for valid && !it.keeps(it.Key().User) {
		bound := it.hi
		if it.inverted {
			bound = it.lo
		}
		valid = bound != nil && it.order.Compare(it.Key().User, bound) >= 0 && it.Iterator.SeekLT(ikey.Seek(bound, ikey.MaxSeq))
	}
	it.valid = valid
	return valid
}
