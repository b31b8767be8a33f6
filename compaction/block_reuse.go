package compaction

import (
	"bytes"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/block"
)

// blockReuser avoids recompressing data blocks that a merge leaves unchanged. Such blocks are
// common if the output level is much larger than the data merged into it. If an output block has
// the same contents as an input block, the merge writes the input's compressed bytes. Every entry
// still passes through the merge, so dropped entries, counts and filters are unaffected.
//
// The blocks can only match if they start at the same key. The output therefore ends its current
// block wherever an input block starts, provided that the current block is at least half full.
//
// A blockReuser belongs to one merge and tracks only blocks from the output level. Higher levels
// contribute less data and may use a different compression.
type blockReuser struct {
	last     blockCopy // block that the input iterator is in
	previous blockCopy // preceding block, whose entries the output may still be buffering
	blocks   int       // number of blocks reused
}

// blockCopy is a copy of an input block. Its buffers are reused for later blocks.
type blockCopy struct {
	first        ikey.Key
	raw, payload []byte
	compression  block.Compression
}

// newBlockReuser returns nil if the output is uncompressed, because there is no work to save.
func newBlockReuser(c block.Compression) *blockReuser {
	if c == block.None {
		return nil
	}
	return &blockReuser{}
}

// observe records the block that the input iterator has just entered.
func (r *blockReuser) observe(b sstable.Block) {
	r.last, r.previous = r.previous, r.last
	c := &r.last
	c.first = ikey.Key{User: append(c.first.User[:0], b.First.User...), Trailer: b.First.Trailer}
	c.raw, c.payload, c.compression = c.raw[:0], c.payload[:0], b.Stored.Compression
	if c.compression != block.None && !b.Stored.NeedsDict {
		c.raw, c.payload = append(c.raw, b.Raw...), append(c.payload, b.Stored.Payload...)
	}
}

// startsBlock reports whether key is the first key of the current input block.
func (r *blockReuser) startsBlock(key ikey.Key) bool {
	return r != nil && key.Trailer == r.last.first.Trailer && bytes.Equal(key.User, r.last.first.User)
}

// find returns the compressed form of a recent input block whose uncompressed contents equal raw,
// if it has the given compression.
func (r *blockReuser) find(raw []byte, want block.Compression) (payload []byte, ok bool) {
	for _, c := range []*blockCopy{&r.previous, &r.last} {
		if c.compression == want && bytes.Equal(c.raw, raw) && len(raw) > 0 {
			r.blocks++
			return c.payload, true
		}
	}
	return nil, false
}

func (r *blockReuser) used() int {
	if r == nil {
		return 0
	}
	return r.blocks
}
