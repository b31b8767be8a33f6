package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/batch"
	"github.com/cambiumdb/cambium/internal/entity"
	"github.com/cambiumdb/cambium/internal/ikey"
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
 256 MiB,  65536 KiB memtables:  1 immutable,  1 per flush, cache 96 MiB
 256 MiB,   4096 KiB memtables: 15 immutable,  7 per flush, cache 160 MiB
   8 MiB,     64 KiB memtables: 31 immutable, 15 per flush, cache 5 MiB
   8 MiB,     64 KiB memtables:  8 immutable,  4 per flush, cache 6 MiB
`, "\n"), b.String())
}

// TestResizeBlockCache checks that the cache borrows the memory of unused memtables, except for
// two, and shrinks as memtables fill.
func TestResizeBlockCache(t *testing.T) {
	const mib = 1 << 20
	opts := &Options{MemoryBudget: 64 * mib, MemtableSize: mib, Sync: SyncNone}
	opts.FastMaintenance()
	db, err := Open(t.TempDir(), opts)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	requireCapacity := func(memtables int) {
		t.Helper()
		want := db.budget.cacheBytes(memtables)
		require.LessOrEqual(t, want+int64(memtables+2)*mib, int64(64*mib*7/8))
		require.Eventually(t, func() bool { return db.Metrics().Cache.Capacity == want }, time.Minute, time.Millisecond)
	}
	requireCapacity(1)
	require.Equal(t, db.budget.cache+13*mib, db.budget.cacheBytes(1))
	for i := 0; db.Metrics().Memtables.Sealed < 4; i++ {
		require.NoError(t, db.Put(fmt.Appendf(nil, "%06d", i), make([]byte, 1000), nil))
	}
	requireCapacity(5)
	require.NoError(t, db.Flush())
	requireCapacity(1)
}

// TestSizeLimitsAgree checks that the largest operation fits in a batch and in a table block, and
// that the largest batch fits in a WAL record.
func TestSizeLimitsAgree(t *testing.T) {
	op := batch.OpLen(ikey.KindEntity, LimitKeyBytes, entity.EncodedLen(LimitValueBytes))
	require.Less(t, op+1<<10, MaxBatchBytes)
	require.Less(t, op+1<<10, block.MaxSize)
	require.Less(t, MaxBatchBytes, wal.MaxRecord)
}

// TestPrepopulateCache checks that the output of flushes and compactions is served from the cache
// if it fits there, and from disk otherwise.
func TestPrepopulateCache(t *testing.T) {
	for _, c := range []struct {
		budget int64
		all    bool
	}{{64 << 20, true}, {MinMemoryBudget, false}} {
		db, err := Open(t.TempDir(), &Options{MemoryBudget: c.budget, MemtableSize: 1 << 20, Sync: SyncNone})
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		const keys = 16 << 10
		value := make([]byte, 1000)
		key := func(i int) []byte { return fmt.Appendf(nil, "key%06d", i) }
		for i := range keys {
			require.NoError(t, db.Put(key(i), value, nil))
		}
		require.NoError(t, db.Compact(nil, nil))
		before := db.Metrics().Reads.BlockReads
		for i := range keys {
			_, err := db.Get(key(i))
			require.NoError(t, err)
		}
		read := db.Metrics().Reads.BlockReads - before
		// Only indexes and filters come from disk.
		require.Equal(t, c.all, read < 8, "%d blocks were read", read)
		require.LessOrEqual(t, db.Metrics().Cache.Bytes, db.Metrics().Cache.Capacity)
	}
}
