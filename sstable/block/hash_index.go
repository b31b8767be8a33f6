package block

import "encoding/binary"

// hashIndexBit is set in a block's footer if the block has a hash index. RocksDB can write one, and
// so could release 0.3.0.
const hashIndexBit = 1 << 31

// These are the parameters of a data block's hash index
// (table/block_based/data_block_hash_index.h).
const (
	hashEmpty     = 255
	hashCollision = 254
	hashSeed      = 397
)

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
