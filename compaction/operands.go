package compaction

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/operands"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
	"github.com/cambiumdb/cambium/sstable/blob"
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
// A live entity is treated as in case 2, because its TTL must not extend to the operands. If the
// filter drops it, it is an absent base. A chain is also copied if the operator fails, so that
// reads report the error and no data is lost.
// Case 2 also applies above Env.MaxFoldBytes, which bounds the memory of background work.

// Merger is a merge operator.
type Merger = operands.Merger

// boundedMerger is the operator of a merge, but fails for values above the merge's limit. A chain
// passes its operands in parts, so no result gets far beyond that limit.
type boundedMerger struct{ m *merge }

var errFoldTooLarge = errors.New("the value is too large to fold")

// Full implements Merger.
func (b boundedMerger) Full(key, value []byte, operands [][]byte) ([]byte, error) {
	if b.m.tooLargeToFold(uint64(len(value))) {
		return nil, errFoldTooLarge
	}
	value, err := b.m.env.Merger.Full(key, value, operands)
	if b.m.tooLargeToFold(uint64(len(value))) {
		return nil, errFoldTooLarge
	}
	return value, err
}

// Partial implements Merger. Its limit is lower, because a chain collects twice the size of a
// combined operand before it combines them again, into a copy.
func (b boundedMerger) Partial(key []byte, operands [][]byte) ([]byte, bool) {
	operand, ok := b.m.env.Merger.Partial(key, operands)
	return operand, ok && !b.m.tooLargeToFold(4*uint64(len(operand)))
}

func (m *merge) tooLargeToFold(bytes uint64) bool { return m.maxFold > 0 && bytes > uint64(m.maxFold) }

// collect adds an operand to the chain. It returns false if there is no operator, or if m.iter
// would drop the operand.
func (m *merge) collect(key ikey.Key, value []byte) bool {
	stripe := stripeOf(m.iter.snapshots, key.Seq())
	if m.env.Merger == nil || stripe == m.iter.stripe || m.iter.rangeDeleted(key.Seq(), stripe) {
		return false
	}
	m.chainStripe = stripe
	m.chain.Add(boundedMerger{m}, key, value)
	return true
}

// endKey writes the chain, if there is one, after the last entry of the current key.
func (m *merge) endKey(ctx context.Context) error {
	if m.chain.Len() == 0 {
		return nil
	}
	return m.writeChain(ctx, nil, m.iter.bottommost(m.last) || mutants.Enabled(mutants.MergeWithoutBase))
}

// endChainBefore writes the chain, unless the given entry of the current key continues it.
func (m *merge) endChainBefore(ctx context.Context, key ikey.Key, value []byte) (err error) {
	stripe := stripeOf(m.iter.snapshots, key.Seq())
	if stripe != m.chainStripe {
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
		e, err := entity.Decode(value)
		if err != nil {
			return m.writeChain(ctx, nil, false) // write handles the entity
		}
		absent := e.Expired(int64(m.env.NowMillis))
		if !absent && !m.iter.keptOperand { // as in compactionIter.next
			absent, _ = m.filter(key, e.Value) // fails only for a blob value
		}
		return m.writeChain(ctx, nil, absent)
	case ikey.KindBlobIndex:
		if index, err := blob.DecodeIndex(value); err == nil && m.tooLargeToFold(index.Size) {
			return m.writeChain(ctx, nil, false)
		}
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

// writeChain folds the chain and writes the result. base is valid only if baseKnown is true. It
// leaves m.input on the same entry, but invalidates the slices of that entry.
func (m *merge) writeChain(ctx context.Context, base []byte, baseKnown bool) error {
	defer m.chain.Reset()
	if !m.chain.NeedsIterator() || !m.input.Valid() {
		return m.foldChain(ctx, base, baseKnown)
	}
	position := m.input.Key().Clone()
	if err := m.foldChain(ctx, base, baseKnown); err != nil {
		return err
	}
	if !m.input.SeekGE(position) {
		return cmp.Or(m.input.Err(), fmt.Errorf("key %q is missing when the compaction reads its input again", position.User))
	}
	return nil
}

func (m *merge) foldChain(ctx context.Context, base []byte, baseKnown bool) error {
	c := &m.chain
	var value []byte
	var err error
	kind := ikey.KindMerge
	folded := false
	if baseKnown {
		value, err = c.Apply(boundedMerger{m}, m.last, base, m.input)
		if err := m.input.Err(); err != nil && !mutants.Enabled(mutants.SkipUnreadableBlocks) {
			return err
		}
		folded = err == nil
	}
	if folded {
		kind = ikey.KindSet
	} else if !baseKnown || errors.Is(err, errFoldTooLarge) {
		value, folded = c.Combine(boundedMerger{m}, m.last)
	}
	m.iter.dropped.Merged += uint64(c.Len())
	write := func(seq uint64, value []byte) error {
		m.iter.dropped.Merged--
		return m.write(ctx, ikey.Make(m.last, seq, kind), value)
	}
	if folded {
		return write(c.Newest(), value)
	}
	return c.Each(m.last, m.input, write)
}
