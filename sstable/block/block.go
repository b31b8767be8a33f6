// Package block implements the blocks of RocksDB's block-based tables. It builds and iterates over
// data, index and meta blocks, compresses and checksums them, and reads them through the block
// cache.
//
// The package is importable but carries no compatibility promise: its API may change in any
// release. Applications should use package engine.
//
//	b := block.NewBuilder(16)
//	b.Add(key, value)
//	payload, err := block.Compress(nil, b.Finish(), block.Zstd, 0, nil)
//	stored := block.AppendTrailer(payload, block.Zstd, block.ChecksumCRC32C)
//
//	h, err := src.Read(handle, block.ReadOptions{Data: true}) // verified, decompressed and cached
//	defer h.Release()
//	var it block.Iter
//	err = it.Init(h.Bytes(), src.Origin(handle))
//
// Builders, iterators and Readahead are not safe for concurrent use. Source, Dict and the package's
// functions are.
//
// # Format
//
// The format is defined in RocksDB's table/block_based and table/format.cc. Fixed-width integers
// are little-endian.
//
//	stored block = payload, compression type (1 byte), checksum (fixed32)
//
// The checksum covers the payload and the compression type. A Handle's size counts only the
// payload. A compressed payload starts with the uncompressed length as a varint32, except for
// Snappy, whose own format includes the length.
//
// An uncompressed data, index or meta block has this layout:
//
//	block      = entry*, restart point (fixed32)*, optional hash index, footer (fixed32)
//	entry      = shared, unshared, value length (each a varint32), key suffix, value
//	hash index = bucket (1 byte)*, number of buckets (fixed16)
//	footer     = number of restart points (28 bits) and flags
//
// Keys are prefix-compressed. An entry reuses the first shared bytes of the previous key and stores
// the unshared rest. A restart point is the offset of an entry that stores its whole key. A bucket
// holds the number of a restart point, or 255 if it is empty, or 254 after a collision.
//
// The flags are bit 31 for a hash index, bit 29 for uniformly distributed keys, and bit 28 for
// separated keys and values. With bit 28, entries omit their values, which follow the last entry.
// An entry at a restart point then has a fourth varint32, the offset of its value among the values.
// A fixed32 before the footer holds the offset of the first value. Builder never uses that layout.
//
// In an index block with delta-encoded values, entries have no value length. If shared is 0, the
// value is a Handle (two varint64s). Otherwise the block directly follows the previous one in the
// file, and the value is the difference between their sizes as a zigzag varint64.
package block

import (
	"encoding/binary"
	"fmt"
)

// TrailerLen is the number of bytes that follow a block's payload in the file.
const TrailerLen = 5

// MaxSize is the size limit for an uncompressed block, in bytes. Readers report a larger block as
// corrupt. The limit leaves ample room for the largest value, which is 1 GiB.
const MaxSize = 1<<30 + 1<<28

// Handle is the location of a block's payload in its file, in bytes. Size excludes the trailer.
type Handle struct{ Offset, Size uint64 }

// Encode appends the offset and the size to dst as varint64s.
func (h Handle) Encode(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, h.Offset)
	return binary.AppendUvarint(dst, h.Size)
}

// End returns the offset of the first byte after the block's trailer.
func (h Handle) End() uint64 { return h.Offset + h.Size + TrailerLen }

// String formats the handle as [offset,+size].
func (h Handle) String() string { return fmt.Sprintf("[%#x,+%d]", h.Offset, h.Size) }

// DecodeHandle decodes a handle from the start of b and returns the number of bytes consumed. n is
// 0 if b does not start with a valid handle.
func DecodeHandle(b []byte) (h Handle, n int) {
	off, n1 := binary.Uvarint(b)
	if n1 <= 0 {
		return Handle{}, 0
	}
	size, n2 := binary.Uvarint(b[n1:])
	if n2 <= 0 {
		return Handle{}, 0
	}
	return Handle{Offset: off, Size: size}, n1 + n2
}

// uvarint32 decodes the varint32 at b[i:] and returns the index after it, or 0 if it is invalid. It
// has a fast path for one-byte values, which are the common case.
func uvarint32(b []byte, i int) (v uint32, next int) {
	if i < len(b) && b[i] < 0x80 {
		return uint32(b[i]), i + 1
	}
	return uvarint32Slow(b, i)
}

func uvarint32Slow(b []byte, i int) (v uint32, next int) {
	for shift := uint(0); shift < 35 && i < len(b); shift += 7 {
		c := b[i]
		i++
		if c < 0x80 {
			if shift == 28 && c > 0x0f {
				return 0, 0
			}
			return v | uint32(c)<<shift, i
		}
		v |= uint32(c&0x7f) << shift
	}
	return 0, 0
}
