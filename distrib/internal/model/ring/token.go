package ring

import (
	"bytes"
	"cmp"
	"crypto/md5"
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"
)

// Token is a 128-bit position on the ring.
type Token struct{ Hi, Lo uint64 }

// OrderedPrefix starts the stored keys of ordered namespaces. The rest of the namespace's label, a
// slash and the user key follow.
const OrderedPrefix = "\xffnamespace/+"

// IsOrdered reports whether a stored key belongs to an ordered namespace.
func IsOrdered(key []byte) bool { return bytes.HasPrefix(key, []byte(OrderedPrefix)) }

// PartitionOf returns the part of a stored key that determines its token. In an ordered namespace,
// it ends before the first slash of the user key. Otherwise it is the whole key.
func PartitionOf(key []byte) []byte {
	if !IsOrdered(key) {
		return key
	}
	_, userKey, _ := bytes.Cut(key[len(OrderedPrefix):], []byte("/"))
	if i := bytes.IndexByte(userKey, '/'); i >= 0 {
		return key[:len(key)-len(userKey)+i]
	}
	return key
}

// TokenOf returns the token of key: the MD5 hash of its partition, read as a big-endian number.
func TokenOf(key []byte) Token {
	sum := md5.Sum(PartitionOf(key))
	return Token{binary.BigEndian.Uint64(sum[:8]), binary.BigEndian.Uint64(sum[8:])}
}

// Compare orders tokens as numbers.
func (t Token) Compare(u Token) int {
	return cmp.Or(cmp.Compare(t.Hi, u.Hi), cmp.Compare(t.Lo, u.Lo))
}

func (t Token) before(u Token) bool { return t.Hi < u.Hi || (t.Hi == u.Hi && t.Lo < u.Lo) }

// Next returns the token after t, wrapping around at the end of the ring.
func (t Token) Next() Token {
	t.Lo++
	if t.Lo == 0 {
		t.Hi++
	}
	return t
}

// String formats t as 32 hexadecimal digits.
func (t Token) String() string { return fmt.Sprintf("%016x%016x", t.Hi, t.Lo) }

// Range is the clockwise interval of tokens (After, Last]. If both are equal, it is the whole ring.
// It describes the placement of keys. Requests and saved state use a Span instead.
type Range struct{ After, Last Token }

// Spans returns the smallest spans that contain r. It returns two if r wraps around the ring.
func (r Range) Spans() []Span {
	first := r.After.Next()
	switch {
	case r.After == r.Last:
		return []Span{{Last: math.MaxUint64}}
	case first.Compare(r.Last) <= 0:
		return []Span{{First: first.Hi, Last: r.Last.Hi}}
	}
	return []Span{{Last: r.Last.Hi}, {First: first.Hi, Last: math.MaxUint64}}
}

// Share returns the fraction of the ring that r covers, in (0, 1].
func (r Range) Share() float64 {
	lo, borrow := bits.Sub64(r.Last.Lo, r.After.Lo, 0)
	hi, _ := bits.Sub64(r.Last.Hi, r.After.Hi, borrow)
	if hi == 0 && lo == 0 {
		return 1
	}
	return (float64(hi) + float64(lo)/(1<<64)) / (1 << 64)
}

// String formats r as (AFTER, LAST].
func (r Range) String() string { return fmt.Sprintf("(%s, %s]", r.After, r.Last) }
