package engine_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/lsm/private"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestFrozenDatabase reads a closed database, a crashed one and a backup of every release. It
// passes no options, so the settings of the column families come from the files.
func TestFrozenDatabase(t *testing.T) {
	testenv.FrozenDir(t, "engine", writeFrozenDatabase, func(t *testing.T, root string, want []string) {
		_, err := engine.Restore(t.Context(), filepath.Join(root, "backup"), 1, filepath.Join(root, "restored"), nil)
		require.NoError(t, err)
		for _, name := range []string{"closed", "crashed", "restored"} {
			t.Run(name, func(t *testing.T) {
				dir := filepath.Join(root, name)
				require.NoError(t, engine.Check(dir))
				db, err := engine.Open(dir, nil)
				require.NoError(t, err)
				defer db.Close()
				require.Equal(t, want, describeDatabase(t, db))
				for _, f := range allFamilies(t, db) {
					require.NoError(t, f.Compact(nil, nil))
				}
				require.Equal(t, want, describeDatabase(t, db), "after a compaction")
			})
		}
	})
}

// TestDeletedOptions reads a database and a backup that release 0.3.0 wrote with options that no
// longer exist. Both families used the policy LazyLeveled, which the OPTIONS file records for one
// of them. The table with the keys "new..." was written with a hash index, and then ingested.
func TestDeletedOptions(t *testing.T) {
	for _, policy := range allPolicies {
		root := testenv.Unpack(t, "testdata/deleted-options.tar.zst")
		_, err := engine.Restore(t.Context(), filepath.Join(root, "backup"), 1, filepath.Join(root, "restored"), nil)
		require.NoError(t, err)
		for _, name := range []string{"closed", "restored"} {
			t.Run(fmt.Sprint(policy, "/", name), func(t *testing.T) {
				dir := filepath.Join(root, name)
				require.NoError(t, engine.Check(dir))
				db := open(t, dir, &engine.Options{Compaction: policy})
				requireDeletedOptionsData(t, db)
				require.NoError(t, db.WaitIdle(t.Context()))
				requireDeletedOptionsData(t, db)
				for _, f := range allFamilies(t, db) {
					require.NoError(t, f.Compact(nil, nil))
				}
				requireDeletedOptionsData(t, db)
				require.NoError(t, db.Close())
				require.NoError(t, engine.Check(dir))
			})
		}
	}
}

func requireDeletedOptionsData(t *testing.T, db *engine.DB) {
	want := map[string]string{}
	for round := range int64(12) {
		for i := int64(0); i < 9000; i += max(1, 97*round) {
			want[fmt.Sprintf("key%04d", i)] = fmt.Sprintf("%d/%d", i*i*7919, round)
		}
	}
	for _, name := range []string{"lazy", engine.DefaultFamily} {
		f, err := db.Family(name)
		require.NoError(t, err)
		for i := 0; i < 500 && name == engine.DefaultFamily; i++ {
			want[fmt.Sprintf("new%04d", i)] = "hashed"
		}
		for key, value := range want {
			got, err := f.Get([]byte(key))
			require.NoError(t, err)
			require.Equal(t, value, string(got))
		}
	}
	require.Len(t, describeDatabase(t, db), 2*9000+500)
}

func writeFrozenDatabase(t *testing.T, root string) []string {
	dir := filepath.Join(root, "closed")
	opts := &engine.Options{
		MinBlobSize: 1024, MergeOperator: engine.StringAppend(","),
		Families: map[string]engine.FamilyOptions{
			"counters": {MergeOperator: engine.Uint64Add(), Compression: engine.Zstd, PrefixExtractor: engine.FixedPrefix(2)},
			"reversed": {MergeOperator: engine.StringAppend("+"), Comparator: engine.ReverseBytewise()},
			"dropped":  {MergeOperator: engine.Uint64Add()},
		},
	}
	private.Of(opts).ListL0Keys = true
	db, err := engine.Open(dir, opts)
	require.NoError(t, err)
	writeEveryKind(t, db, 0)
	for _, f := range allFamilies(t, db) {
		require.NoError(t, f.Compact(nil, nil))
	}
	snapshot := db.NewSnapshot() // keeps the tombstones and operands of the next round in the tables
	defer snapshot.Close()
	writeEveryKind(t, db, 1)
	require.NoError(t, db.DropFamily("dropped"))
	require.NoError(t, db.Flush())
	writeEveryKind(t, db, 2) // for the WAL
	require.NoError(t, db.Sync())
	require.NoError(t, db.WaitIdle(t.Context()))
	want := describeDatabase(t, db)
	require.NoError(t, os.CopyFS(filepath.Join(root, "crashed"), os.DirFS(dir)))
	require.NoError(t, db.Close())
	_, err = engine.Backup(t.Context(), dir, filepath.Join(root, "backup"), nil)
	require.NoError(t, err)
	for _, pattern := range []string{"*.log", "*.sst", "*.blob"} {
		files, _ := filepath.Glob(filepath.Join(dir, pattern)) // the pattern is valid
		require.NotEmpty(t, files, pattern)
	}
	return want
}

// writeEveryKind writes every kind of entry to every family. The deletes cover keys of the previous
// round.
func writeEveryKind(t *testing.T, db *engine.DB, round int) {
	key := func(round int, name string) []byte { return fmt.Appendf(nil, "%d/%s", round, name) }
	future := time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)
	batch := db.NewBatch()
	for _, f := range allFamilies(t, db) {
		b, value := batch.In(f), key(round, f.Name())
		large := bytes.Repeat(value, 500)
		b.Put(key(round, "plain"), value)
		b.Put(key(round, "empty"), nil)
		b.Put(key(round, "large"), large)
		b.Put(key(round, "point"), large)
		b.Put(key(round, "range"), value)
		b.PutExpiring(key(round, "ttl"), value, future)
		b.PutExpiring(key(round, "ttl-large"), large, future)
		b.PutExpiring(key(round, "expired"), value, time.Unix(1e9, 0))
		b.Merge([]byte("merged"), binary.LittleEndian.AppendUint64(nil, uint64(200+round))) // the carry depends on the byte order
		b.Delete(key(round-1, "point"))
		lo, hi := key(round-1, "r"), key(round-1, "s")
		if f.Name() == "reversed" {
			lo, hi = hi, lo
		}
		b.DeleteRange(lo, hi)
	}
	require.NoError(t, db.Apply(batch, nil))
}

func allFamilies(t *testing.T, db *engine.DB) (list []*engine.Family) {
	for _, name := range db.Families() {
		f, err := db.Family(name)
		require.NoError(t, err)
		list = append(list, f)
	}
	return list
}

// describeDatabase returns a line for each key. It also gets each key, because scans skip filters.
func describeDatabase(t *testing.T, db *engine.DB) (lines []string) {
	for _, f := range allFamilies(t, db) {
		it := f.NewIterator(nil)
		for it.First(); it.Valid(); it.Next() {
			value, err := f.Get(it.Key())
			require.NoError(t, err)
			require.Equal(t, string(it.Value()), string(value))
			lines = append(lines, fmt.Sprintf("%s %s bytes=%d crc=%08x expires=%d",
				f.Name(), it.Key(), len(value), crc32.ChecksumIEEE(value), max(it.Expiry().UnixMilli(), 0)))
		}
		require.NoError(t, it.Err())
		require.NoError(t, it.Close())
	}
	return lines
}
