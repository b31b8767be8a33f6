package engine

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

func manyFamilies(n int) *Options {
	opts := &Options{FS: vfs.NewMem(), Sync: SyncNone, Families: map[string]FamilyOptions{}}
	for i := range n {
		opts.Families[fmt.Sprint("family-", i)] = FamilyOptions{}
	}
	return opts
}

// TestFamilyIsUsableOnceListed reads the newest family while others are being created.
func TestFamilyIsUsableOnceListed(t *testing.T) {
	const n = 100
	db, err := Open("db", manyFamilies(0))
	require.NoError(t, err)
	defer db.Close()
	g, ctx := errgroup.WithContext(t.Context())
	g.Go(func() (err error) {
		for i := 0; i < n && err == nil; i++ {
			_, err = db.CreateFamily(fmt.Sprint(i), nil)
		}
		return err
	})
	for all := db.families.all(); len(all) <= n && err == nil && ctx.Err() == nil; all = db.families.all() {
		_, err = all[len(all)-1].Has(nil)
	}
	require.NoError(t, errors.Join(err, g.Wait()))
}

// TestOpenWritesOptionsOnce checks that Open does not write an OPTIONS file for each new family.
func TestOpenWritesOptionsOnce(t *testing.T) {
	const n = 100
	db, err := Open("db", manyFamilies(n))
	require.NoError(t, err)
	defer db.Close()
	require.Len(t, db.Families(), n+1)
	require.Less(t, db.set.NewFileNum(), uint64(n/4), "each OPTIONS file takes a number")
}

// TestCompactFlushesOnce writes after each compaction of a Compact of the whole database.
func TestCompactFlushesOnce(t *testing.T) {
	var db *DB
	opts := manyFamilies(3)
	opts.Events = &Events{Compacted: func(CompactionInfo) { _ = db.Put(item(0), nil, nil) }}
	db, err := Open("db", opts)
	require.NoError(t, err)
	defer db.Close()
	for _, f := range db.families.all() {
		require.NoError(t, f.Put(item(0), nil, nil))
	}
	require.NoError(t, db.Compact(nil, nil))
	db.mu.Lock()
	defer db.mu.Unlock()
	require.False(t, db.mem.Empty())
	require.EqualValues(t, 1, db.completed.Flushes)
}

// TestCompactReleasesEachFamily fills a family's L0 while Compact holds up other compactions. The
// family must then compact in the background, while Compact is busy with the next one.
func TestCompactReleasesEachFamily(t *testing.T) { synctest.Test(t, testCompactReleasesEachFamily) }

func testCompactReleasesEachFamily(t *testing.T) {
	var db *DB
	var fill sync.Once
	opts := manyFamilies(1)
	opts.Events = &Events{Compacted: func(info CompactionInfo) {
		if info.Family != DefaultFamily {
			synctest.Wait()
			require.Less(t, len(db.defaultFamily.readState.Load().version.Levels[0]), compaction.BulkL0Tables)
			return
		}
		fill.Do(func() {
			defer db.scheduler.DrainCompactions(t.Context())() // as Compact does while it waits for tables
			for range compaction.BulkL0Tables {
				require.NoError(t, errors.Join(db.Put(item(0), nil, nil), db.Flush()))
			}
			synctest.Wait()
		})
	}}
	db, err := Open("db", opts)
	require.NoError(t, err)
	defer db.Close()
	for _, f := range db.families.all() {
		require.NoError(t, f.Put(item(0), nil, nil))
	}
	require.NoError(t, db.Compact(nil, nil))
}

// TestReadOnlyTxPicksNoCompaction ends a transaction that sees everything in the tables. The search
// for a compaction would take DB.mu and visit every family.
func TestReadOnlyTxPicksNoCompaction(t *testing.T) {
	db, err := Open("db", manyFamilies(1))
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, errors.Join(db.Put(item(0), nil, nil), db.Flush()))
	db.mu.Lock()
	defer db.mu.Unlock()
	done := make(chan error, 1)
	go func() { done <- db.Update(func(*Tx) error { return nil }) }()
	select {
	case err := <-done:
		require.NoError(t, err)
	case <-time.After(time.Minute):
		t.Fatal("the transaction waits for DB.mu")
	}
}

// TestReservedOperatorNames uses the names by which Open recognizes the files of other programs.
func TestReservedOperatorNames(t *testing.T) {
	db, err := Open("db", manyFamilies(0))
	require.NoError(t, err)
	defer db.Close()
	for _, name := range []string{"MyTtlMergeOperator", "Sum By TTL", "BlobIndexCompactionFilter"} {
		_, err := db.CreateFamily("f", &FamilyOptions{MergeOperator: &MergeOperator{Name: name, Merge: Uint64Add().Merge}})
		require.ErrorIs(t, err, ErrInvalidArgument, name)
	}
}
