// Package operands collects the merge operands of one key for reads, flushes and compactions.
//
//	var c operands.Chain
//	c.Add(merger, key, operand) // for each operand, newest first
//	value, err := c.Apply(merger, key.User, base, it)
//
// A Chain is not safe for concurrent use.
package operands

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
)

// Merger is a merge operator. Its methods receive the operands oldest first. They must not modify
// their arguments, and may return slices that alias them.
type Merger interface {
	// Full applies the operands to value, which is nil if the key is absent.
	Full(key, value []byte, operands [][]byte) ([]byte, error)
	// Partial returns one operand with the same effect as the given ones, if there is one.
	Partial(key []byte, operands [][]byte) (operand []byte, ok bool)
}

// Chain collects adjacent merge operands of one key, and applies them in bounded memory.
//
// The operands arrive newest first, but have to be applied oldest first. When those in memory reach
// partBytes, the chain tries to combine them. If the operator cannot, the chain drops them, and
// reads them again when it needs them. The zero value is an empty chain.
type Chain struct {
	// KeepAll keeps all operands in memory. Set it if the chain cannot read them again, because an
	// iterator would return other entries between them.
	KeepAll bool

	count   int    // operands added
	newest  uint64 // sequence number of the first
	dropped []chainPart
	part    chainPart // the operands that held stands for
	held    operandList
	limit   int // size of held at which the chain next tries to shrink it, unless partBytes is higher
}

// chainPart identifies consecutive operands.
type chainPart struct {
	newest uint64
	count  int
}

const (
	partBytes       = 1 << 20
	operandOverhead = 48 // memory that an operand in a list takes besides its bytes
)

// Len returns the number of operands that have been added.
func (c *Chain) Len() int { return c.count }

// Newest returns the sequence number of the first operand.
func (c *Chain) Newest() uint64 { return c.newest }

// NeedsIterator reports whether the chain has dropped operands. If it has, Apply needs an
// iterator that returns them, and moves it.
func (c *Chain) NeedsIterator() bool { return len(c.dropped) > 0 }

// Reset empties the chain, and keeps its buffers.
func (c *Chain) Reset() {
	c.count, c.dropped, c.part, c.limit = 0, c.dropped[:0], chainPart{}, 0
	c.held.reset()
}

// Add copies the next older operand. m may be nil.
func (c *Chain) Add(m Merger, key ikey.Key, operand []byte) {
	if len(c.held.seqs) > 1 && c.held.size() >= max(partBytes, c.limit) {
		c.shrink(m, key.User)
	}
	if c.count == 0 {
		c.newest = key.Seq()
	}
	if c.part.count == 0 {
		c.part.newest = key.Seq()
	}
	c.count, c.part.count = c.count+1, c.part.count+1
	c.held.add(key.Seq(), operand)
}

func (c *Chain) shrink(m Merger, key []byte) {
	var combined []byte
	var ok bool
	if m != nil {
		combined, ok = m.Partial(key, c.held.oldestFirst())
	}
	if ok {
		c.held.reset()
		c.held.add(c.part.newest, combined)
	} else if !c.KeepAll {
		c.dropped, c.part = append(c.dropped, c.part), chainPart{}
		c.held.reset()
	}
	c.limit = 2 * c.held.size() // keeps the total cost linear
}

// Apply returns the result of applying the operands to value. The result may alias value and the
// chain. value may alias the iterator's entry.
func (c *Chain) Apply(m Merger, key, value []byte, it iterator.Iterator) ([]byte, error) {
	value, err := m.Full(key, value, c.held.oldestFirst())
	if err != nil {
		return nil, err
	}
	var list operandList
	for _, part := range slices.Backward(c.dropped) {
		value = bytes.Clone(value) // it may alias the list or the iterator's entry
		list.reset()
		if err := part.read(it, key, func(seq uint64, operand []byte) error {
			list.add(seq, operand)
			return nil
		}); err != nil {
			return nil, err
		}
		if value, err = m.Full(key, value, list.oldestFirst()); err != nil {
			return nil, err
		}
	}
	return value, nil
}

// Combine returns one operand with the effect of the whole chain, if there is one.
func (c *Chain) Combine(m Merger, key []byte) (operand []byte, ok bool) {
	if c.NeedsIterator() || len(c.held.seqs) < 2 {
		return nil, false
	}
	return m.Partial(key, c.held.oldestFirst())
}

// Each calls visit with the operands, newest first. Some may have been combined.
func (c *Chain) Each(key []byte, it iterator.Iterator, visit func(seq uint64, operand []byte) error) error {
	for _, part := range c.dropped {
		if err := part.read(it, key, visit); err != nil {
			return err
		}
	}
	operands := c.held.oldestFirst()
	for i, seq := range c.held.seqs {
		if err := visit(seq, operands[len(operands)-1-i]); err != nil {
			return err
		}
	}
	return nil
}

func (p chainPart) read(it iterator.Iterator, key []byte, visit func(seq uint64, operand []byte) error) error {
	ok := it.SeekGE(ikey.Seek(key, p.newest))
	for range p.count {
		if !ok || it.Key().Kind() != ikey.KindMerge {
			return cmp.Or(it.Err(), fmt.Errorf("key %q: some merge operands are missing when they are read again", key))
		}
		if err := visit(it.Key().Seq(), it.Value()); err != nil {
			return err
		}
		ok = it.Next()
	}
	return it.Err()
}

// operandList holds copies of operands, newest first.
type operandList struct {
	seqs   []uint64
	data   []byte // the operands, concatenated
	ends   []int  // the end of each operand in data
	slices [][]byte
}

func (l *operandList) reset() { l.seqs, l.data, l.ends = l.seqs[:0], l.data[:0], l.ends[:0] }

func (l *operandList) size() int { return len(l.data) + operandOverhead*len(l.seqs) }

func (l *operandList) add(seq uint64, operand []byte) {
	if l.data == nil {
		l.data = []byte{} // an empty operand is not nil
	}
	l.seqs, l.data = append(l.seqs, seq), append(l.data, operand...)
	l.ends = append(l.ends, len(l.data))
}

// oldestFirst returns the operands. They are valid until the list changes.
func (l *operandList) oldestFirst() [][]byte {
	l.slices = l.slices[:0]
	start := 0
	for _, end := range l.ends {
		l.slices, start = append(l.slices, l.data[start:end:end]), end
	}
	slices.Reverse(l.slices)
	return l.slices
}
