package vclock

import (
	"encoding/binary"
	"slices"
)

// These flags are added to the encoded number of operations. They are greater than maxOps.
const (
	retriedFlag = 256 // a bitmap of the retried operations follows the IDs
	sinceFlag   = 512 // the Since values and the watermarks follow
)

// A Since is encoded as two parts, because it is a hybrid logical timestamp: the high bits are
// close to those of its neighbors, and the low bits are usually zero.
const (
	logicalBits = 16
	maxLogical  = 1<<logicalBits - 1
	maxPhysical = 1<<(64-logicalBits) - 1
)

// flags returns the flags that the encoding of s needs.
func (s CausalContext) flags() (flags uint64) {
	if s.evicted != (watermarks{}) {
		flags = sinceFlag
	}
	for i := range s.ops {
		if s.ops[i].retried {
			flags |= retriedFlag
		}
		if s.ops[i].since != 0 {
			flags |= sinceFlag
		}
	}
	return flags
}

// Append appends the encoding of s to dst and returns it:
//
//	clock ‖ number of operations + flags:uvarint ‖ IDs:16 each ‖ bitmap ‖ times
//
// The bitmap is present, with flag 256, if any operation is retried. It has one bit per operation,
// least significant bit first. The times are present, with flag 512, if any of them is not zero.
// They are the Since of each operation and then the two watermarks, each encoded by AppendSince
// relative to the one before.
func (s CausalContext) Append(dst []byte) []byte {
	flags := s.flags()
	dst = binary.AppendUvarint(s.Clock.Append(dst), uint64(len(s.ops))+flags)
	dst = slices.Grow(dst, len(s.ops)*(len(Op{})+4)+32) // with room for the caller's next field
	for i := range s.ops {
		dst = append(dst, s.ops[i].Op[:]...)
	}
	if flags&retriedFlag != 0 {
		bitmap := len(dst)
		dst = append(dst, make([]byte, bitmapBytes(len(s.ops)))...)
		for i := range s.ops {
			if s.ops[i].retried {
				dst[bitmap+i/8] |= 1 << (i % 8)
			}
		}
	}
	if flags&sinceFlag != 0 {
		base := uint64(0)
		for i := range s.ops {
			dst, base = AppendSince(dst, s.ops[i].since, base), s.ops[i].since
		}
		dst = AppendSince(dst, s.evicted.all, base)
		dst = AppendSince(dst, s.evicted.retried, 0) // usually zero
	}
	return dst
}

func bitmapBytes(n int) int { return (n + 7) / 8 }

// DecodeContext decodes a context from the start of b and returns the remaining bytes. It accepts
// only the canonical encoding that Append produces.
func DecodeContext(b []byte) (s CausalContext, rest []byte, err error) {
	if s.Clock, b, err = Decode(b); err != nil {
		return CausalContext{}, nil, err
	}
	d := decoder{rest: b}
	count := d.uvarint()
	flags := count & (retriedFlag | sinceFlag)
	count -= flags
	if count > maxOps {
		return CausalContext{}, nil, errNotCanonical
	}
	if ids := d.take(int(count) * len(Op{})); len(ids) > 0 {
		s.ops = make([]knownOp, count)
		for i := range s.ops {
			if s.ops[i].Op = Op(ids[i*len(Op{}):]); s.ops[i].Op == (Op{}) {
				d.fail(errNotCanonical)
			}
		}
	}
	if flags&retriedFlag != 0 {
		d.bitmap(s.ops)
	}
	if flags&sinceFlag != 0 {
		base := uint64(0)
		for i := range s.ops {
			base = d.since(base)
			s.ops[i].since = base
		}
		s.evicted = watermarks{all: d.since(base), retried: d.since(0)}
	}
	if flags != s.flags() || s.evicted.retried > s.evicted.all {
		d.fail(errNotCanonical)
	}
	if d.err != nil {
		return CausalContext{}, nil, d.err
	}
	return s, d.rest, nil
}

// take returns the next n bytes, or nil after an error.
func (d *decoder) take(n int) (b []byte) {
	if len(d.rest) < n {
		d.fail(errShort)
	}
	if d.err == nil {
		b, d.rest = d.rest[:n], d.rest[n:]
	}
	return b
}

// bitmap reads the retried marks of ops.
func (d *decoder) bitmap(ops []knownOp) {
	bits := d.take(bitmapBytes(len(ops)))
	for i := range 8 * len(bits) {
		switch {
		case bits[i/8]&(1<<(i%8)) == 0:
		case i < len(ops):
			ops[i].retried = true
		default:
			d.fail(errNotCanonical)
		}
	}
}

// AppendSince appends a Version.Since to dst, relative to a nearby time base. The first uvarint is
// the zigzag-encoded difference of the high 48 bits, shifted left by one. If its lowest bit is set,
// the low 16 bits of since follow as a second uvarint. Otherwise they are zero.
func AppendSince(dst []byte, since, base uint64) []byte {
	delta := int64(since>>logicalBits) - int64(base>>logicalBits)
	head := uint64(delta<<1^delta>>63) << 1
	if since&maxLogical == 0 {
		return binary.AppendUvarint(dst, head)
	}
	return binary.AppendUvarint(binary.AppendUvarint(dst, head|1), since&maxLogical)
}

// DecodeSince decodes the output of AppendSince from the start of b and returns the remaining
// bytes.
func DecodeSince(b []byte, base uint64) (since uint64, rest []byte, err error) {
	d := decoder{rest: b}
	since = d.since(base)
	return since, d.rest, d.err
}

func (d *decoder) since(base uint64) uint64 {
	head, logical := d.uvarint(), uint64(0)
	if head&1 != 0 {
		logical = d.uvarint()
	}
	physical := base>>logicalBits + (head>>2 ^ -(head >> 1 & 1))
	if physical > maxPhysical || logical > maxLogical || (head&1 != 0 && logical == 0) {
		d.fail(errNotCanonical)
	}
	return physical<<logicalBits | logical
}
