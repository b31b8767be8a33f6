package engine

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/memory"
	"github.com/cambiumdb/cambium/sstable"
)

// addOneKeyTables adds n tables to the last level. Table i holds growthKey(i).
func addOneKeyTables(t *testing.T, db *DB, n int) {
	edit := &manifest.Edit{}
	for i := range n {
		key := ikey.Make(growthKey(i), 0, ikey.KindSet)
		table := &manifest.Table{Num: db.set.NewFileNum(), Smallest: key, Largest: key, Order: db.defaultFamily.meta.Order}
		f, err := db.fs.Create(filename.Path(db.dir, filename.Table, table.Num), vfs.Buffered)
		require.NoError(t, err)
		out := vfs.NewSequentialWriter(f, vfs.WriterOptions{BufferBytes: 4096})
		w := sstable.NewWriter(out, sstable.WriterOptions{BitsPerKey: filterBitsPerKey})
		require.NoError(t, w.Add(key, nil))
		_, err = w.Finish()
		require.NoError(t, err)
		table.Size = uint64(out.Offset())
		edit.Added = append(edit.Added, manifest.AddedTable{Level: 6, Table: table})
	}
	require.NoError(t, db.tables.FillStats(edit))
	require.NoError(t, db.install(familyEdits{edit}, func() {}))
}

// TestCachedGetsInManyTables checks that cached gets need no disk, whatever the number of tables
// and descriptors, and that the block cache gives up the memory of the readers.
func TestCachedGetsInManyTables(t *testing.T) {
	const tables = 10_000
	check := func(db *DB) {
		for range 2 {
			db.tables.Counters.DeviceReads.Store(0)
			for i := range tables {
				_, err := db.Get(growthKey(i))
				require.NoError(t, err)
			}
		}
		require.Zero(t, db.tables.Counters.DeviceReads.Load())
		require.Less(t, db.Metrics().Cache.Capacity, memory.CacheBytes(db.opts.MemoryBudget, tables*4000))
		require.Equal(t, min(tables, db.opts.MaxOpenFiles), db.Metrics().OpenFiles)
		require.NoError(t, db.Close())
	}
	fs := vfs.NewMem()
	db, err := Open("db", &Options{FS: fs})
	require.NoError(t, err)
	db.scheduler.PauseCompactions() // they would merge the tables
	addOneKeyTables(t, db, tables)
	check(db)

	db, err = OpenReadOnly("db", &Options{FS: fs, MaxOpenFiles: 10})
	require.NoError(t, err)
	check(db)
}

// TestBackwardScansReadAhead compares the disk reads of cold scans in both directions.
func TestBackwardScansReadAhead(t *testing.T) {
	const keys = 20_000
	for _, cacheBytes := range []int64{0, 3} { // the tiny cache causes partitioned indexes
		opts := &Options{FS: vfs.NewMem(), Compression: NoCompression, tuning: tuning{cacheBytes: cacheBytes}}
		db, err := Open("db", opts)
		require.NoError(t, err)
		g := growthDB{DB: db, t: t}
		g.write(0, keys-1, 2)
		g.write(0, 1, keys)
		require.NoError(t, errors.Join(db.Compact(nil, nil), db.Close()))
		for _, n := range []int{keys, keys / 2, 1000} {
			scan := func(start, step func(*Iterator) bool) (reads, bytes uint64) {
				db, err := OpenReadOnly("db", opts)
				require.NoError(t, err)
				it := db.NewIterator(&IterOptions{Lower: growthKey(keys - n), Upper: growthKey(keys + n)})
				count := 0
				for ok := start(it); ok; ok = step(it) {
					count++
				}
				require.NoError(t, errors.Join(it.Close(), db.Close()))
				require.Equal(t, n, count)
				return db.tables.Counters.DeviceReads.Load(), db.tables.Counters.DeviceBytes.Load()
			}
			reads, bytes := scan((*Iterator).First, (*Iterator).Next)
			backReads, backBytes := scan((*Iterator).Last, (*Iterator).Prev)
			name := fmt.Sprintf("%d keys, cache %d", n, cacheBytes)
			require.LessOrEqual(t, backReads, reads+3, name)
			require.LessOrEqual(t, backBytes, bytes+bytes/50+96<<10, name)
		}
	}
}
