package compaction

import (
	"cmp"
	"math"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// outputSplitter decides at which user keys a merge starts a new output table. It receives the user
// keys in order and never splits the versions of one key. An output ends:
//
//   - at the bounds of a damaged table;
//   - at the target size, or at twice the target size if the plan sets align;
//   - at the start of a grandparent, if the output has reached three quarters of the target size,
//     because shared boundaries make later compactions cheaper; or
//   - at the start of a grandparent, if including it would make the output overlap more than
//     maxOverlap bytes of grandparents. Such a split can fall between two keys of the merge, so
//     that a wide range tombstone does not produce one table that spans the whole next level.
type outputSplitter struct {
	order        *ikey.Order
	grandparents []*manifest.Table
	targetBytes  int64
	maxBytes     int64 // size at which an output ends even without a grandparent boundary
	maxOverlap   int64
	cuts         [][]byte // remaining keys at which an output must end, in ascending order
	tail         []byte   // if not nil, the key from which an output may exceed the target to take the rest

	backfill *backfillSplitter // if not nil, it replaces the rules for sizes

	at      int   // first grandparent that starts after the last key
	overlap int64 // bytes of grandparents that the current output overlaps
}

// newOutputSplitter returns the splitter for the outputs of plan.
func newOutputSplitter(order *ikey.Order, plan *Plan, o Options) *outputSplitter {
	targetBytes := plan.fileBytes(o)
	c := &outputSplitter{
		order:        order,
		grandparents: plan.grandparents,
		targetBytes:  targetBytes,
		maxBytes:     targetBytes,
		maxOverlap:   cmp.Or(plan.maxOverlap, o.maxOverlap(plan.Output)),
	}
	if plan.align {
		c.maxBytes = 2 * targetBytes
		c.maxOverlap = math.MaxInt64
	}
	if plan.backfill != nil {
		c.backfill = plan.backfill.newSplitter(o)
	}
	return c
}

// restrictTo makes c ignore the grandparents that do not overlap keys, and split at those of the
// ascending cuts that lie within keys. It returns c.
func (c *outputSplitter) restrictTo(keys keyRange, cuts [][]byte) *outputSplitter {
	for i := range cuts {
		if keys.straddles(cuts[i : i+1]) {
			c.cuts = append(c.cuts, cuts[i])
		}
	}
	var in []*manifest.Table
	for _, g := range c.grandparents {
		if rangeOf(g).overlaps(keys) {
			in = append(in, g)
		}
	}
	c.grandparents = in
	return c
}

// next reports whether the current output should end before user, the next key of the merge. If so,
// it returns the split key, which is at or before user. The caller must then call next again with
// the same key and the size of the new output.
//
// outputBytes is the size of the current output, or 0 if it is empty. If the merge has no more
// keys, end is true and user is ignored.
func (c *outputSplitter) next(user []byte, end bool, outputBytes int64) (cut []byte, ok bool) {
	if len(c.cuts) == 0 || (!end && c.order.Compare(c.cuts[0], user) > 0) {
		return c.nextBySize(user, end, outputBytes)
	}
	if cut, ok = c.nextBySize(c.cuts[0], false, 0); !ok {
		cut, c.cuts = c.cuts[0], c.cuts[1:]
	}
	return cut, true
}

// nextBySize is like next, but ignores c.cuts.
func (c *outputSplitter) nextBySize(user []byte, end bool, outputBytes int64) (cut []byte, ok bool) {
	if c.backfill != nil {
		return user, !end && c.backfill.endsBefore(user, outputBytes)
	}
	aligned := false
	for c.at < len(c.grandparents) {
		g := c.grandparents[c.at]
		start := g.Smallest.User
		if !end && c.order.Compare(start, user) > 0 {
			break
		}
		aligned = true
		if c.overlap > 0 && c.overlap+int64(g.Size) > c.maxOverlap {
			c.overlap = 0
			return start, true
		}
		c.at++
		c.overlap += int64(g.Size)
	}
	if end || outputBytes == 0 {
		return nil, false
	}
	if outputBytes >= c.maxBytes || (aligned && outputBytes >= c.targetBytes*3/4) {
		if c.tail != nil && outputBytes < 2*c.targetBytes && c.order.Compare(user, c.tail) >= 0 {
			return nil, false
		}
		c.overlap = 0
		if c.at > 0 && !rangeOf(c.grandparents[c.at-1]).endsBefore(user) {
			c.overlap = int64(c.grandparents[c.at-1].Size)
		}
		return user, true
	}
	return nil, false
}
