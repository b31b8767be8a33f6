package compaction

import (
	"context"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/internal/corrupt"
	"github.com/cambiumdb/cambium/internal/entity"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// Folding merge operands.
//
// A chain is a sequence of adjacent operands of one key in one snapshot stripe. No reader sees only
// a part of it, so it can be folded: replaced by one entry with the same effect. A flush or a
// compaction collects a chain, and then looks at the entry that follows:
//
//  1. If that entry is in the same stripe, it is the base of the chain. A tombstone, an expired
//     value and a value under a range tombstone are an absent base. The base is also absent if no
//     older entry exists anywhere. The chain becomes one plain value, which shadows the base.
//  2. Otherwise the base is unknown, or a snapshot needs it. The chain becomes one operand if the
//     operator can combine operands, and is copied if not.
//
// A live entity is treated as in case 2, because its TTL must not extend to the operands. A chain
// is also copied if the operator fails, so that reads report the error and no data is lost.

// Merger is a merge operator. Its methods receive the operands oldest first. They must not modify
// their arguments, and may return slices that alias them.
type Merger interface {
	// Full applies the operands to value, which is nil if the key is absent.
	Full(key, value []byte, operands [][]byte) ([]byte, error)
	// Partial returns one operand with the same effect as the given ones, if there is one.
	Partial(key []byte, operands [][]byte) (operand []byte, ok bool)
}

// operandChain holds the chain that a merge is collecting, newest first.
type operandChain struct {
	stripe int
	seqs   []uint64
	data   []byte // the operands, concatenated
	ends   []int  // the end of each operand in data
	slices [][]byte
	// combined is the size of the chain after the last attempt to combine its operands.
	combined int
}

// OperandOverhead is the memory that a collected operand takes besides its bytes.
const OperandOverhead = 48

// CombineAt returns the size at which collected operands are combined to save memory. previous is
// their size after the last attempt. Doubling it keeps the total cost linear.
func CombineAt(previous int) int { return max(1<<20, 2*previous) }

// oldestFirst returns the operands. They are valid until the next operand is collected.
func (c *operandChain) oldestFirst() [][]byte {
	c.slices = c.slices[:0]
	start := 0
	for _, end := range c.ends {
		c.slices, start = append(c.slices, c.data[start:end:end]), end
	}
	slices.Reverse(c.slices)
	return c.slices
}

// collect adds an operand to the chain. It returns false if there is no operator, or if m.iter
// would drop the operand.
func (m *merge) collect(key ikey.Key, value []byte) bool {
	c, stripe := &m.operands, stripeOf(m.iter.snapshots, key.Seq())
	if m.env.Merger == nil || stripe == m.iter.stripe || m.iter.rangeDeleted(key.Seq(), stripe) {
		return false
	}
	if c.data == nil {
		c.data = []byte{} // an empty operand is not nil
	}
	c.stripe, c.seqs, c.data = stripe, append(c.seqs, key.Seq()), append(c.data, value...)
	c.ends = append(c.ends, len(c.data))
	if c.size() >= CombineAt(c.combined) && len(c.seqs) > 1 {
		if operand, ok := m.env.Merger.Partial(m.last, c.oldestFirst()); ok {
			m.iter.dropped.Merged += uint64(len(c.seqs) - 1)
			c.seqs, c.data = c.seqs[:1], append(c.data[:0], operand...)
			c.ends = append(c.ends[:0], len(c.data))
		}
		c.combined = c.size()
	}
	return true
}

func (c *operandChain) size() int { return len(c.data) + OperandOverhead*len(c.seqs) }

// endKey writes the chain, if there is one, after the last entry of the current key.
func (m *merge) endKey(ctx context.Context) error {
	if len(m.operands.seqs) == 0 {
		return nil
	}
	return m.writeChain(ctx, nil, m.iter.bottommost(m.last) || mutants.Enabled(mutants.MergeWithoutBase))
}

// endChainBefore writes the chain, unless the given entry of the current key continues it.
func (m *merge) endChainBefore(ctx context.Context, key ikey.Key, value []byte) (err error) {
	stripe := stripeOf(m.iter.snapshots, key.Seq())
	if stripe != m.operands.stripe {
		return m.writeChain(ctx, nil, false)
	}
	if m.iter.rangeDeleted(key.Seq(), stripe) {
		return m.writeChain(ctx, nil, true)
	}
	switch key.Kind() {
	case ikey.KindMerge:
		return nil
	case ikey.KindDelete, ikey.KindSingleDelete:
		return m.writeChain(ctx, nil, true)
	case ikey.KindEntity:
		e, err := entity.Decode(value) // write handles an entity that this cannot decode
		return m.writeChain(ctx, nil, err == nil && e.Expired(int64(m.env.NowMillis)))
	case ikey.KindBlobIndex:
		if value, err = m.readBlob(key.User, value); isCorruption(err) {
			return m.writeChain(ctx, nil, false) // a damaged blob file must not block compactions
		} else if err != nil {
			return fmt.Errorf("key %q at sequence %d: %w", key.User, key.Seq(), err)
		}
		m.unpaced += len(value)
	case ikey.KindSet:
	default:
		return m.writeChain(ctx, nil, false)
	}
	if value == nil {
		value = []byte{}
	}
	return m.writeChain(ctx, value, true)
}

func isCorruption(err error) bool {
	_, ok := corrupt.As(err)
	return ok
}

// writeChain folds the chain and writes the result. base is valid only if baseKnown is true.
func (m *merge) writeChain(ctx context.Context, base []byte, baseKnown bool) error {
	c := &m.operands
	seqs, operands := c.seqs, c.oldestFirst()
	c.seqs, c.data, c.ends, c.combined = c.seqs[:0], c.data[:0], c.ends[:0], 0
	var value []byte
	kind, folded := ikey.KindMerge, false
	if baseKnown {
		var err error
		value, err = m.env.Merger.Full(m.last, base, operands)
		kind, folded = ikey.KindSet, err == nil
	} else if len(operands) > 1 {
		value, folded = m.env.Merger.Partial(m.last, operands)
	}
	if folded {
		m.iter.dropped.Merged += uint64(len(seqs) - 1)
		return m.write(ctx, ikey.Make(m.last, seqs[0], kind), value)
	}
	for i, seq := range seqs {
		if err := m.write(ctx, ikey.Make(m.last, seq, ikey.KindMerge), operands[len(seqs)-1-i]); err != nil {
			return err
		}
	}
	return nil
}
