package engine_test

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestLargeBenefitIsPrompt turns three quarters of the tables into garbage, with writes that stay
// in the memtable. The space must return within ten virtual seconds, in spite of a heartbeat.
func TestLargeBenefitIsPrompt(t *testing.T) {
	const keys, size = 6000, 1000
	key := func(i int) []byte { return fmt.Appendf(nil, "key%06d", i) }
	value := make([]byte, size)
	for name, hide := range map[string]func(db *engine.DB, i int) error{
		"delete":       func(db *engine.DB, i int) error { return db.Delete(key(i), nil) },
		"delete range": func(db *engine.DB, i int) error { return db.DeleteRange(key(i), key(i+1), nil) },
		"shrink":       func(db *engine.DB, i int) error { return db.Put(key(i), nil, nil) },
		"expire":       func(db *engine.DB, i int) error { return db.Put(key(i), value, &engine.WriteOptions{TTL: time.Second}) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := open(t, "db", &engine.Options{FS: vfs.NewVolatileMem(), Sync: engine.SyncNone, Compression: engine.NoCompression})
				defer db.Close()
				for i := range keys {
					require.NoError(t, db.Put(key(i), value, nil))
				}
				compactAndWait(t, db)
				for i := range keys {
					if i%4 > 0 {
						require.NoError(t, hide(db, i))
					}
				}
				for range 10 {
					put(t, db, "heartbeat=1")
					time.Sleep(time.Second)
				}
				require.Less(t, db.Metrics().Space.Tables, int64(keys*size/3))
			})
		})
	}
}

// TestOperandsAreReclaimed leaves three operands per counter in L0, below the policy's trigger.
func TestOperandsAreReclaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, "db", &engine.Options{FS: vfs.NewVolatileMem(), Sync: engine.SyncNone, MergeOperator: engine.Uint64Add()})
		defer db.Close()
		for range 3 {
			keys := rand.NewPCG(1, 1)
			for range 10_000 {
				require.NoError(t, db.Merge(binary.BigEndian.AppendUint64(nil, keys.Uint64()), make([]byte, 8), nil))
			}
			flushAndWait(t, db)
		}
		before := db.Metrics().Space.Tables
		time.Sleep(10 * time.Minute)
		require.Less(t, db.Metrics().Space.Tables, before/2)
	})
}

// TestGarbageAgesAcrossOpens overwrites too little for young garbage to be worthwhile.
func TestGarbageAgesAcrossOpens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts := &engine.Options{FS: vfs.NewVolatileMem(), Sync: engine.SyncNone, Compression: engine.NoCompression}
		db := open(t, "db", opts)
		write := func(step int) {
			for i := 0; i < 6000; i += step {
				require.NoError(t, db.Put(fmt.Appendf(nil, "key%06d", i), make([]byte, 1000), nil))
			}
		}
		write(1)
		compactAndWait(t, db)
		compacted := db.Metrics().Space.Tables
		write(3)
		for range 10 {
			require.NoError(t, db.Close())
			db = open(t, "db", opts)
			time.Sleep(time.Minute)
		}
		defer db.Close()
		require.Less(t, db.Metrics().Space.Tables, compacted*11/10)
	})
}

func TestCompactDeletesItsInputs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := vfs.NewVolatileMem()
		db := open(t, "db", &engine.Options{FS: slowRemoveFS{mem}})
		defer db.Close()
		for range 3 {
			put(t, db, "a=1")
			flushAndWait(t, db)
		}
		require.NoError(t, db.Compact(nil, nil))
		names, err := mem.List("db")
		require.NoError(t, err)
		require.Equal(t, 1, strings.Count(strings.Join(names, " "), ".sst"), names)
	})
}

// TestForeignTablesAreRewrittenOnlyForGarbage ingests a table, which has none of the properties
// that compactions write.
func TestForeignTablesAreRewrittenOnlyForGarbage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts := &engine.Options{FS: vfs.NewVolatileMem(), Sync: engine.SyncNone}
		w, err := engine.NewTableWriter("foreign.sst", opts)
		require.NoError(t, err)
		random, value := rand.NewChaCha8([32]byte{}), make([]byte, 1000)
		for i := range 4000 {
			_, _ = random.Read(value) // never fails
			require.NoError(t, w.Put(fmt.Appendf(nil, "key%04d", i), value))
		}
		require.NoError(t, w.Close())
		db := open(t, "db", opts)
		defer db.Close()
		require.NoError(t, db.Ingest("foreign.sst"))
		time.Sleep(10 * time.Minute)
		require.Zero(t, db.Metrics().WriteStats.Cause("compaction"))

		require.NoError(t, db.DeleteRange([]byte("key1000"), []byte("key3000"), nil))
		time.Sleep(10 * time.Second)
		require.Less(t, db.Metrics().Space.Tables, int64(2_200_000))
	})
}

// TestWaitIdleDuringSurvey drops a family while a slow survey keeps its table alive.
func TestWaitIdleDuringSurvey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := vfs.NewMem()
		fault := vfs.NewFault(mem)
		db := open(t, "db", small(fault))
		f, err := db.CreateFamily("dropped", nil)
		require.NoError(t, err)
		require.NoError(t, f.Put([]byte("k"), nil, nil))
		flushAndWait(t, db)
		require.NoError(t, db.Close())

		db = open(t, "db", small(fault))
		defer db.Close()
		fault.Add(vfs.Rule{Ops: vfs.OpRead, Path: "*.sst", Delay: 10 * time.Second})
		fault.Add(vfs.Rule{Ops: vfs.OpRemove, Path: "*.sst", Delay: time.Second})
		// The survey reads a table only if newer writes overlap it.
		require.NoError(t, existingFamily(db, "dropped").Put([]byte("k"), nil, nil))
		time.Sleep(2 * time.Second)
		require.NoError(t, db.DropFamily("dropped"))
		time.Sleep(2 * time.Second)
		require.Equal(t, 1, countFiles(t, mem, "*.sst"), "the survey should still be reading")
		requireNoDataFiles(t, mem, db)
	})
}
