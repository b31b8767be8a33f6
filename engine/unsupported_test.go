package engine_test

import (
	"encoding/binary"
	"hash/crc32"
	"math/bits"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/block"
)

func requireUnknownFeature(t *testing.T, err error, feature string) {
	t.Helper()
	require.ErrorIs(t, err, engine.ErrUnsupported)
	require.NotErrorIs(t, err, engine.ErrCorruption)
	require.ErrorContains(t, err, feature)
}

// editOnlyFile replaces the contents of the one file that matches pattern.
func editOnlyFile(t *testing.T, pattern string, edit func(path string, b []byte) []byte) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.Len(t, paths, 1)
	b, err := os.ReadFile(paths[0])
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(paths[0], edit(paths[0], b), 0o644))
}

// TestUnknownRecords appends an intact record from a future RocksDB to the WAL or the manifest.
func TestUnknownRecords(t *testing.T) {
	const header = "\x05\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00" // of a batch with one operation
	for _, c := range []struct{ feature, file, record string }{
		{"manifest tag 500", "MANIFEST-*", "\x01\xf4\x03\x00"},
		{"record type 12", "MANIFEST-*", "\x0cx"},
		{"record type 12", "*.log", "\x0cx"},
		{"tag 0x1a", "*.log", "\x01" + header + "\x1a\x01k"},
		{"entity version 3", "*.log", "\x01" + header + "\x16\x01k\x01\x03"},
		{"blob reference", "*.log", "\x01" + header + "\x16\x01k\x0d\x02\x01\x01\x01\x00\x11\x00\x05\x01\x07\x40\x01\x00"},
	} {
		t.Run(c.feature, func(t *testing.T) {
			root, _ := unpackRocksDB11(t, "uncompressed")
			dir := root + "/db"
			editOnlyFile(t, filepath.Join(dir, c.file), func(_ string, b []byte) []byte {
				crc := crc32.Checksum([]byte(c.record), crc32.MakeTable(crc32.Castagnoli))
				b = binary.LittleEndian.AppendUint32(b, bits.RotateLeft32(crc, 17)+0xa282ead8)
				return append(binary.LittleEndian.AppendUint16(b, uint16(len(c.record)-1)), c.record...)
			})
			before := fileContents(t, dir)
			_, err := engine.OpenReadOnly(dir, nil)
			requireUnknownFeature(t, err, c.feature)
			_, err = engine.Open(dir, nil)
			requireUnknownFeature(t, err, c.feature)
			require.Equal(t, before, fileContents(t, dir))
		})
	}
}

func fileContents(t *testing.T, dir string) map[string]string {
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	all := map[string]string{}
	for _, e := range entries {
		b, err := os.ReadFile(filepath.Join(dir, e.Name()))
		require.NoError(t, err)
		all[e.Name()] = string(b)
	}
	return all
}

// TestUnknownBlockContents puts a feature from a future RocksDB into a data block, where Open
// cannot see it. Every operation that reads the block must name the feature.
func TestUnknownBlockContents(t *testing.T) {
	// The block starts with three lengths, the key "k", its 8-byte trailer and the entity. The
	// argument of edit ends with the compression type.
	for feature, edit := range map[string]func(b []byte){
		"KIND(0x1a)":          func(b []byte) { b[4] = 0x1a },
		"entity version 3":    func(b []byte) { b[12] = 3 },
		"block footer flag":   func(b []byte) { b[len(b)-2] |= 0x40 },
		"compression type 33": func(b []byte) { b[len(b)-1] = 33 },
	} {
		t.Run(feature, func(t *testing.T) {
			dir := t.TempDir()
			o := &engine.Options{Compression: engine.NoCompression, MemoryBudget: 8 << 20, Sync: engine.SyncNone}
			db := open(t, dir, o)
			require.NoError(t, db.Put([]byte("k"), []byte("v"), &engine.WriteOptions{TTL: time.Hour}))
			require.NoError(t, db.Flush())
			require.NoError(t, db.Close())
			editOnlyFile(t, dir+"/*.sst", func(path string, b []byte) []byte {
				f, err := vfs.OS(nil).Open(path, vfs.Buffered)
				require.NoError(t, err)
				r, err := sstable.Open(f, sstable.ReaderOptions{})
				require.NoError(t, err)
				defer r.Close()
				n := r.Properties().DataSize - 4
				edit(b[:n])
				binary.LittleEndian.PutUint32(b[n:], block.Checksum(block.ChecksumCRC32C, b[:n]))
				return b
			})
			requireUnknownFeature(t, engine.Check(dir), feature)
			db = open(t, dir, o)
			defer db.Close()
			_, err := db.Get([]byte("k"))
			requireUnknownFeature(t, err, feature)
			it := db.NewIterator(nil)
			require.False(t, it.First())
			requireUnknownFeature(t, it.Close(), feature)
			put(t, db, "a=1 z=1")
			requireUnknownFeature(t, db.Compact(nil, nil), feature)

			// Later compactions work around the table instead of retrying it.
			reports := db.Metrics().Corruptions
			require.Len(t, reports, 1)
			requireUnknownFeature(t, reports[0].Err, feature)
			for range 8 {
				put(t, db, "a=2 z=2")
				flushAndWait(t, db)
			}
		})
	}
}
