package block

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/bits"

	"github.com/cespare/xxhash/v2"
	"github.com/zeebo/xxh3"
)

// ChecksumType identifies the checksum algorithm of a table's blocks. It is stored in the table's
// footer.
type ChecksumType uint8

// These are RocksDB's checksum types (include/rocksdb/table.h).
const (
	ChecksumNone     ChecksumType = 0
	ChecksumCRC32C   ChecksumType = 1
	ChecksumXXHash32 ChecksumType = 2
	ChecksumXXHash64 ChecksumType = 3
	ChecksumXXH3     ChecksumType = 4
)

// String returns the algorithm's name.
func (t ChecksumType) String() string {
	switch t {
	case ChecksumNone:
		return "none"
	case ChecksumCRC32C:
		return "crc32c"
	case ChecksumXXHash32:
		return "xxhash32"
	case ChecksumXXHash64:
		return "xxhash64"
	case ChecksumXXH3:
		return "xxh3"
	}
	return fmt.Sprintf("checksum(%d)", uint8(t))
}

// Known reports whether Checksum supports t.
func (t ChecksumType) Known() bool { return t <= ChecksumXXH3 }

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// lastByteMul mixes the compression type into an XXH3 checksum, because the hash itself covers only
// the payload (ModifyChecksumForLastByte in table/format.cc).
const lastByteMul = 0x6b9083d9

// Checksum returns a block's checksum as it is stored in the trailer. b is the payload followed by
// the compression type byte.
func Checksum(t ChecksumType, b []byte) uint32 {
	switch t {
	case ChecksumCRC32C:
		return MaskCRC(crc32.Checksum(b, castagnoli))
	case ChecksumXXHash32:
		return xxh32(b)
	case ChecksumXXHash64:
		return uint32(xxhash.Sum64(b))
	case ChecksumXXH3:
		n := len(b) - 1
		if n < 0 {
			return 0
		}
		return uint32(xxh3.Hash(b[:n])) ^ uint32(b[n])*lastByteMul
	}
	return 0
}

// MaskCRC converts a CRC-32C to the form in which it is stored.
func MaskCRC(crc uint32) uint32 { return bits.RotateLeft32(crc, 17) + 0xa282ead8 }

// AppendTrailer appends the compression type and the checksum to payload, which must already be
// compressed with typ.
func AppendTrailer(payload []byte, typ Compression, t ChecksumType) []byte {
	payload = append(payload, byte(typ))
	return binary.LittleEndian.AppendUint32(payload, Checksum(t, payload))
}

// ContextModifier returns the value that format version 6 adds to the checksum of a block at
// offset. It detects a block that was written to the wrong offset or file. base comes from the
// table's footer, and 0 disables the modifier.
func ContextModifier(base uint32, offset uint64) uint32 {
	if base == 0 {
		return 0
	}
	return base ^ (uint32(offset) + uint32(offset>>32))
}

const (
	xxp32a uint32 = 2654435761
	xxp32b uint32 = 2246822519
	xxp32c uint32 = 3266489917
	xxp32d uint32 = 668265263
	xxp32e uint32 = 374761393
)

// xxh32 is XXH32 with seed 0 (https://github.com/Cyan4973/xxHash, doc/xxhash_spec.md).
func xxh32(b []byte) uint32 {
	n := uint32(len(b))
	var h uint32
	if len(b) >= 16 {
		v1, v2, v3, v4 := xxp32a, xxp32b, uint32(0), uint32(0)
		v1 += xxp32b
		v4 -= xxp32a
		for len(b) >= 16 {
			v1 = xxh32Round(v1, binary.LittleEndian.Uint32(b))
			v2 = xxh32Round(v2, binary.LittleEndian.Uint32(b[4:]))
			v3 = xxh32Round(v3, binary.LittleEndian.Uint32(b[8:]))
			v4 = xxh32Round(v4, binary.LittleEndian.Uint32(b[12:]))
			b = b[16:]
		}
		h = bits.RotateLeft32(v1, 1) + bits.RotateLeft32(v2, 7) +
			bits.RotateLeft32(v3, 12) + bits.RotateLeft32(v4, 18)
	} else {
		h = xxp32e
	}
	h += n
	for ; len(b) >= 4; b = b[4:] {
		h += binary.LittleEndian.Uint32(b) * xxp32c
		h = bits.RotateLeft32(h, 17) * xxp32d
	}
	for _, c := range b {
		h += uint32(c) * xxp32e
		h = bits.RotateLeft32(h, 11) * xxp32a
	}
	h ^= h >> 15
	h *= xxp32b
	h ^= h >> 13
	h *= xxp32c
	return h ^ h>>16
}

func xxh32Round(v, in uint32) uint32 {
	return bits.RotateLeft32(v+in*xxp32b, 13) * xxp32a
}
