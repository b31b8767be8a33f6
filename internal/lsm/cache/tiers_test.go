package cache

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// compressedForm returns the compressed form of the block k, which has about half of blockSize.
func compressedForm(k Key) []byte {
	b := make([]byte, blockSize/2-200+k.Offset%400)
	fill(b, k)
	return b
}

// readCounts counts the work that readCompressed has done.
type readCounts struct{ device, decompressed int }

// readCompressed simulates the read of a block that is compressed in its file.
func (n *readCounts) readCompressed(t require.TestingT, c *Cache, k Key, p Priority) {
	h := c.Get(k)
	if h == nil {
		n.device++
		c.InsertCompressed(k, compressedForm(k), p)
	} else {
		ok, compressed := hasPattern(h.Bytes(), k), h.Compressed()
		if !ok || compressed == (len(h.Bytes()) == blockSize) {
			require.Fail(t, "block has the wrong contents", "%v", k)
		}
		h.Release()
		if !compressed {
			return
		}
	}
	n.decompressed++
	h = c.AllocDecompressed(blockSize)
	fill(h.Bytes(), k)
	c.Insert(k, h, p)
	h.Release()
}

// readUniform reads random blocks of a file, and returns the shares of the reads that went to the
// device and that decompressed a block.
func readUniform(t *testing.T, c *Cache, file, blocks uint64, reads int) (device, decompressed float64) {
	var n readCounts
	rng := rand.New(rand.NewPCG(file, uint64(reads)))
	for range reads {
		n.readCompressed(t, c, key(file, rng.Uint64N(blocks)), Normal)
	}
	require.LessOrEqual(t, c.Metrics().Bytes, c.Metrics().Capacity)
	checkAccounting(t, c, nil)
	return float64(n.device) / float64(reads), float64(n.decompressed) / float64(reads)
}

// TestTiersAdapt runs one cache through working sets that need opposite splits.
func TestTiersAdapt(t *testing.T) {
	const blocks = 8192 // the capacity, in uncompressed blocks
	c := newCache(blocks*blockSize, false)
	defer c.Close()
	for file, w := range []struct {
		name                 string
		blocks               uint64
		device, decompressed float64 // upper bounds
	}{
		{"fits only if compressed", blocks * 3 / 2, 0.01, 1},
		{"fits uncompressed", blocks * 2 / 3, 0.001, 0.05},
		{"twice too large if compressed", blocks * 4, 0.6, 1},
		{"fits only if compressed, after another workload", blocks * 3 / 2, 0.01, 1},
	} {
		readUniform(t, c, uint64(file), w.blocks, 40*blocks)
		device, decompressed := readUniform(t, c, uint64(file), w.blocks, 10*blocks)
		t.Logf("%s: %.4f device reads and %.4f decompressions per read", w.name, device, decompressed)
		require.LessOrEqual(t, device, w.device, w.name)
		require.LessOrEqual(t, decompressed, w.decompressed, w.name)
	}
}

// TestCompressedHotSetSurvivesScan is like TestHotSetSurvivesScan, for hot sets that are
// served from either tier. The result depends on the number of shards, which follows GOMAXPROCS.
func TestCompressedHotSetSurvivesScan(t *testing.T) {
	const blocks = 8192
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	tested := map[int]bool{}
	for _, procs := range []int{1, 2, 8} {
		shards := shardCount(blocks*blockSize, procs)
		if tested[shards] { // the run would repeat an earlier one
			continue
		}
		tested[shards] = true
		runtime.GOMAXPROCS(procs)
		t.Run(fmt.Sprintf("procs=%d,shards=%d", procs, shards), func(t *testing.T) { checkHotSetsSurviveScan(t, blocks) })
	}
}

// checkHotSetsSurviveScan uses caches that have room for the given number of uncompressed blocks.
func checkHotSetsSurviveScan(t *testing.T, blocks uint64) {
	for _, w := range []struct {
		hot    uint64
		device float64 // upper bound
	}{{blocks / 3, 0.075}, {blocks, 0.1}} {
		hot := w.hot
		c := newCache(int64(blocks)*blockSize, false)
		defer c.Close()
		readUniform(t, c, 1, hot, int(10*blocks))
		for i := range 10 * blocks {
			new(readCounts).readCompressed(t, c, key(2, i), Low)
		}
		device, _ := readUniform(t, c, 1, hot, int(hot))
		t.Logf("%d hot blocks: %.4f device reads per read", hot, device)
		require.Less(t, device, w.device, "%d hot blocks", hot)
	}
}

// TestEvictFileFreesCompressedSpace interleaves the blocks of two files. Removing one file must
// make room for as many new blocks, and keep those of the other.
func TestEvictFileFreesCompressedSpace(t *testing.T) {
	forEachAllocator(t, func(t *testing.T, onHeap bool) {
		c := newCache(16<<20, onHeap)
		prepopulate := func(k Key) bool { return c.PrepopulateCompressed(k, compressedForm(k), nil) }
		var first, second uint64
		for prepopulate(key(first%2, first)) {
			first++
		}
		require.False(t, c.HasSpace())
		c.EvictFile(1)
		require.True(t, c.HasSpace())
		for prepopulate(key(2, second)) {
			second++
		}
		require.Greater(t, second, first*2/5)
		for i := range first {
			h := c.Get(key(i%2, i))
			require.Equal(t, i%2 == 0, h != nil)
			if h != nil {
				require.Equal(t, compressedForm(key(0, i)), h.Bytes())
				h.Release()
			}
		}
		checkAccounting(t, c, nil)
		c.Close()
		require.Zero(t, c.Metrics().Bytes)
	})
}

// TestTiersConcurrently reads from both tiers while files are evicted and the capacity changes.
func TestTiersConcurrently(t *testing.T) {
	c := New(4 << 20)
	var wg sync.WaitGroup
	for seed := range uint64(4) {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, 0))
			for range 20000 {
				k := (key(rng.Uint64N(8), rng.Uint64N(400)))
				switch rng.IntN(1000) {
				case 0:
					c.EvictFile(k.File)
				case 1:
					c.Resize(rng.Int64N(8 << 20))
				default:
					new(readCounts).readCompressed(t, c, k, Priority(rng.IntN(2)))
				}
			}
		})
	}
	wg.Wait()
	checkAccounting(t, c, nil)
	c.Close()
	require.Zero(t, c.Metrics().Bytes)
}

// TestShare checks that caches that share memory see and remove only their own blocks.
func TestShare(t *testing.T) {
	a := New(16 << 20)
	b := a.Share()
	for _, c := range []*Cache{a, b} {
		require.False(t, read(t, c, key(1, 1), blockSize, Normal))
		require.Nil(t, c.Get(key(2, 1)))
		c.InsertCompressed(key(2, 1), compressedForm(key(2, 1)), Normal)
	}
	a.EvictFile(1)
	a.Close()
	require.EqualValues(t, 2, b.Metrics().Entries)
	require.True(t, read(t, b, key(1, 1), blockSize, Normal))
	require.True(t, read(t, b, key(2, 1), blockSize, Normal))
	b.Close()
	require.Zero(t, b.Metrics().Bytes)
}

// TestTiersOnSkewedReads checks that the compressed tier saves device reads for a zipfian workload
// that fits in neither tier.
func TestTiersOnSkewedReads(t *testing.T) {
	const blocks, reads = 2048, 40000
	tiered, plain := newCache(blocks*blockSize, false), newCache(blocks*blockSize, false)
	defer tiered.Close()
	defer plain.Close()
	z := rand.NewZipf(rand.New(rand.NewPCG(3, 4)), 1.01, 1, 32*blocks)
	var with, without readCounts
	for i := range 2 * reads {
		if i == reads {
			with, without = readCounts{}, readCounts{}
		}
		k := key(1, z.Uint64())
		with.readCompressed(t, tiered, k, Normal)
		if !read(t, plain, k, blockSize, Normal) {
			without.device++
		}
	}
	t.Logf("%+v with the compressed tier, %d device reads without", with, without.device)
	require.Less(t, with.device, without.device)
}

// TestReusedSegmentsAreChargedAgain replaces large blocks by small ones, which need a larger index.
func TestReusedSegmentsAreChargedAgain(t *testing.T) {
	const capacity, small = 4 << 20, 100
	c := newCache(capacity, false)
	defer c.Close()
	for i := range uint64(4000) {
		c.InsertCompressed(key(1, i), make([]byte, 2000), Normal)
	}
	for i := range uint64(80_000) {
		c.InsertCompressed(key(2, i), make([]byte, small), Normal)
	}
	require.LessOrEqual(t, int(c.Metrics().Entries), capacity/(small+entryHeaderLen+indexEntryBytes))
}
