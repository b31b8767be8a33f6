package cache

import (
	"bytes"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestMappingsDoNotGrowWithEntries evicts every other entry, which would leave one mapping for each
// remaining entry if the cache unmapped the evicted ones.
func TestMappingsDoNotGrowWithEntries(t *testing.T) {
	testenv.Linux(t, "/proc")
	mappings := func() int {
		b, err := os.ReadFile("/proc/self/maps")
		require.NoError(t, err)
		return bytes.Count(b, []byte("\n"))
	}
	const entries, size = 2000, maxClassSize + 1
	c := newCache(entries*roundToPages(size), false)
	defer c.Close()
	before := mappings()
	for i := range uint64(entries) {
		h := c.Alloc(size)
		c.Insert(key(i%2, i), h, Normal)
		h.Release()
	}
	c.EvictFile(0)
	require.EqualValues(t, entries/2, c.Metrics().Entries)
	require.Less(t, mappings()-before, 2*extentsPerCache)
}

// TestPagePool allocates and frees at random, while mmap sometimes fails. Every page must keep its
// contents, freed address space must be reused, and no extent may remain at the end.
func TestPagePool(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var p pagePool
	p.init(0)
	p.extentBytes = 256 * int(pageSize)
	onHeap := 0
	p.mmap = func(n int) ([]byte, error) {
		if rng.IntN(2) == 0 {
			onHeap++
			return nil, syscall.ENOMEM
		}
		return mapMemory(n)
	}
	type tagged struct {
		region
		tag byte
	}
	var live []tagged
	free := func(i int) {
		for off := 0; off < len(live[i].b); off += int(pageSize) {
			if live[i].b[off] != live[i].tag {
				t.Fatalf("offset %d of a run of %d bytes was overwritten or discarded", off, len(live[i].b))
			}
		}
		live[i].free()
		live = slices.Delete(live, i, i+1)
	}
	for step := range 2000 {
		if len(live) == 100 {
			free(rng.IntN(len(live)))
		}
		r := tagged{p.alloc((1 + rng.IntN(16)) * int(pageSize)), byte(step) | 1}
		for off := 0; off < len(r.b); off += int(pageSize) {
			r.b[off] = r.tag
		}
		live = append(live, r)
	}
	require.Positive(t, onHeap)
	extents, used := map[*extent]bool{}, 0
	for _, r := range live {
		if r.extent != nil {
			extents[r.extent] = true
			used += len(r.b)
		}
	}
	require.Less(t, len(extents)*p.extentBytes, 2*used, "the extents must be at least half full")
	large := p.alloc(p.extentBytes + int(pageSize))
	large.b[len(large.b)-1] = 1
	large.free()
	for len(live) > 0 {
		free(rng.IntN(len(live)))
	}
	require.Nil(t, p.findRun(1))
}
