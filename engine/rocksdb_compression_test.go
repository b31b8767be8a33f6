package engine_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestRocksDBReadsMixedCompression has RocksDB read a table with both Snappy and zstd blocks.
func TestRocksDBReadsMixedCompression(t *testing.T) {
	testenv.EachRocksDB(t, func(t *testing.T) {
		const keys = 2000
		dir := t.TempDir()
		db := open(t, dir, &engine.Options{Sync: engine.SyncNone})
		rng, random := rand.NewChaCha8([32]byte{}), make([]byte, 500)
		for range 2 { // overlapping tables, so that the compaction rewrites them
			for i := range keys {
				_, _ = rng.Read(random)
				value := bytes.Repeat(random, 2) // zstd gains nothing over Snappy
				if i >= keys/2 {
					value = hex.AppendEncode(nil, random)
				}
				require.NoError(t, db.Put(fmt.Appendf(nil, "key%04d", i), value, nil))
			}
			require.NoError(t, db.Flush())
		}
		require.NoError(t, db.Compact(nil, nil))
		require.NoError(t, db.Close())

		tables, err := filepath.Glob(dir + "/*.sst")
		require.NoError(t, err)
		require.Len(t, tables, 1)
		table, err := os.ReadFile(tables[0])
		require.NoError(t, err)
		zstdMagic := []byte{0x28, 0xb5, 0x2f, 0xfd}
		require.NotContains(t, string(table[:len(table)/3]), string(zstdMagic))
		require.Greater(t, bytes.Count(table, zstdMagic), 100)
		compareWithRocksDB(t, dir)
	})
}
