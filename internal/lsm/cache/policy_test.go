package cache

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

const blockSize = 4096

// hitRate reads random blocks of file 1 and returns the fraction of hits.
func hitRate(t *testing.T, c *Cache, rng *rand.Rand, keys uint64, reads int) float64 {
	hits := 0
	for range reads {
		if read(t, c, key(1, rng.Uint64N(keys)), blockSize, Normal) {
			hits++
		}
	}
	return float64(hits) / float64(reads)
}

// TestHotSetSurvivesScan checks that a hot set of half the capacity survives a scan of ten times
// the capacity, whether the scan has Low or Normal priority.
func TestHotSetSurvivesScan(t *testing.T) {
	for name, p := range map[string]Priority{"low": Low, "normal": Normal} {
		t.Run(name, func(t *testing.T) {
			const blocks = 2048
			c := New(blocks * blockSize)
			defer c.Close()
			rng := rand.New(rand.NewPCG(1, 2))
			hitRate(t, c, rng, blocks/2, 20*blocks)
			require.Greater(t, hitRate(t, c, rng, blocks/2, blocks), 0.99)
			for i := range uint64(10 * blocks) {
				read(t, c, key(2, i), blockSize, p)
			}
			kept := 0
			for i := range uint64(blocks / 2) {
				if c.contains(key(1, i)) {
					kept++
				}
			}
			require.Greater(t, kept, blocks/2*9/10, "of %d hot blocks", blocks/2)
		})
	}
}

// TestScanUsesIdleMemory checks that Low blocks can use free memory and are promoted by a second
// read.
func TestScanUsesIdleMemory(t *testing.T) {
	c := New(4 << 20)
	defer c.Close()
	for range 2 {
		for i := range uint64(256) {
			read(t, c, key(1, i), blockSize, Low)
		}
	}
	require.EqualValues(t, 256, c.Metrics().Hits)
	// The blocks have been read twice, so another scan should leave most of them cached.
	for i := range uint64(4096) {
		read(t, c, key(2, i), blockSize, Low)
	}
	kept := 0
	for i := range uint64(256) {
		if c.contains(key(1, i)) {
			kept++
		}
	}
	require.Greater(t, kept, 200)
}

// TestHighPriorityIsEvictedLast checks that High blocks survive heavy churn of Normal blocks, but
// can be evicted when nothing else is left.
func TestHighPriorityIsEvictedLast(t *testing.T) {
	c := New(2 << 20)
	defer c.Close()
	for i := range uint64(64) {
		read(t, c, key(9, i), blockSize, High)
	}
	for i := range uint64(20000) {
		read(t, c, key(1, i%3000), blockSize, Normal)
	}
	for i := range uint64(64) {
		require.True(t, c.contains(key(9, i)))
	}
	c.Resize(0)
	require.Zero(t, c.Metrics().Entries)
}

// TestReturningBlocksAreKept loops over slightly more blocks than fit. The ghost table must admit
// some of them to the main queue, where they produce hits.
func TestReturningBlocksAreKept(t *testing.T) {
	c := New(1024 * blockSize)
	defer c.Close()
	for range 5 {
		for i := range uint64(1200) {
			read(t, c, key(1, i), blockSize, Normal)
		}
	}
	before := c.Metrics().Hits
	for i := range uint64(1200) {
		read(t, c, key(1, i), blockSize, Normal)
	}
	require.Greater(t, c.Metrics().Hits-before, uint64(200))
}

// TestZipf compares the hit rate with that of an ideal cache that holds the most popular blocks.
func TestZipf(t *testing.T) {
	const blocks, keys = 1024, 16 * 1024
	c := New(blocks * blockSize)
	defer c.Close()
	z := rand.NewZipf(rand.New(rand.NewPCG(3, 4)), 1.1, 1, keys-1)
	ideal, hits, reads := 0, 0, 0
	for i := range 80000 {
		k := z.Uint64()
		hit := read(t, c, key(1, k), blockSize, Normal)
		if i < 20000 {
			continue
		}
		reads++
		if hit {
			hits++
		}
		if k < blocks {
			ideal++
		}
	}
	require.Greater(t, float64(hits), 0.9*float64(ideal), "%d hits, %d ideal of %d", hits, ideal, reads)
}

// TestShiftOfBlockSizes checks that memory moves between size classes. Each new block size must
// fill most of the cache, although blocks of earlier sizes are spread over all slabs.
func TestShiftOfBlockSizes(t *testing.T) {
	forEachAllocator(t, func(t *testing.T, onHeap bool) {
		const capacity = 4 << 20
		c := newCache(capacity, onHeap)
		defer c.Close()
		rng := rand.New(rand.NewPCG(5, 6))
		for file, n := range []int{4096, 1000, 20000, 500, 100000, 8192} {
			for range 4 * capacity / n {
				read(t, c, key(uint64(file), rng.Uint64N(1<<40)), n, Normal)
				require.LessOrEqual(t, c.Metrics().Bytes, int64(capacity))
			}
			live := int64(0)
			for i := range c.shards {
				for h := c.shards[i].files[fileID{num: uint64(file)}]; h != nil; h = h.fileNext {
					live += int64(n)
				}
			}
			require.Greater(t, live, int64(capacity*3/5), "bytes of %d-byte blocks", n)
			checkAccounting(t, c, nil)
		}
	})
}

// TestCompactionMovesBlocks leaves one block in each slab and then inserts blocks of another size.
// Compaction must make room without evicting anything.
func TestCompactionMovesBlocks(t *testing.T) {
	forEachAllocator(t, func(t *testing.T, onHeap bool) {
		const capacity = 4 << 20
		c := newCache(capacity, onHeap)
		defer c.Close()
		slots := uint64(c.arena.classes[classOf(blockSize)].slots)
		require.Greater(t, slots, uint64(1))
		n := uint64(capacity / blockSize)
		for i := range n {
			read(t, c, key(1+min(i%slots, 1), i), blockSize, Normal)
		}
		require.Zero(t, c.Metrics().Evictions)
		c.EvictFile(2)
		require.EqualValues(t, capacity, c.Metrics().Bytes, "every slab should still hold one block")
		for i := range uint64(capacity / 2 / 10240) {
			read(t, c, key(3, i), 10240, Normal)
		}
		require.Zero(t, c.Metrics().Evictions)
		for i := uint64(0); i < n; i += slots {
			require.True(t, read(t, c, key(1, i), blockSize, Normal), "block %d", i)
		}
		require.LessOrEqual(t, c.Metrics().Bytes, int64(capacity))
		checkAccounting(t, c, nil)
	})
}

// TestEmptySlabsAreUnmapped checks that an emptied cache keeps at most one slab per used class.
func TestEmptySlabsAreUnmapped(t *testing.T) {
	c := New(16 << 20)
	defer c.Close()
	for i := range uint64(3000) {
		read(t, c, key(1, i), blockSize, Normal)
	}
	require.Greater(t, c.Metrics().Bytes, int64(11<<20))
	c.EvictFile(1)
	require.LessOrEqual(t, c.Metrics().Bytes, int64(64<<10))
}

// TestCloseWithPins checks contents and accounting as block sizes change. Close must leave pinned
// buffers valid, and no extent may remain once they are released.
func TestCloseWithPins(t *testing.T) {
	const capacity = 32 << 20
	c := newCache(capacity, false)
	rng := rand.New(rand.NewPCG(7, 8))
	for file, n := range []int{4096, 32 << 10, 700, 100_000, 4096} {
		for range 3 * capacity / n {
			read(t, c, key(uint64(file), rng.Uint64N(2*uint64(capacity/n))), n, Normal)
		}
		require.LessOrEqual(t, c.Metrics().Bytes, int64(capacity))
		checkAccounting(t, c, nil)
	}
	pinned := c.Alloc(4096)
	c.Close()
	fill(pinned.Bytes(), key(1, 1))
	require.True(t, hasPattern(pinned.Bytes(), key(1, 1)))
	pinned.Release()
	require.Zero(t, c.Metrics().PinnedBytes)
	require.Nil(t, c.arena.slabPages.findRun(1))
}

// TestExceedsOnlyForPins checks that allocations exceed the capacity if everything is pinned, and
// that the excess is freed when the pins are released.
func TestExceedsOnlyForPins(t *testing.T) {
	forEachAllocator(t, func(t *testing.T, onHeap bool) {
		const capacity = 1 << 20
		c := newCache(capacity, onHeap)
		defer c.Close()
		var pins []*Handle
		for i := range uint64(1000) {
			h := c.Alloc(blockSize)
			fill(h.Bytes(), key(1, i))
			c.Insert(key(1, i), h, Normal)
			pins = append(pins, h)
		}
		require.GreaterOrEqual(t, c.Metrics().PinnedBytes, int64(1000*blockSize))
		require.LessOrEqual(t, c.Metrics().Bytes, int64(1000*blockSize+64<<10))
		for i, h := range pins {
			require.True(t, hasPattern(h.Bytes(), key(1, uint64(i))))
			h.Release()
		}
		require.LessOrEqual(t, c.Metrics().Bytes, int64(capacity))
		require.Positive(t, c.Metrics().Entries)
		checkAccounting(t, c, nil)
	})
}
