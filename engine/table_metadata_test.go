package engine

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// growthCache is the size of the block cache in these tests. It has one shard on any machine.
const growthCache = 256 << 10

// growthDB is a database with the keys 0, 2, 4 and so on.
type growthDB struct {
	*DB
	t    *testing.T
	keys int
}

func growthKey(i int) []byte { return fmt.Appendf(nil, "key%013d", i) }

func openGrowthDB(t *testing.T, fs vfs.FS, cacheBytes int64) *growthDB {
	o := &Options{FS: fs, MemoryBudget: MinMemoryBudget, Sync: SyncNone, Compression: Snappy, VerifyRate: -1, MaxOpenFiles: 1000}
	o.tuning.cacheBytes = cacheBytes
	// A periodic survey would add its own reads and pinned blocks to the counts.
	o.tuning.maintenanceInterval = time.Hour
	db, err := Open("db", o)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() }) // the test may have closed it
	return &growthDB{DB: db, t: t}
}

// write puts n keys, step apart, and flushes them to one table.
func (g *growthDB) write(first, step, n int) {
	b, value := g.NewBatch(), make([]byte, 200)
	for i := range n {
		b.Put(growthKey(2*(first+i*step)), value)
	}
	require.NoError(g.t, errors.Join(g.Apply(b, nil), g.Flush(), g.WaitIdle(g.t.Context())))
}

// growTo appends keys until the indexes and filters have the given size. It then adds a table of
// overwrites that every lookup has to check first.
func (g *growthDB) growTo(metadata int64) {
	const perTable = 4000
	for ; g.families.sizes.Load().Metadata < metadata; g.keys += perTable {
		g.write(g.keys, 1, perTable)
	}
	g.write(0, g.keys/perTable, perTable)
}

// readCost holds the device reads per get for three workloads.
type readCost struct{ uniform, zipfian, missing float64 }

// measure runs each workload on a warm cache, and checks the limits on memory.
func (g *growthDB) measure() readCost {
	const gets = 4000
	rng := rand.New(rand.NewPCG(1, 2))
	zipf := rand.NewZipf(rng, 1.1, 1, uint64(g.keys-1))
	run := func(next func() int) float64 {
		for i := range 2 * gets {
			if i == gets {
				g.tables.Counters.DeviceReads.Store(0)
			}
			k := next()
			if found, err := g.Has(growthKey(k)); err != nil || found != (k%2 == 0) {
				g.t.Fatalf("key %d: found %v, error %v", k, found, err)
			}
		}
		m := g.cache.Metrics()
		require.LessOrEqual(g.t, m.Bytes, g.budget.cache)
		require.LessOrEqual(g.t, m.PinnedBytes, g.budget.cache/pinDivisor)
		return float64(g.tables.Counters.DeviceReads.Load()) / gets
	}
	c := readCost{
		uniform: run(func() int { return 2 * rng.IntN(g.keys) }),
		zipfian: run(func() int { return 2 * int(zipf.Uint64()*1_000_003%uint64(g.keys)) }),
		missing: run(func() int { return 2*rng.IntN(g.keys) + 1 }),
	}
	g.t.Logf("%d keys, %d bytes of metadata, %d pinned: %+v", g.keys, g.families.sizes.Load().Metadata, g.cache.Metrics().PinnedBytes, c)
	return c
}

func (g *growthDB) requireCost(limit readCost) {
	g.t.Helper()
	c := g.measure()
	require.True(g.t, c.uniform <= limit.uniform && c.zipfian <= limit.zipfian && c.missing <= limit.missing, "%+v exceeds %+v", c, limit)
}

// TestReadsDegradeGradually grows a database until its metadata is twice the size of the cache.
func TestReadsDegradeGradually(t *testing.T) {
	g := openGrowthDB(t, vfs.NewMem(), growthCache)
	g.growTo(growthCache / 4)
	g.requireCost(readCost{uniform: 1.02, zipfian: 0.48, missing: 0.03})
	before := g.cache.Metrics()
	for i := range 1000 {
		_, err := g.Get(growthKey(2 * i))
		require.NoError(t, err)
	}
	after := g.cache.Metrics()
	require.InDelta(t, 1000, after.Hits+after.Misses-before.Hits-before.Misses, 30, "only data blocks need a cache lookup")

	g.growTo(growthCache)
	g.requireCost(readCost{uniform: 1.08, zipfian: 0.75, missing: 0.27})
	g.growTo(2 * growthCache)
	g.requireCost(readCost{uniform: 1.22, zipfian: 0.87, missing: 0.76})
}

// TestUnpartitionedTablesExceedCache reopens a database with a cache of half the size of its
// metadata.
func TestUnpartitionedTablesExceedCache(t *testing.T) {
	fs := vfs.NewMem()
	large := openGrowthDB(t, fs, 64*growthCache)
	large.growTo(2 * growthCache)
	require.NoError(t, large.Close())
	g := openGrowthDB(t, fs, growthCache)
	g.keys = large.keys
	g.requireCost(readCost{uniform: 1.7, zipfian: 1.2, missing: 0.5})
	require.NoError(t, g.Compact(nil, nil))
	g.requireCost(readCost{uniform: 1.05, zipfian: 0.7, missing: 0.5})
}

// TestIngestPartitions checks that Ingest links tables until their metadata no longer fits.
func TestIngestPartitions(t *testing.T) {
	const perTable = 2000
	fs := vfs.NewMem()
	g := openGrowthDB(t, fs, 16<<10)
	var names []string
	for i := range 3 {
		names = append(names, fmt.Sprint(i))
		w, err := NewTableWriter(names[i], &Options{FS: fs})
		require.NoError(t, err)
		for k := range perTable {
			require.NoError(t, w.Put(growthKey(i*perTable+k), nil))
		}
		require.NoError(t, w.Close())
	}
	require.NoError(t, g.Ingest(names...))
	v := g.set.Current(0)
	defer v.Unref()
	partitioned := 0
	for _, meta := range slices.Concat(v.Levels[:]...) {
		r, err := g.tables.Acquire(meta)
		require.NoError(t, err)
		if p := r.Properties(); p.Partitioned() {
			partitioned++
		}
		r.Release()
	}
	require.Equal(t, 2, partitioned)
	require.NoError(t, g.Verify(t.Context()))
}

func TestNewTablesAreOpenBeforeTheirFirstRead(t *testing.T) {
	g := openGrowthDB(t, vfs.NewMem(), growthCache)
	g.write(0, 1, 4000)
	g.write(0, 2, 2000)
	require.NoError(t, g.Compact(nil, nil))
	require.Positive(t, g.cache.Metrics().PinnedBytes)
}
