package sstable

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/cambiumdb/cambium/sstable/block"
)

// blockFinder locates blocks without an index. A block ends at the first offset at which a trailer
// has the checksum of the bytes before it.
type blockFinder struct {
	src *block.Source
	ra  block.Readahead
}

// These limits, in bytes, bound the time and the memory that a search takes.
const (
	maxFoundCRCBlock  = 128 << 20 // CRC-32C is incremental, so the search takes linear time
	maxFoundHashBlock = 512 << 10 // any other checksum is recomputed for each possible end
	maxResyncDistance = 32 << 10  // how far after damage the next block may start
	maxResyncBlock    = 8 << 10   // the size of that block
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// guessChecksum sets the checksum type of a table whose footer is damaged to the one that the first
// block has. It tries the defaults of RocksDB and of Cambium, and falls back to Cambium's.
func (f *blockFinder) guessChecksum() error {
	var context uint32
	if f.src.Size >= footerLen {
		foot, err := f.window(f.src.Size-footerLen, footerLen)
		if err != nil {
			return err
		}
		context = binary.LittleEndian.Uint32(foot[9:])
	}
	for _, f.src.Checksum = range []block.ChecksumType{block.ChecksumCRC32C, block.ChecksumXXH3} {
		for _, f.src.ContextBase = range []uint32{0, context} {
			if _, found, err := f.blockAt(0); found || err != nil {
				return err
			}
		}
	}
	f.src.Checksum, f.src.ContextBase = block.ChecksumCRC32C, 0
	return nil
}

// blockAt returns the intact block that starts at offset at, if there is one.
func (f *blockFinder) blockAt(at int64) (h block.Handle, found bool, err error) {
	limit := maxFoundHashBlock
	if f.src.Checksum == block.ChecksumCRC32C {
		limit = maxFoundCRCBlock
	}
	for n := 8 << 10; ; n *= 4 {
		b, err := f.window(at, n)
		if err != nil {
			return h, false, err
		}
		if h, found = f.blockIn(b, at); found || len(b) < n || n >= limit {
			return h, found, nil
		}
	}
}

// blockAfter returns the first intact block that starts shortly after offset at, if there is one.
func (f *blockFinder) blockAfter(at int64) (h block.Handle, found bool, err error) {
	b, err := f.window(at, maxResyncDistance+maxResyncBlock)
	for i := block.TrailerLen; i < min(len(b), maxResyncDistance) && !found; i++ {
		if isTrailer(b[i-block.TrailerLen:]) {
			h, found = f.blockIn(b[i:min(len(b), i+maxResyncBlock)], at+int64(i))
		}
	}
	return h, found, err
}

// isTrailer reports whether b can start with a block trailer.
func isTrailer(b []byte) bool {
	return block.Compression(b[0]) <= block.Zstd && binary.LittleEndian.Uint32(b[1:]) != 0
}

// blockIn returns the block at the start of b, which holds the file's bytes from offset at on.
func (f *blockFinder) blockIn(b []byte, at int64) (h block.Handle, found bool) {
	if f.src.Checksum == block.ChecksumNone {
		return h, false
	}
	modifier := block.ContextModifier(f.src.ContextBase, uint64(at))
	crc, summed := uint32(0), 0
	for n := 1; n+block.TrailerLen <= len(b); n++ {
		if !isTrailer(b[n:]) {
			continue
		}
		var sum uint32
		if f.src.Checksum == block.ChecksumCRC32C {
			crc, summed = crc32.Update(crc, castagnoli, b[summed:n+1]), n+1
			sum = block.MaskCRC(crc)
		} else {
			sum = block.Checksum(f.src.Checksum, b[:n+1])
		}
		if sum+modifier == binary.LittleEndian.Uint32(b[n+1:]) {
			return block.Handle{Offset: uint64(at), Size: uint64(n)}, true
		}
	}
	return h, false
}

// window returns n bytes at offset at, or fewer at the end of the file. They are valid until the
// next call.
func (f *blockFinder) window(at int64, n int) ([]byte, error) {
	if n = int(min(int64(n), f.src.Size-at)); n <= 0 {
		return nil, nil
	}
	if b := f.ra.Bytes(at, n); b != nil {
		return b, nil
	}
	if err := f.ra.Load(f.src, at, int(min(int64(max(n, block.CompactionReadahead)), f.src.Size-at))); err != nil {
		return nil, err
	}
	return f.ra.Bytes(at, n), nil
}
