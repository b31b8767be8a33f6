package sstable

import (
	"bytes"
	"encoding/hex"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/sstable/block"
)

// TestAdaptiveCompression writes a table in four parts. zstd gains much over Snappy on hexadecimal
// digits, and nothing on repeated random bytes.
func TestAdaptiveCompression(t *testing.T) {
	const blocksPerPart = 800
	want := []block.Compression{block.Snappy, block.Zstd, block.Snappy, block.Zstd}
	rng, random := rand.NewChaCha8([32]byte{}), make([]byte, 2048)
	c := numbered(len(want)*blocksPerPart, 0)
	for i := range c.points {
		_, _ = rng.Read(random)
		c.points[i].val = strings.Repeat(string(random), 2)
		if want[i/blocksPerPart] == block.Zstd {
			c.points[i].val = hex.EncodeToString(random)
		}
	}
	fs := vfs.NewMem()
	writeTable(t, fs, "table", c, WriterOptions{Compression: block.Zstd, AdaptiveCompression: true})
	r := openFile(t, fs, "table", ReaderOptions{})
	defer r.Close()

	var got []block.Compression
	it := r.NewIterator(IterOptions{Compaction: true, OnBlock: func(b Block) { got = append(got, b.Stored.Compression) }})
	for i, ok := 0, it.First(); ok; i, ok = i+1, it.Next() {
		require.Equal(t, c.points[i].val, string(it.Value()))
	}
	require.NoError(t, it.Close())
	require.Len(t, got, len(c.points))
	for i, typ := range got {
		if i%blocksPerPart >= blocksPerPart/2 { // the first half of a part is time to adapt
			require.Equal(t, want[i/blocksPerPart], typ, "block %d", i)
		}
	}
}

// TestAdaptiveCompressionWithReuse offers a Snappy form of every block. The compressor must still
// notice that zstd suits all blocks but the first.
func TestAdaptiveCompressionWithReuse(t *testing.T) {
	c := compressor{preferred: block.Zstd, adaptive: true, reuse: func(raw []byte, want block.Compression) ([]byte, bool) {
		payload, err := block.Compress(nil, raw, block.Snappy, 0, nil)
		return payload, err == nil && want == block.Snappy
	}}
	random := make([]byte, 2048)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	_, typ, err := c.compress(bytes.Repeat(random, 2))
	require.NoError(t, err)
	require.Equal(t, block.Snappy, typ)
	for range sampleEvery {
		_, typ, err = c.compress(hex.AppendEncode(nil, random))
		require.NoError(t, err)
	}
	require.Equal(t, block.Zstd, typ)
}

// TestAdaptiveCompressionOfMarginalBlock compresses a block on which Snappy saves just under an
// eighth, and zstd a little more. Choosing Snappy would leave it uncompressed.
func TestAdaptiveCompressionOfMarginalBlock(t *testing.T) {
	rng, raw := rand.New(rand.NewPCG(1, 1)), make([]byte, 3700)
	for i := range raw {
		raw[i] = byte(rng.IntN(160))
	}
	raw = append(raw, raw[:400]...)
	c := compressor{preferred: block.Zstd, adaptive: true}
	_, typ, err := c.compress(raw)
	require.NoError(t, err)
	require.Equal(t, block.Zstd, typ)
}
