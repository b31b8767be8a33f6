// Package decode reads binary encodings from input that may be corrupt or malicious.
//
//	d := decode.Reader{Rest: b}
//	n, at := d.Uvarint(), d.Uint64()
//	if d.Err != nil { ... }
//
// No input causes a panic, or an allocation that is out of proportion to the input. A Reader is not
// safe for concurrent use.
package decode

import (
	"encoding/binary"
	"errors"
)

// Reader consumes fields from the front of Rest. The first error is kept in Err, and all later
// reads return zero values. Returned slices alias the input.
type Reader struct {
	Rest []byte
	Err  error
}

// Fail records an error with the given message, unless there already is one, and discards the rest
// of the input.
func (r *Reader) Fail(message string) {
	if r.Err == nil {
		r.Err = errors.New(message)
	}
	r.Rest = nil
}

// Take reads n bytes. If fewer remain, it fails and returns n zero bytes. The caller must therefore
// bound n, for example with Count.
func (r *Reader) Take(n int) []byte {
	if n > len(r.Rest) {
		r.Fail("unexpected end of data")
		return make([]byte, n)
	}
	b := r.Rest[:n:n]
	r.Rest = r.Rest[n:]
	return b
}

// Byte reads one byte.
func (r *Reader) Byte() byte { return r.Take(1)[0] }

// Uint64 reads a big-endian integer of 8 bytes.
func (r *Reader) Uint64() uint64 { return binary.BigEndian.Uint64(r.Take(8)) }

// Uvarint reads an unsigned varint in the format of encoding/binary. It accepts only the shortest
// encoding, so that each value has exactly one.
func (r *Reader) Uvarint() uint64 {
	v, n := binary.Uvarint(r.Rest)
	if n <= 0 || (n > 1 && r.Rest[n-1] == 0) {
		r.Fail("invalid varint")
		return 0
	}
	r.Rest = r.Rest[n:]
	return v
}

// Count reads the length of a list whose elements each take at least minBytes bytes. It fails if
// the remaining input is too short for that many elements.
func (r *Reader) Count(minBytes int) int {
	n := r.Uvarint()
	if n > uint64(len(r.Rest)/minBytes) {
		r.Fail("unexpected end of data")
		return 0
	}
	return int(n)
}
