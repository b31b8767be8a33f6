package block

import "encoding/binary"

// Builder builds an uncompressed data or meta block from keys in ascending order.
type Builder struct {
	interval int

	buf      []byte
	restarts []uint32
	counter  int
	entries  int
	last     []byte
}

// NewBuilder returns a Builder with a restart point every interval entries.
func NewBuilder(interval int) *Builder {
	b := &Builder{interval: max(interval, 1)}
	b.Reset()
	return b
}

// Reset empties the block and keeps its buffers.
func (b *Builder) Reset() {
	b.buf = b.buf[:0]
	b.restarts = append(b.restarts[:0], 0)
	b.counter, b.entries = 0, 0
	b.last = b.last[:0]
}

// Empty reports whether no entry was added since Reset.
func (b *Builder) Empty() bool { return b.entries == 0 }

// LastKey returns the most recently added key, which is valid until the next Add or Reset.
func (b *Builder) LastKey() []byte { return b.last }

// EstimatedSize returns the approximate length of the block if it were finished now.
func (b *Builder) EstimatedSize() int { return len(b.buf) + 4*len(b.restarts) + 4 }

// Add appends an entry, copying key and value. Keys must be added in ascending order, which Add
// does not check.
func (b *Builder) Add(key, value []byte) {
	shared := 0
	switch {
	case b.counter >= b.interval:
		b.restarts = append(b.restarts, uint32(len(b.buf)))
		b.counter = 0
	case b.counter > 0:
		shared = sharedPrefix(b.last, key)
	}
	b.buf = appendLens(b.buf, shared, len(key)-shared, len(value))
	b.buf = append(b.buf, key[shared:]...)
	b.buf = append(b.buf, value...)
	b.last = append(b.last[:shared], key[shared:]...)
	b.counter++
	b.entries++
}

func appendLens(dst []byte, shared, unshared, vlen int) []byte {
	if shared|unshared|vlen < 0x80 {
		return append(dst, byte(shared), byte(unshared), byte(vlen))
	}
	dst = binary.AppendUvarint(dst, uint64(shared))
	dst = binary.AppendUvarint(dst, uint64(unshared))
	return binary.AppendUvarint(dst, uint64(vlen))
}

// sharedPrefix returns the length of the longest common prefix of a and b.
func sharedPrefix(a, b []byte) int {
	n := min(len(a), len(b))
	i := 0
	for ; i+8 <= n; i += 8 {
		if binary.LittleEndian.Uint64(a[i:]) != binary.LittleEndian.Uint64(b[i:]) {
			break
		}
	}
	for i < n && a[i] == b[i] {
		i++
	}
	return i
}

// Finish appends the restart points and the footer, and returns the block. The result is valid
// until the next Add or Reset. The caller may append a trailer to it.
func (b *Builder) Finish() []byte {
	for _, r := range b.restarts {
		b.buf = binary.LittleEndian.AppendUint32(b.buf, r)
	}
	b.buf = binary.LittleEndian.AppendUint32(b.buf, uint32(len(b.restarts)))
	b.buf = grow(b.buf, TrailerLen) // otherwise AppendTrailer may copy every uncompressed block
	return b.buf
}
