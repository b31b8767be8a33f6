package sstable

import "github.com/cambiumdb/cambium/sstable/block"

const (
	// compressionLevel is the fastest standard level of the algorithms that have levels. Higher
	// levels find little more in a block of a few KiB.
	compressionLevel = 1
	// An adaptive compressor tries both algorithms on one in sampleEvery blocks. It uses Snappy
	// unless the other algorithm's results are smaller by 1/minGainDivisor.
	sampleEvery    = 32
	minGainDivisor = 12
)

// compressor compresses the data blocks of a table. See WriterOptions.AdaptiveCompression.
type compressor struct {
	preferred block.Compression
	adaptive  bool
	reuse     func(raw []byte, c block.Compression) ([]byte, bool) // WriterOptions.Reuse

	blocks int // number of calls to compress
	// These are the sizes of the samples under each algorithm. Recent samples have more weight.
	preferredBytes, snappyBytes int

	buf, sample []byte
}

// current returns the algorithm that suits the recent blocks.
func (c *compressor) current() block.Compression {
	if c.preferredBytes > c.snappyBytes-c.snappyBytes/minGainDivisor {
		return block.Snappy
	}
	return c.preferred
}

// compress returns raw compressed with typ, or raw itself unless compression saves more than an
// eighth of its size. The result is valid until the next call.
func (c *compressor) compress(raw []byte) (payload []byte, typ block.Compression, err error) {
	sample := c.adaptive && c.blocks%sampleEvery == 0
	c.blocks++
	if !sample && c.reuse != nil {
		if payload, ok := c.reuse(raw, c.current()); ok {
			return payload, c.current(), nil
		}
	}
	if sample {
		payload, err = c.compressWithBoth(raw)
	} else {
		c.buf, err = block.Compress(c.buf[:0], raw, c.current(), compressionLevel, nil)
		payload = c.buf
	}
	if storedLen(payload, raw) == len(raw) {
		return raw, block.None, err
	}
	return payload, c.current(), err
}

// storedLen returns the length of the form in which a table stores raw, given its compressed form.
func storedLen(compressed, raw []byte) int {
	if len(compressed) >= len(raw)-len(raw)/8 {
		return len(raw)
	}
	return len(compressed)
}

// compressWithBoth records raw as a sample, and returns it compressed with the algorithm that is
// current afterward.
func (c *compressor) compressWithBoth(raw []byte) (payload []byte, err error) {
	if c.buf, err = block.Compress(c.buf[:0], raw, c.preferred, compressionLevel, nil); err != nil {
		return nil, err
	}
	if c.sample, err = block.Compress(c.sample[:0], raw, block.Snappy, 0, nil); err != nil {
		return nil, err
	}
	c.preferredBytes += storedLen(c.buf, raw) - c.preferredBytes/4
	c.snappyBytes += storedLen(c.sample, raw) - c.snappyBytes/4
	if c.current() == block.Snappy {
		return c.sample, nil
	}
	return c.buf, nil
}
