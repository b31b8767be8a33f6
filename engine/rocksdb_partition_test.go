package engine_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestRocksDBUsesPartitions has RocksDB look up every key of a table with a partitioned index and
// filter. With several versions of each key, the separators are internal keys.
func TestRocksDBUsesPartitions(t *testing.T) {
	testenv.EachRocksDB(t, func(t *testing.T) {
		for _, versions := range []int{1, 3} {
			t.Run(fmt.Sprint(versions, " versions"), func(t *testing.T) { testRocksDBUsesPartitions(t, versions) })
		}
	})
}

func testRocksDBUsesPartitions(t *testing.T, versions int) {
	const keys = 1000
	dir := t.TempDir()
	opts := &engine.Options{Sync: engine.SyncNone}
	opts.PartitionAbove(1)
	db := open(t, dir, opts)
	require.NoError(t, errors.Join(db.Put([]byte("key0500"), nil, nil), db.Flush())) // not partitioned
	var snapshots []*engine.Snapshot
	for v := range versions {
		for i := range keys {
			require.NoError(t, db.Put(fmt.Appendf(nil, "key%04d", i), fmt.Appendf(nil, "version%d-%0100d", v, i), nil))
		}
		snapshots = append(snapshots, db.NewSnapshot())
	}
	require.NoError(t, errors.Join(db.Flush(), db.Compact(nil, nil)))
	for _, s := range snapshots {
		s.Close()
	}
	require.NoError(t, db.Close())
	tables, err := filepath.Glob(dir + "/*.sst")
	require.NoError(t, err)
	require.Len(t, tables, 1)
	table, err := os.ReadFile(tables[0])
	require.NoError(t, err)
	require.Contains(t, string(table), "partitionedfilter.")
	compareWithRocksDB(t, dir)

	ldb := func(stdin string, args ...string) string {
		cmd := exec.Command("ldb", append([]string{"--db=" + dir, "--bloom_bits=10"}, args...)...)
		cmd.Stdin = strings.NewReader(stdin)
		out, _ := cmd.CombinedOutput() // some lookups are expected to fail
		return string(out)
	}
	// Only the filter can keep a lookup from reading the damaged first block.
	table[10] ^= 1
	require.NoError(t, os.WriteFile(tables[0], table, 0o644))
	require.Contains(t, ldb("", "get", "key0001"), "Corruption")
	require.Regexp(t, "NotFound|not found", ldb("", "get", "key0001x"))
	table[10] ^= 1
	require.NoError(t, os.WriteFile(tables[0], table, 0o644))

	var gets strings.Builder
	for i := range keys {
		fmt.Fprintf(&gets, "get key%04d\n", i)
	}
	require.Equal(t, keys, strings.Count(ldb(gets.String(), "query"), fmt.Sprintf("version%d-", versions-1)))
}
