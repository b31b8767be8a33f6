package engine

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/diskspace"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// dataFiles returns the names of the tables and blob files in the directory "db".
func dataFiles(t *testing.T, fs vfs.FS) (out []string) {
	names, err := fs.List("db")
	require.NoError(t, err)
	for _, name := range names {
		if kind, _, ok := filename.Parse(name); ok && (kind == filename.Table || kind == filename.Blob) {
			out = append(out, name)
		}
	}
	return out
}

// TestFailedCompactionRemovesOutputs checks that outputs that cannot be installed are removed
// immediately. If the manifest edit may have reached the disk, they are removed once the manifest
// is repaired.
func TestFailedCompactionRemovesOutputs(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db, err := Open("db", FlushOften(Options{FS: fault, MemoryBudget: MinMemoryBudget, MemtableSize: 64 << 10, MinBlobSize: 300}))
	require.NoError(t, err)
	for round := range 3 {
		for i := range 50 {
			require.NoError(t, db.Put(fmt.Appendf(nil, "k%02d", i), make([]byte, 100+10*i+round), nil))
		}
		require.NoError(t, db.Flush())
	}
	require.NoError(t, db.WaitIdle(context.Background()))
	before := dataFiles(t, mem)

	version := db.set.Current(0)
	plan := compaction.NewManual(version, nil, nil, compaction.Options{}).Next(version, nil, diskspace.Unlimited)
	require.ErrorContains(t, db.defaultFamily.runPlan(db.ctx, compactionJob{version: version, plan: plan, workers: 1}), "no reservation")
	require.Equal(t, before, dataFiles(t, mem))

	version = db.set.Current(0)
	plan = compaction.NewManual(version, nil, nil, compaction.Options{}).Next(version, nil, diskspace.Unlimited)
	require.True(t, db.defaultFamily.reservations.Reserve(plan))
	fault.Add(vfs.Rule{Ops: vfs.OpSync, Path: "MANIFEST-*", Err: vfs.ErrInjected})
	require.ErrorIs(t, db.defaultFamily.runPlan(db.ctx, compactionJob{version: version, plan: plan, workers: 1}), vfs.ErrInjected)
	require.True(t, db.set.InDoubt())
	require.Greater(t, len(dataFiles(t, mem)), len(before), "the outputs must be kept while the edit may survive a crash")
	fault.Clear()
	require.NoError(t, db.recoverManifestWrite())
	require.NoError(t, db.WaitIdle(context.Background()))
	require.Equal(t, before, dataFiles(t, mem))
	require.NoError(t, db.Close())
}

// TestIdleWorkersShareALargePlan checks the output of a compaction with several workers.
func TestIdleWorkersShareALargePlan(t *testing.T) {
	mem := vfs.NewMem()
	db, err := Open("db", FlushOften(Options{FS: mem, MemoryBudget: MinMemoryBudget, MemtableSize: 64 << 10, CompactionThreads: 4, Compression: NoCompression}))
	require.NoError(t, err)
	const n = 10_000
	for i := range n {
		require.NoError(t, db.Put(fmt.Appendf(nil, "k%05d", i*7919%n), fmt.Appendf(nil, "%d %01000d", i, 0), &WriteOptions{Sync: SyncNone}))
	}
	require.NoError(t, db.Compact(nil, nil))
	require.NoError(t, db.WaitIdle(context.Background()))
	require.Zero(t, db.scheduler.State().Compacting)
	i := 0
	for k := range db.All(nil) {
		require.Equal(t, fmt.Sprintf("k%05d", i), string(k))
		i++
	}
	require.Equal(t, n, i)
	require.NoError(t, db.Close())
	report, err := CheckWith(context.Background(), "db", &Options{FS: mem}, nil)
	require.NoError(t, err)
	require.Empty(t, report.Problems)
}

// A compaction keeps the range tombstones of its inputs in memory, so it must not wait for four
// flushes of them.
func TestRangeDeletesAreCompactedEarly(t *testing.T) {
	db, err := Open("db", (&Options{FS: NewMemFS(), MemoryBudget: 64 << 20, Sync: SyncNone}).NoSurveys())
	require.NoError(t, err)
	defer db.Close()
	for i := range 15_000 {
		require.NoError(t, db.DeleteRange(fmt.Appendf(nil, "%06d", i), fmt.Appendf(nil, "%06d", 999_999-i), nil))
		if i%5000 == 4999 {
			require.NoError(t, db.Flush())
			require.NoError(t, db.WaitIdle(t.Context()))
			var tombstones uint64
			for _, table := range db.TablesOfAllFamilies() {
				tombstones += table.Stats.RangeDeletes
			}
			require.LessOrEqual(t, tombstones, db.pool.MaxRangeDeletes())
		}
	}
}
