package vclock

import (
	"encoding/binary"
	"iter"
	"slices"

	"github.com/cambiumdb/cambium/internal/mutants"
)

// Op is the ID of a client operation. The zero value means that there is no ID.
type Op [16]byte

const (
	// MaxRecentOps is the number of operation IDs of overwritten versions that a context remembers.
	MaxRecentOps = 8
	// maxRetriedOps is the number of additional IDs that a context remembers for operations
	// attempted on more than one node. Such operations are rare, but a duplicate can arrive after
	// any number of other writes, for example from a paused node or a hint. Each ID adds 16 bytes
	// to the versions that follow.
	maxRetriedOps = 32
	// maxSiblingOps is the number of operation IDs that a context remembers for the siblings that
	// were read.
	maxSiblingOps = 128
	// maxOps is the maximum number of operation IDs in a context. The siblings' IDs also count
	// against MaxRecentOps and maxRetriedOps.
	maxOps = maxSiblingOps + maxRetriedOps
)

// CausalContext describes the versions of a key that a reader has seen: their dots, and the IDs of
// the most recent operations. The IDs deduplicate retried writes. Each attempt may have been stored
// under its own dot, and seeing one attempt counts as seeing all of them.
type CausalContext struct {
	Clock
	ops []knownOp // most recent first
}

// knownOp is a remembered operation. retried means that it may have been attempted on more than one
// node.
type knownOp struct {
	Op
	retried bool
}

// ContextFromClock returns a context with the dots of c and no operation IDs.
func ContextFromClock(c Clock) CausalContext { return CausalContext{Clock: c} }

func (s CausalContext) find(op Op) int {
	first := binary.LittleEndian.Uint64(op[:]) // compare 8 bytes first, which fit in a CPU register
	for i := range s.ops {
		if k := &s.ops[i].Op; binary.LittleEndian.Uint64(k[:]) == first && *k == op {
			return i
		}
	}
	return -1
}

// HasOp reports whether op is one of the operations that s remembers.
func (s CausalContext) HasOp(op Op) bool { return op != Op{} && s.find(op) >= 0 }

// Ops yields the operations that s remembers, most recent first, and whether each may have been
// attempted on more than one node.
func (s CausalContext) Ops() iter.Seq2[Op, bool] {
	return func(yield func(Op, bool) bool) {
		for _, k := range s.ops {
			if !yield(k.Op, k.retried) {
				return
			}
		}
	}
}

// MayHaveEvicted reports whether s may have dropped older operation IDs to stay within its limits.
func (s CausalContext) MayHaveEvicted() bool {
	retried := 0
	for _, k := range s.ops {
		if k.retried {
			retried++
		}
	}
	return retried >= maxRetriedOps || len(s.ops)-retried >= MaxRecentOps
}

// markRetried returns s with op marked as retried, if s remembers op.
func (s CausalContext) markRetried(op Op) CausalContext {
	if i := s.find(op); i >= 0 && !s.ops[i].retried {
		s.ops = slices.Clone(s.ops)
		s.ops[i].retried = true
	}
	return s
}

// withOps returns s with its operations replaced by own, followed by as many of before as the
// limits allow.
func (s CausalContext) withOps(own, before []knownOp) CausalContext {
	s.ops = make([]knownOp, 0, min(len(own)+len(before), maxOps))
	s.add(own)
	n := min(len(s.ops), maxSiblingOps)
	s.ops = s.ops[:n]
	s.add(before)
	kept, retried, usual := s.ops[:0], 0, 0
	for i, k := range s.ops {
		count, limit := &usual, MaxRecentOps
		if k.retried {
			count, limit = &retried, maxRetriedOps
		}
		if i < n || *count < limit && !mutants.Enabled(mutants.ForgetOverwrittenOps) {
			kept = append(kept, k)
			*count++
		}
	}
	if s.ops = kept; len(kept) == 0 {
		s.ops = nil
	}
	return s
}

// add appends the operations that s lacks, and merges the retried marks of the others.
func (s *CausalContext) add(ops []knownOp) {
	for _, k := range ops {
		if i := s.find(k.Op); i >= 0 {
			s.ops[i].retried = s.ops[i].retried || k.retried
		} else if k.Op != (Op{}) {
			s.ops = append(s.ops, k)
		}
	}
}

// retriedFlag is added to the encoded operation count if any operation is marked as retried. It is
// greater than maxOps.
const retriedFlag = 256

// Append appends the encoding of s to dst and returns it: the clock, the number of operations as a
// uvarint, and their IDs. If any operation is marked as retried, the number is increased by 256 and
// a bitmap follows, with one bit per operation, least significant bit first.
func (s CausalContext) Append(dst []byte) []byte {
	n, retried := uint64(len(s.ops)), false
	for i := range s.ops {
		retried = retried || s.ops[i].retried
	}
	if retried {
		n += retriedFlag
	}
	dst = binary.AppendUvarint(s.Clock.Append(dst), n)
	names := len(dst)
	// With spare room for the caller's next field.
	dst = slices.Grow(dst, len(s.ops)*len(Op{})+bitBytes(len(s.ops))+8)
	dst = dst[:names+len(s.ops)*len(Op{})]
	for i := range s.ops {
		*(*Op)(dst[names+i*len(Op{}):]) = s.ops[i].Op
	}
	if !retried {
		return dst
	}
	bits := len(dst)
	dst = append(dst, make([]byte, bitBytes(len(s.ops)))...)
	for i, k := range s.ops {
		if k.retried {
			dst[bits+i/8] |= 1 << (i % 8)
		}
	}
	return dst
}

func bitBytes(n int) int { return (n + 7) / 8 }

// DecodeContext decodes a context from the start of b and returns the remaining bytes. It accepts
// only the canonical encoding that Append produces.
func DecodeContext(b []byte) (s CausalContext, rest []byte, err error) {
	if s.Clock, b, err = Decode(b); err != nil {
		return CausalContext{}, nil, err
	}
	d := decoder{rest: b}
	count := d.uvarint()
	retried := count >= retriedFlag
	if retried {
		count -= retriedFlag
	}
	if count > maxOps {
		d.fail(errNotCanonical)
	}
	if d.err != nil {
		return CausalContext{}, nil, d.err
	}
	n, bits := int(count), 0
	if retried {
		bits = bitBytes(n)
	}
	if len(d.rest) < n*len(Op{})+bits {
		return CausalContext{}, nil, errShort
	}
	if n > 0 {
		s.ops = make([]knownOp, n)
	}
	for i := range s.ops {
		op := Op(d.rest)
		d.rest = d.rest[len(op):]
		if op == (Op{}) || (CausalContext{ops: s.ops[:i]}).find(op) >= 0 {
			return CausalContext{}, nil, errNotCanonical
		}
		s.ops[i] = knownOp{Op: op}
	}
	if retried && !s.setRetried(d.rest[:bits]) {
		return CausalContext{}, nil, errNotCanonical
	}
	return s, d.rest[bits:], nil
}

// setRetried sets the retried marks from a bitmap. It returns false if no bit is set, or if a bit
// beyond the last operation is set.
func (s CausalContext) setRetried(bits []byte) (ok bool) {
	for i := range 8 * len(bits) {
		set := bits[i/8]&(1<<(i%8)) != 0
		if set && i >= len(s.ops) {
			return false
		}
		if set {
			s.ops[i].retried, ok = true, true
		}
	}
	return ok
}
