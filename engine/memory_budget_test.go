package engine

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/memory"
	"github.com/cambiumdb/cambium/sstable/block"
	"github.com/cambiumdb/cambium/wal"
)

// TestMemoryBudgetSplit checks the number of immutable memtables, the memtables per flush and the
// cache size for several budgets. Their sum must stay within the budget.
func TestMemoryBudgetSplit(t *testing.T) {
	const mib = 1 << 20
	var b strings.Builder
	for _, o := range []Options{
		{MemoryBudget: 1 << 30, MemtableSize: 64 * mib},
		{MemoryBudget: 1 << 30, MemtableSize: 256 * mib},
		{MemoryBudget: 1 << 30, MemtableSize: 4 * mib},
		{MemoryBudget: 256 * mib, MemtableSize: 64 * mib},
		{MemoryBudget: 256 * mib, MemtableSize: 4 * mib},
		{MemoryBudget: 128 * mib},
		{MemoryBudget: 64 * mib},
		{MemoryBudget: 8 * mib, MemtableSize: 64 << 10},
		*FlushOften(Options{MemoryBudget: 8 * mib, MemtableSize: 64 << 10}),
	} {
		o, err := o.withDefaults()
		require.NoError(t, err)
		d := newMemoryBudget(o)
		fmt.Fprintf(&b, "%4d MiB, %6d KiB memtables: %2d immutable, %2d per flush, cache %d MiB\n",
			o.MemoryBudget/mib, o.MemtableSize>>10, d.maxImmutable, d.memtablesPerFlush, d.cache/mib)
		require.LessOrEqual(t, d.cache+d.memtable*int64(1+d.maxImmutable), o.MemoryBudget)
	}
	require.Equal(t, strings.TrimLeft(`
1024 MiB,  65536 KiB memtables:  7 immutable,  2 per flush, cache 384 MiB
1024 MiB, 262144 KiB memtables:  1 immutable,  1 per flush, cache 384 MiB
1024 MiB,   4096 KiB memtables: 32 immutable, 16 per flush, cache 764 MiB
 256 MiB,  65536 KiB memtables:  1 immutable,  1 per flush, cache 40 MiB
 256 MiB,   4096 KiB memtables: 15 immutable, 10 per flush, cache 104 MiB
 128 MiB,  22937 KiB memtables:  1 immutable,  1 per flush, cache 11 MiB
  64 MiB,   8192 KiB memtables:  1 immutable,  1 per flush, cache 4 MiB
   8 MiB,     64 KiB memtables: 31 immutable, 16 per flush, cache 3 MiB
   8 MiB,     64 KiB memtables:  8 immutable,  4 per flush, cache 4 MiB
`, "\n"), b.String())
}

// TestResizeBlockCache checks that the cache borrows the memory that the memtables do not
// use, and shrinks as they fill.
func TestResizeBlockCache(t *testing.T) {
	const mib = 1 << 20
	opts := &Options{MemoryBudget: 256 * mib, MemtableSize: mib, Sync: SyncNone}
	opts.FastMaintenance()
	db, err := Open(t.TempDir(), opts)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	requireCapacity := func(memtables int64) {
		t.Helper()
		require.Eventually(t, func() bool {
			left := memory.CacheBytes(opts.MemoryBudget, 0) - db.Metrics().Cache.Capacity
			return left > memtables*mib && left < (memtables+1)*mib
		}, time.Minute, time.Millisecond)
	}
	requireCapacity(0)
	for i := 0; db.Metrics().Memtables.Sealed < 4; i++ {
		require.NoError(t, db.Put(fmt.Appendf(nil, "%06d", i), make([]byte, 1000), nil))
	}
	requireCapacity(4)
	require.NoError(t, db.Flush())
	requireCapacity(0)
}

// TestSizeLimitsAgree checks that the largest operation fits in a batch and in a table block, and
// that the largest batch fits in a WAL record.
func TestSizeLimitsAgree(t *testing.T) {
	op := batch.OpLen(ikey.KindEntity, LimitKeyBytes, entity.EncodedLen(LimitValueBytes))
	require.Less(t, op+1<<10, MaxBatchBytes)
	require.Less(t, op+1<<10, block.MaxSize)
	require.Less(t, MaxBatchBytes, wal.MaxRecord)
}

// TestCacheHoldsCompressedData reads 16 MB of values that compress 4:1, after they were written and
// again after the database was reopened.
func TestCacheHoldsCompressedData(t *testing.T) {
	const keys, blocks = 16 << 10, 4 << 10
	small := tuning{cacheBytes: 8 << 20}
	key := func(i int) []byte { return fmt.Appendf(nil, "key%06d", i) }
	for _, c := range []struct {
		name               string
		opts               Options
		fits, decompresses bool
	}{
		{"large cache", Options{MemoryBudget: 256 << 20}, true, false},
		{"small cache", Options{MemoryBudget: 16 << 20, tuning: small}, true, true},
		{"small cache without compression", Options{MemoryBudget: 16 << 20, tuning: small, Compression: NoCompression}, false, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.opts.FS, c.opts.MemtableSize, c.opts.Sync = NewMemFS(), 1<<20, SyncNone
			db, err := Open("db", &c.opts)
			require.NoError(t, err)
			defer func() { require.NoError(t, db.Close()) }()
			rng, value := rand.NewChaCha8([32]byte{}), make([]byte, 1000)
			order := rand.New(rng).Perm(keys)
			for _, i := range order {
				_, _ = rng.Read(value[:250])
				require.NoError(t, db.Put(key(i), value, nil))
			}
			require.NoError(t, db.Compact(nil, nil))
			deviceReads := func() int64 {
				before := db.tables.Counters.DeviceReads.Load()
				for _, i := range order {
					_, err := db.Get(key(i))
					require.NoError(t, err)
				}
				m := db.Metrics().Cache
				require.LessOrEqual(t, m.Bytes, m.Capacity)
				return int64(db.tables.Counters.DeviceReads.Load() - before)
			}
			first := deviceReads()
			if c.fits && !c.decompresses {
				require.Less(t, first, int64(16), "only indexes and filters may come from the disk")
			}
			bytesBefore := db.tables.Counters.DeviceBytes.Load()
			reads := deviceReads()
			require.Equal(t, c.fits, reads < blocks/100)
			bytes := int64(db.tables.Counters.DeviceBytes.Load() - bytesBefore)
			if !c.fits {
				require.Less(t, bytes/reads, int64(12<<10), "a full cache must read single blocks")
			}
			require.Equal(t, c.decompresses, db.Metrics().Cache.CompressedHits > 0)

			require.NoError(t, db.Close())
			db, err = Open("db", &c.opts)
			require.NoError(t, err)
			require.Equal(t, c.fits, deviceReads() < blocks/4, "a cold cache must read many blocks at a time")
		})
	}
}
