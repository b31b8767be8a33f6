package engine

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/testenv"
	"github.com/cambiumdb/cambium/internal/vfs"
)

func TestCompactWithLittleSpace(t *testing.T) {
	for _, policy := range []Compaction{Leveled, Tiered, LazyLeveled} {
		t.Run(fmt.Sprint(policy), func(t *testing.T) {
			o := Options{Compaction: policy, MemtableSize: 1 << 20, tuning: tuning{maxPerFlush: 1, shrinkBits: 2}}
			synctest.Test(t, func(t *testing.T) { testCompactWithLittleSpace(t, o, 16e6) })
		})
	}
}

func TestCompact2GBWithLittleSpace(t *testing.T) {
	testenv.Acceptance(t)
	synctest.Test(t, func(t *testing.T) { testCompactWithLittleSpace(t, Options{}, 2e9) })
}

// testCompactWithLittleSpace compacts size bytes with a quarter of that free. Meanwhile a writer
// flushes tables that span all keys.
func testCompactWithLittleSpace(t *testing.T, o Options, size int64) {
	const capacity = 1 << 40
	mem := vfs.NewMem()
	mem.SetCapacity(capacity)
	var db *DB
	var steps, l0Compactions atomic.Int64
	o.FS = mem
	o.CompactionRate = size
	o.Sync = SyncNone
	o.Compression = NoCompression
	o.Events = &Events{Compacted: func(c CompactionInfo) {
		if c.Reason == "manual" {
			steps.Add(1)
		} else if c.FromLevel == 0 && db.defaultFamily.manualCompactions.Load() > 0 {
			l0Compactions.Add(1)
		}
	}}
	db, err := Open("db", &o)
	require.NoError(t, err)
	defer db.Close()
	value := make([]byte, 2000)
	keys := int(size) / len(value)
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(keys) {
		require.NoError(t, db.Put(fmt.Appendf(nil, "%08d", i), value, nil))
		if i%100 == 0 {
			synctest.Wait() // keeps the flushes at their usual size
		}
	}
	require.NoError(t, db.Flush())
	require.NoError(t, db.WaitIdle(t.Context()))
	db.freeWAL(1)
	free, err := mem.Free("db")
	require.NoError(t, err)
	mem.SetCapacity(capacity - free + size/4)
	firstNew := db.set.NewFileNum()

	result := make(chan error, 1)
	go func() { result <- db.Compact(nil, nil) }()
	for len(result) == 0 {
		require.NoError(t, db.Put([]byte("0"), nil, nil))
		require.NoError(t, db.Put([]byte("z"), nil, nil))
		require.NoError(t, db.Flush())
		db.CurrentVersion(func(v *manifest.Version) { require.LessOrEqual(t, len(v.Levels[0]), 20) })
		time.Sleep(80 * time.Millisecond)
	}
	require.NoError(t, <-result)
	t.Logf("%d slices and %d compactions of L0", steps.Load(), l0Compactions.Load())
	require.Positive(t, l0Compactions.Load())
	db.CurrentVersion(func(v *manifest.Version) {
		var entries uint64
		for _, table := range v.Levels[manifest.NumLevels-1] {
			require.Greater(t, table.Num, firstNew)
			entries += table.Stats.Entries
		}
		require.InDelta(t, keys+1, entries, 1)
	})
}

func TestSecondCompactDoesNotPauseCompactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, err := Open("db", &Options{FS: NewMemFS(), Compression: NoCompression, CompactionRate: 1 << 20})
		require.NoError(t, err)
		defer db.Close()
		for i := range 4000 {
			require.NoError(t, db.Put(fmt.Append(nil, i), make([]byte, 1000), nil))
		}
		require.NoError(t, db.Flush())
		results := make(chan error, 2)
		for range 2 {
			go func() { results <- db.Compact(nil, nil) }()
			synctest.Wait()
		}
		require.Empty(t, results)
		require.Zero(t, db.scheduler.state().pauses)
		require.NoError(t, <-results)
		require.NoError(t, <-results)
	})
}

func TestOnlyCompactFoldsLargeLists(t *testing.T) {
	for _, associative := range []bool{true, false} {
		operator := &MergeOperator{Name: "append", Associative: associative, Merge: StringAppend("").Merge}
		db, err := Open("db", &Options{FS: NewMemFS(), MemoryBudget: 64 << 20, Sync: SyncNone, MergeOperator: operator})
		require.NoError(t, err)
		defer db.Close()
		key := []byte("list")
		var want []byte
		for i := range 400 {
			operand := bytes.Repeat([]byte{byte(i)}, 30_000)
			want = append(want, operand...)
			require.NoError(t, db.Merge(key, operand, nil))
			if i%100 == 99 {
				require.NoError(t, db.Flush())
			}
		}
		folded := func() bool {
			require.NoError(t, db.WaitIdle(t.Context()))
			got, err := db.Get(key)
			require.NoError(t, err)
			require.True(t, slices.Equal(want, got))
			tables := db.TablesOfAllFamilies()
			return len(tables) == 1 && tables[0].Stats.Entries == 1
		}
		require.False(t, folded())
		require.NoError(t, db.Compact(nil, nil))
		require.True(t, folded())
	}
}
