package block

import (
	"encoding/binary"
	"math"
)

// hashIndexBit is set in a block's footer if the block has a hash index.
const hashIndexBit = 1 << 31

// These are the parameters of a data block's hash index
// (table/block_based/data_block_hash_index.h).
const (
	hashMaxRestarts = 253
	hashMaxBlock    = 64 << 10
	hashEmpty       = 255
	hashCollision   = 254
	hashUtilization = 0.75
	hashSeed        = 397
)

// Builder builds an uncompressed data or meta block from keys in ascending order.
type Builder struct {
	interval   int
	hashed     bool
	trailerLen int // length of the key suffix that the hash index ignores

	buf          []byte
	restarts     []uint32
	counter      int
	entries      int
	last         []byte
	hashes       []hashEntry
	hashDisabled bool // this block is too large for a hash index
}

type hashEntry struct {
	hash    uint32
	restart uint8
}

// NewBuilder returns a Builder for opaque keys, with a restart point every interval entries.
func NewBuilder(interval int) *Builder {
	b := &Builder{interval: max(interval, 1)}
	b.Reset()
	return b
}

// NewDataBuilder returns a Builder for a data block, whose keys are encoded internal keys. If
// hashed is true, blocks that are small enough get RocksDB's hash index over their user keys.
func NewDataBuilder(interval int, hashed bool) *Builder {
	b := &Builder{interval: max(interval, 1), hashed: hashed, trailerLen: 8}
	b.Reset()
	return b
}

// Reset empties the block and keeps its buffers.
func (b *Builder) Reset() {
	b.buf = b.buf[:0]
	b.restarts = append(b.restarts[:0], 0)
	b.counter, b.entries = 0, 0
	b.last = b.last[:0]
	b.hashes = b.hashes[:0]
	b.hashDisabled = false
}

// Empty reports whether no entry was added since Reset.
func (b *Builder) Empty() bool { return b.entries == 0 }

// LastKey returns the most recently added key, which is valid until the next Add or Reset.
func (b *Builder) LastKey() []byte { return b.last }

// EstimatedSize returns the approximate length of the block if it were finished now.
func (b *Builder) EstimatedSize() int {
	n := len(b.buf) + 4*len(b.restarts) + 4
	if b.hashed && !b.hashDisabled {
		n += len(b.hashes) + len(b.hashes)/3 + 3
	}
	return n
}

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
	if b.hashed && !b.hashDisabled {
		b.hashKey(key)
	}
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

// hashKey adds the user key to the hash index. The index is valid only for kinds for which a point
// lookup can stop at the first matching entry. That holds for every kind that the engine writes.
func (b *Builder) hashKey(key []byte) {
	r := len(b.restarts) - 1
	if r >= hashMaxRestarts || len(b.buf) > hashMaxBlock {
		b.hashDisabled = true
		return
	}
	h := RocksHash(key[:len(key)-b.trailerLen], hashSeed)
	if n := len(b.hashes); n > 0 && b.hashes[n-1] == (hashEntry{h, uint8(r)}) {
		return
	}
	b.hashes = append(b.hashes, hashEntry{h, uint8(r)})
}

// Finish appends the restart points, the hash index and the footer, and returns the block. The
// result is valid until the next Add or Reset. The caller may append a trailer to it.
func (b *Builder) Finish() []byte {
	for _, r := range b.restarts {
		b.buf = binary.LittleEndian.AppendUint32(b.buf, r)
	}
	word := uint32(len(b.restarts))
	if b.hashed && !b.hashDisabled && len(b.hashes) > 0 {
		if buckets := b.buckets(); buckets > 0 && len(b.buf)+buckets+6 <= hashMaxBlock {
			b.appendHashIndex(buckets)
			word |= hashIndexBit
		}
	}
	b.buf = binary.LittleEndian.AppendUint32(b.buf, word)
	b.buf = grow(b.buf, TrailerLen) // otherwise AppendTrailer may copy every uncompressed block
	return b.buf
}

// buckets returns the number of hash buckets, computed as in RocksDB, or 0 if there would be too
// many.
func (b *Builder) buckets() int {
	n := int(float64(len(b.hashes))/hashUtilization) | 1
	if n > math.MaxUint16 {
		return 0
	}
	return n
}

func (b *Builder) appendHashIndex(buckets int) {
	at := len(b.buf)
	b.buf = grow(b.buf, buckets+2)[:at+buckets]
	table := b.buf[at:]
	for i := range table {
		table[i] = hashEmpty
	}
	for _, e := range b.hashes {
		switch p := &table[e.hash%uint32(buckets)]; *p {
		case hashEmpty:
			*p = e.restart
		case e.restart:
		default:
			*p = hashCollision
		}
	}
	b.buf = binary.LittleEndian.AppendUint16(b.buf, uint16(buckets))
}

// RocksHash is RocksDB's 32-bit hash (util/hash.cc), a variant of MurmurHash that treats the
// trailing bytes as signed. The hash index and legacy bloom filters use it.
func RocksHash(data []byte, seed uint32) uint32 {
	const m uint32 = 0xc6a4a793
	h := seed ^ uint32(len(data))*m
	for ; len(data) >= 4; data = data[4:] {
		h += binary.LittleEndian.Uint32(data)
		h *= m
		h ^= h >> 16
	}
	switch len(data) {
	case 3:
		h += uint32(int32(int8(data[2]))) << 16
		fallthrough
	case 2:
		h += uint32(int32(int8(data[1]))) << 8
		fallthrough
	case 1:
		h += uint32(int32(int8(data[0])))
		h *= m
		h ^= h >> 24
	}
	return h
}
