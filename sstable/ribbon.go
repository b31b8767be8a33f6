package sstable

import (
	"encoding/binary"
	"math/bits"
)

// ribbonBlock is the number of slots in a block of the solution, and the width in bits of a
// coefficient row.
const ribbonBlock = 128

// ribbon holds the parameters of RocksDB's Standard128Ribbon filter. The filter is the solution of
// a banded linear system over GF(2), stored column by column:
//
//	segment (16 bytes)*, 0xFE, seed (1 byte), number of blocks (3 bytes)
//
// Each block of 128 slots has one segment per column. The blocks before upperStart have upper-1
// columns, and the others have upper. A key matches if, for every column, the parity of the
// solution bits that its coefficients select equals the corresponding bit of its fingerprint. See
// RocksDB's util/ribbon_impl.h and util/ribbon_alg.h.
type ribbon struct {
	seed       uint64
	starts     uint64
	upper      uint64 // number of columns in the blocks from upperStart on
	upperStart uint64
}

// parseRibbon decodes a ribbon filter from its segments and its metadata.
func parseRibbon(data, meta []byte) filter {
	blocks := uint64(meta[2]) | uint64(meta[3])<<8 | uint64(meta[4])<<16
	segments := uint64(len(data)) / 16
	if blocks < 2 || segments == 0 {
		return filter{}
	}
	seed := uint64(meta[1]) * 0xc78219a23eeadd03
	seed ^= (seed & 0xf0f0f0f0f0f0f0f0) >> 4
	r := ribbon{
		seed:   uint64(uint32(seed)),
		starts: blocks*ribbonBlock - ribbonBlock + 1,
		upper:  (segments + blocks - 1) / blocks,
	}
	r.upperStart = r.upper*blocks - segments
	if r.upper > 32 {
		r.upper, r.upperStart = 32, 0
	}
	return filter{kind: filterRibbon, bits: data, ribbon: r}
}

// ribbonMayContain reports whether the filter matches a user key with hash h.
func (f *filter) ribbonMayContain(h uint64) bool {
	r := &f.ribbon
	h = (h ^ r.seed) * 0x6193d459236a3a0d
	start, _ := bits.Mul64(h, r.starts)
	blk, bit := start/ribbonBlock, start%ribbonBlock
	segment := blk*r.upper - min(blk, r.upperStart)
	columns := r.upper
	if blk < r.upperStart {
		columns--
	}
	a := h * 0xc28f82822b650bed
	left, right := shift128(a, (a^0xc367844a6e52731d)|1, uint(bit))
	want := uint32(bits.ReverseBytes64(a))
	at := segment * 16
	step := columns * 16
	for i := range columns {
		p := parity(f.bits[at+16*i:], left)
		if bit > 0 {
			p ^= parity(f.bits[at+step+16*i:], right)
		}
		if p != want>>i&1 {
			return false
		}
	}
	return true
}

// shift128 shifts the 128-bit row (hi, lo) by n bits, and returns the parts that fall into two
// adjacent blocks.
func shift128(hi, lo uint64, n uint) (left, right [2]uint64) {
	if n < 64 {
		return [2]uint64{lo << n, hi<<n | lo>>(64-n)}, [2]uint64{hi >> (64 - n), 0}
	}
	n -= 64
	return [2]uint64{0, lo << n}, [2]uint64{hi<<n | lo>>(64-n), hi >> (64 - n)}
}

// parity returns the parity of the bits that row selects in the segment at the start of b.
func parity(b []byte, row [2]uint64) uint32 {
	x := binary.LittleEndian.Uint64(b)&row[0] ^ binary.LittleEndian.Uint64(b[8:])&row[1]
	return uint32(bits.OnesCount64(x) & 1)
}
