package engine

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestCompactWithLittleSpace(t *testing.T) {
	for _, policy := range []Compaction{Leveled, Tiered} {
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
	db.spaceKeeper.FreeWAL(1)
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
		require.Zero(t, db.scheduler.State().Pauses)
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

// Writes to all keys precede each call, so that every flush spans the whole tree. Neither the call
// nor the background work after it may rewrite the tables far from the range.
func TestRangeOperationsStayInRange(t *testing.T) {
	const keys = 8000
	key := func(i int) []byte { return fmt.Appendf(nil, "%06d", i) }
	operations := map[string]func(db *DB, lo, hi []byte) error{
		"Compact": (*DB).Compact,
		"Backfill": func(db *DB, lo, _ []byte) error {
			return db.Backfill(context.Background(), func(b *Batch) error {
				b.Put(lo, nil)
				return nil
			})
		},
		"DeleteRange": func(db *DB, _, _ []byte) error { return db.Flush() },
	}
	for name, operation := range operations {
		for _, policy := range []Compaction{Leveled, Tiered} {
			t.Run(fmt.Sprint(name, "/", policy), func(t *testing.T) {
				db, err := Open("db", &Options{FS: NewMemFS(), Compaction: policy, MemtableSize: 1 << 20, Sync: SyncNone, Compression: NoCompression})
				require.NoError(t, err)
				defer db.Close()
				for i := range keys {
					require.NoError(t, db.Put(key(i), make([]byte, 1000), nil))
				}
				require.NoError(t, db.Compact(nil, nil))
				before := db.TablesOfAllFamilies()
				random := rand.New(rand.NewPCG(1, 2))
				for round := range 10 {
					for range 20 {
						require.NoError(t, db.Put(key(random.IntN(keys)), nil, nil))
					}
					lo, hi := key(keys/2+20*round), key(keys/2+20*round+10)
					if round%3 < 2 {
						require.NoError(t, db.DeleteRange(lo, hi, nil))
					}
					require.NoError(t, operation(db, lo, hi))
					require.NoError(t, db.WaitIdle(t.Context()))
				}
				after := db.TablesOfAllFamilies()
				for _, table := range before {
					if !table.Overlaps(key(keys/2), key(keys/2+200)) {
						require.Contains(t, after, table)
					}
				}
			})
		}
	}
}

func TestCompactReclaimsAllBlobValues(t *testing.T) {
	for _, size := range []int{8_000, 50_000} { // only the large values get holes
		fs := vfs.NewMem()
		fs.SetHolePunching(true)
		db, err := Open("db", &Options{FS: fs, MemtableSize: 1 << 20, Sync: SyncNone, Compression: NoCompression})
		require.NoError(t, err)
		for i := range 100 {
			require.NoError(t, db.Put(fmt.Append(nil, i), bytes.Repeat(fmt.Appendf(nil, "value%3d", i), size/8), nil))
		}
		require.NoError(t, db.Flush())
		require.NoError(t, db.Delete([]byte("42"), nil))
		require.NoError(t, db.Compact(nil, nil))
		require.NoError(t, db.Close())
		names, err := fs.List("db")
		require.NoError(t, err)
		for _, name := range names {
			data, err := vfs.ReadFile(fs, "db/"+name, 1<<30)
			require.NoError(t, err)
			require.False(t, bytes.Contains(data, []byte("value 42")), name)
		}
	}
}
