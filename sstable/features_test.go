package sstable

import (
	"context"
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/sstable/block"
)

// archiveTables returns the contents of the tables in one archive of testdata/rocksdb.
func archiveTables(t *testing.T, name string) (tables [][]byte) {
	t.Helper()
	paths, err := filepath.Glob(testenv.Unpack(t, testenv.RocksDBArchives(t, name)[0]) + "/db/*.sst")
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	for _, path := range paths {
		data, err := os.ReadFile(path)
		require.NoError(t, err)
		tables = append(tables, data)
	}
	return tables
}

// TestRocksDB11Tables reads tables with the features of RocksDB 11.8 through every read path.
func TestRocksDB11Tables(t *testing.T) {
	for name, compression := range map[string]string{
		"uncompressed": "NoCompression", "dictionary": "ZSTD", "super-blocks": "", "separate-kv-hash": "",
		"timed-put": "", "embedded-blobs": "",
	} {
		t.Run(name, func(t *testing.T) {
			for _, data := range archiveTables(t, "11.8-features/"+name) {
				r, err := Open(&bytesFile{data: data}, ReaderOptions{})
				require.NoError(t, err)
				require.False(t, r.Portable())
				if compression != "" {
					require.Equal(t, compression, r.Properties().Compression)
				}
				var verified []pair
				_, err = r.VerifyEach(context.Background(), func(key ikey.Key, value []byte) error {
					require.Contains(t, []ikey.Kind{ikey.KindSet, ikey.KindDelete, ikey.KindEntity}, key.Kind())
					verified = append(verified, pair{key.Clone(), string(value)})
					return nil
				})
				require.NoError(t, err)
				all := collect(t, r.NewIterator(IterOptions{Compaction: true}))
				require.Equal(t, verified, all)
				walkBack(t, r, all)
				getAll(t, r, all)
				require.NoError(t, r.Close())
			}
		})
	}
}

// TestDamagedEmbeddedBlob checks that each read path verifies the checksum of an embedded blob.
func TestDamagedEmbeddedBlob(t *testing.T) {
	tables := archiveTables(t, "11.8-features/embedded-blobs")
	data := tables[len(tables)-1]
	data[0] ^= 1 // the first blob precedes the first data block
	r, err := Open(&bytesFile{data: data}, ReaderOptions{})
	require.NoError(t, err)
	defer r.Close()
	_, _, getErr := r.Get([]byte("key100000"), ikey.MaxSeq)
	_, verifyErr := r.Verify(context.Background())
	it := r.NewIterator(IterOptions{})
	defer it.Close()
	require.False(t, it.First() || it.Valid())
	for _, err := range []error{getErr, verifyErr, it.Err()} {
		require.ErrorAs(t, err, new(*corrupt.Error))
	}
}

func requireUnsupported(t *testing.T, data []byte, feature string) {
	t.Helper()
	_, err := Open(&bytesFile{data: data}, ReaderOptions{})
	require.ErrorIs(t, err, corrupt.ErrUnsupported, feature)
	require.NotErrorAs(t, err, new(*corrupt.Error))
	require.ErrorContains(t, err, "000123.sst: unsupported: "+feature)
}

// TestUnknownFeatures opens intact tables that have a feature from a future RocksDB.
func TestUnknownFeatures(t *testing.T) {
	const table = "a#1: a#1"
	for feature, edit := range map[string]func(*Properties){
		"index type 4":             func(p *Properties) { p.IndexType = 4 },
		"external table version 3": func(p *Properties) { p.ExternalVersion = 3 },
		"compression type Xpress":  func(p *Properties) { p.Compression = "Xpress" },
	} {
		requireUnsupported(t, craftTable(t, table, edit), feature)
	}
	for feature, magic := range map[string]uint64{"plain table": oldPlainMagic, "cuckoo table": cuckooMagic} {
		data := craftTable(t, table, nil)
		binary.LittleEndian.PutUint64(data[len(data)-8:], magic)
		requireUnsupported(t, data, feature)
	}
	old := craftTable(t, table, nil)
	old[len(old)-12] = 1
	requireUnsupported(t, old, "format_version 1")

	withVersion := func(version byte, compression string) []byte {
		const context = 0x1234
		data := toVersion6(t, craftTable(t, table, func(p *Properties) { p.Compression = compression }), context)
		at := len(data) - footerLen
		data[at+41] = version
		clear(data[at+5 : at+9])
		sum := block.Checksum(block.ChecksumCRC32C, data[at:]) + block.ContextModifier(context, uint64(at))
		binary.LittleEndian.PutUint32(data[at+5:], sum)
		return data
	}
	requireUnsupported(t, withVersion(8, ""), "format_version 8")
	requireUnsupported(t, withVersion(15, ""), "format_version 15")
	requireUnsupported(t, withVersion(7, "Acme;04;"), `custom compression manager "Acme"`)
	requireUnsupported(t, withVersion(7, "BuiltinV2;0408;"), "compression type 8")
	requireUnsupported(t, withVersion(7, "BuiltinV2;8A;"), "custom compression type 0x8a")

	data := craftTable(t, table, nil)
	data[len(data)-footerLen] = 5
	data[len(data)-footerLen-1]++ // the metaindex no longer has a checksum of a known type
	requireUnsupported(t, data, "checksum type 5")
}

// TestDamagedVersion7Footer flips each bit of a footer that has a checksum. No result may be
// mistaken for an unknown feature.
func TestDamagedVersion7Footer(t *testing.T) {
	data := archiveTables(t, "11.8-features/uncompressed")[1]
	foot := data[len(data)-footerLen:]
	for i := range 8 * footerLen {
		foot[i/8] ^= 1 << (i % 8)
		_, err := Open(&bytesFile{data: data}, ReaderOptions{})
		require.ErrorAs(t, err, new(*corrupt.Error), "bit %d", i)
		foot[i/8] ^= 1 << (i % 8)
	}
}
