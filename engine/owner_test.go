package engine_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/record"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// treeState describes every file and directory below root, including its modification time.
func treeState(t *testing.T, root string) (state []string) {
	require.NoError(t, filepath.WalkDir(root, func(p string, e fs.DirEntry, err error) error {
		require.NoError(t, err)
		info, err := e.Info()
		require.NoError(t, err)
		content, _ := os.ReadFile(p) // fails for a directory
		state = append(state, fmt.Sprintf("%s %v %x", p, info.ModTime(), sha256.Sum256(content)))
		return nil
	}))
	return state
}

// requireRefused checks that opening dir fails with kind, mentions name and changes nothing, both
// with and without a LOCK file. If readable is true, only Open must fail.
func requireRefused(t *testing.T, dir string, readable bool, kind error, name string) {
	t.Helper()
	lock := filepath.Join(dir, "LOCK")
	for _, prepare := range []func() error{
		func() error { return os.RemoveAll(lock) },
		func() error { return os.WriteFile(lock, nil, 0o644) },
	} {
		require.NoError(t, prepare())
		before := treeState(t, dir)
		_, err := engine.Open(dir, small(nil))
		require.ErrorIs(t, err, kind)
		require.ErrorContains(t, err, name)
		db, err := engine.OpenReadOnly(dir, small(nil))
		if readable {
			require.NoError(t, err)
			require.NoError(t, db.Close())
		} else {
			require.ErrorIs(t, err, kind)
			require.ErrorContains(t, err, name)
		}
		require.Equal(t, before, treeState(t, dir))
	}
}

// writeFiles creates the given files in dir. A name that ends in a slash is a directory.
func writeFiles(t *testing.T, dir string, files map[string]string) string {
	for name, content := range files {
		parent, base := filepath.Split(name)
		require.NoError(t, os.MkdirAll(filepath.Join(dir, parent), 0o755))
		if base != "" {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644))
		}
	}
	return dir
}

// legacyLog frames records as LevelDB and RocksDB do in a manifest or a WAL.
func legacyLog(records ...[]byte) string {
	var b []byte
	for _, rec := range records {
		b = record.AppendRecord(b, len(b)%record.BlockSize, 0, false, rec)
	}
	return string(b)
}

// batchOf returns a batch with one operation of the given kind for each pair of strings.
func batchOf(seq uint64, kind ikey.Kind, pairs ...string) []byte {
	rep := make([]byte, batch.HeaderLen)
	for i := 0; i < len(pairs); i += 2 {
		rep = batch.AppendOp(rep, kind, []byte(pairs[i]), []byte(pairs[i+1]))
	}
	batch.SetHeader(rep, seq, uint32(len(pairs)/2))
	return rep
}

// emptyManifest is the manifest of a new LevelDB database whose WAL is 000003.log.
var emptyManifest = legacyLog([]byte("\x01\x1aleveldb.BytewiseComparator"), []byte("\x02\x03\x09\x00\x03\x04\x04\x00"))

// rocksDBWithWAL creates a RocksDB database with the given settings and only a WAL.
func rocksDBWithWAL(t *testing.T, dir, settings string, batches ...[]byte) string {
	return writeFiles(t, dir, map[string]string{
		"CURRENT": "MANIFEST-000004\n", "MANIFEST-000004": emptyManifest, "IDENTITY": "id",
		"OPTIONS-000006": "[DBOptions]\n  " + settings + "\n", "000003.log": legacyLog(batches...),
	})
}

func requireValue(t *testing.T, db *engine.DB, key, want string) {
	t.Helper()
	got, err := db.Get([]byte(key))
	require.NoError(t, err)
	require.Equal(t, want, string(got))
}

func TestOtherEnginesAreRefused(t *testing.T) {
	put := legacyLog(batchOf(1, ikey.KindSet, "k", "v"))
	for _, c := range []struct {
		owner string
		files map[string]string
	}{
		{"LevelDB", map[string]string{"CURRENT": "MANIFEST-000002\n", "MANIFEST-000002": emptyManifest, "000003.log": put, "LOG": ""}},
		{"LevelDB", map[string]string{"MANIFEST-000002": emptyManifest, "000003.log": put}},
		{"LevelDB", map[string]string{"CURRENT": "MANIFEST-000002\n", "000005.ldb": ""}},
		{"Pebble", map[string]string{
			"CURRENT":         "MANIFEST-000001\n",
			"MANIFEST-000001": emptyManifest,
			"000003.log":      put,
			"OPTIONS-000004":  "[Version]\n  pebble_version=0.1\n",
		}},
		{"Pebble", map[string]string{"marker.manifest.000001.MANIFEST-000001": "", "MANIFEST-000001": emptyManifest, "000003.log": put}},
		{"Badger", map[string]string{"000001.sst": "", "000001.vlog": ""}},
		{"Badger", map[string]string{"MANIFEST": "Bdgr\x00\x00\x00\x08"}},
		{"bbolt", map[string]string{"my.db": strings.Repeat("\x00", 16) + "\xed\xda\x0c\xed\x02"}},
		{"BackupEngine", map[string]string{"meta/1": "", "private/1/": ""}},
		{"wal_dir", map[string]string{"000003.log": put, "archive/": ""}},
	} {
		requireRefused(t, writeFiles(t, t.TempDir(), c.files), false, engine.ErrUnsupported, c.owner)
	}
	backups := writeFiles(t, t.TempDir(), map[string]string{"backup-000001": "", "backup-files/": ""})
	requireRefused(t, backups, false, engine.ErrNotDatabase, "holds backups")
}

func TestRocksDBWrappersAreRefused(t *testing.T) {
	for _, c := range []struct{ name, file, content string }{
		{"DBWithTTL", "OPTIONS-000006", "compaction_filter=Delete By TTL"},
		{"DBWithTTL", "OPTIONS-000002", "compaction_filter_factory={id=TtlCompactionFilterFactory;ttl=0;}"},
		{"stacked BlobDB", "OPTIONS-000006", "compaction_filter_factory=BlobIndexCompactionFilterFactory"},
		{"stacked BlobDB", "blob_dir/000001.blob", ""},
		{"stacked BlobDB", "000003.log", legacyLog(batchOf(1, ikey.KindBlobIndex, "k", "\x01\x01\x01\x01\x00"))},
		{"Titan", "titandb/000001.blob", ""},
		{"db_paths", "LOG", "t SST files in /hdd/db dir, Total Num: 0\nt Recovering from manifest file: /ssd/db/MANIFEST-000001\n"},
		// A flushed WAL that RocksDB keeps for a prepared transaction.
		{"two-phase commit", "000002.log", legacyLog(append(batchOf(1, ikey.KindSet), 0x09))},
	} {
		dir := writeFiles(t, rocksDBWithWAL(t, t.TempDir(), ""), map[string]string{c.file: c.content})
		requireRefused(t, dir, false, engine.ErrUnsupported, c.name)
	}
}

func TestSettingsThatAllowOnlyReading(t *testing.T) {
	for _, setting := range []string{"compaction_style=kCompactionStyleFIFO", "num_levels=4", "table_factory=PlainTable", "allow_ingest_behind=true"} {
		requireRefused(t, rocksDBWithWAL(t, t.TempDir(), setting), true, engine.ErrUnsupported, strings.Replace(setting, "=", " ", 1))
	}
	backups := writeFiles(t, t.TempDir(), map[string]string{"meta/1": ""})
	requireRefused(t, rocksDBWithWAL(t, backups+"/private/1", ""), true, engine.ErrUnsupported, "BackupEngine")
}

// TestLateRefusal puts a merge operand without an operator behind more writes than fit in the
// memtables.
func TestLateRefusal(t *testing.T) {
	var batches [][]byte
	for i := range 100 {
		batches = append(batches, batchOf(uint64(i+1), ikey.KindSet, fmt.Sprint(i), strings.Repeat("v", 4000)))
	}
	dir := rocksDBWithWAL(t, t.TempDir(), "", append(batches, batchOf(101, ikey.KindMerge, "k", "+1"))...)
	requireRefused(t, dir, true, engine.ErrUnsupported, "merge")
	db, err := engine.OpenReadOnly(dir, nil)
	require.NoError(t, err)
	defer db.Close()
	_, err = db.Get([]byte("k"))
	requireUnknownFeature(t, err, "merge")
}

func TestWritePreparedBatchesKeepTheirOrder(t *testing.T) {
	dir := rocksDBWithWAL(t, t.TempDir(), "allow_2pc=true",
		batchOf(1, ikey.KindSet, "a", "old", "b", "old", "c", "old"), batchOf(2, ikey.KindSet, "c", "new"))
	requireRefused(t, dir, true, engine.ErrUnsupported, "write-prepared")
	db, err := engine.OpenReadOnly(dir, nil)
	require.NoError(t, err)
	defer db.Close()
	requireValue(t, db, "c", "new")
}

func TestWALDir(t *testing.T) {
	put := batchOf(1, ikey.KindSet, "k", "v")
	// create makes a database in ROOT/disk/rocks whose wal_dir may start with ROOT.
	create := func(walDir string) (root, dir string) {
		root = t.TempDir()
		return root, rocksDBWithWAL(t, root+"/disk/rocks", "wal_dir="+strings.Replace(walDir, "ROOT", root, 1), put)
	}
	requireOpens := func(dir string) {
		t.Helper()
		for range 2 {
			db := open(t, dir, small(nil))
			requireValue(t, db, "k", "v")
			require.NoError(t, db.Close())
		}
	}
	for _, walDir := range []string{"ROOT/ssd/rocks", "ssd/rocks", "rocks", ".", "ROOT/unmounted"} {
		root, dir := create(walDir)
		writeFiles(t, root, map[string]string{"ssd/rocks/": ""})
		require.NoError(t, os.Rename(dir+"/000003.log", root+"/ssd/rocks/000003.log"))
		requireRefused(t, dir, false, engine.ErrUnsupported, "wal_dir")
	}

	// A segment from before wal_dir was set is still in the database directory.
	_, dir := create("ROOT/unmounted")
	writeFiles(t, dir, map[string]string{"CURRENT": "MANIFEST-000009\n", "MANIFEST-000009": emptyManifest})
	requireRefused(t, dir, false, engine.ErrUnsupported, "wal_dir")

	// A checkpoint has its own WAL, but its OPTIONS still name the original's WAL directory.
	root, dir := create("ROOT/ssd/rocks")
	writeFiles(t, root, map[string]string{"ssd/rocks/000008.log": ""})
	requireRefused(t, dir, true, engine.ErrUnsupported, "wal_dir")

	root, dir = create("ROOT/link")
	require.NoError(t, os.Symlink(dir, root+"/link"))
	requireOpens(dir)

	for _, walDir := range []string{"ROOT/disk/rocks", "disk/rocks/", "rocks"} {
		root, dir := create(walDir)
		require.NoError(t, os.CopyFS(root+"/copy", os.DirFS(dir)))
		original := treeState(t, dir)
		requireOpens(root + "/copy")
		require.Equal(t, original, treeState(t, dir))
		require.NoError(t, os.Rename(dir, root+"/renamed"))
		requireOpens(root + "/renamed")
	}
}

func TestUnrelatedFilesAreIgnored(t *testing.T) {
	files := map[string]string{
		"lost+found/": "", ".snapshot/hourly/CURRENT": "x", "lost/000004.sst": "x", "blob_dir/": "",
		".DS_Store": "x", ".gitkeep": "", "README": "x", "MANIFEST": "x", "app.log": "x", "7.sst": "x",
	}
	dir := writeFiles(t, t.TempDir(), files)
	before := treeState(t, dir)[1:]
	_, err := engine.OpenReadOnly(dir, nil)
	require.ErrorIs(t, err, engine.ErrNotDatabase)
	for range 2 {
		db := open(t, dir, small(nil))
		require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
		require.NoError(t, db.Compact(nil, nil))
		require.NoError(t, db.Close())
	}
	require.Subset(t, treeState(t, dir), before)

	for _, pattern := range []string{"CURRENT", "0*.log", "0*.sst"} { // finally, only the manifest is left
		names, err := filepath.Glob(filepath.Join(dir, pattern))
		require.NoError(t, err)
		for _, name := range names {
			require.NoError(t, os.Remove(name))
		}
		requireRefused(t, dir, false, engine.ErrCorruption, "no CURRENT")
	}
}

// TestRocksDBReadsWritesUnderItsSettings writes to databases with settings that this engine does
// not implement but that do not conflict with its writes.
func TestRocksDBReadsWritesUnderItsSettings(t *testing.T) {
	testenv.EachRocksDB(t, testRocksDBReadsWritesUnderItsSettings)
}

func testRocksDBReadsWritesUnderItsSettings(t *testing.T) {
	ldb := testenv.Tool(t, "ldb")
	dir := t.TempDir()
	run(t, ldb, "--db="+dir, "--create_if_missing", "--bloom_bits=10", "--fix_prefix_len=3", "put", "key0", "theirs")
	options, err := filepath.Glob(dir + "/OPTIONS-*")
	require.NoError(t, err)
	for _, name := range options {
		b, err := os.ReadFile(name)
		require.NoError(t, err)
		require.Contains(t, string(b), "FixedPrefix")
		r := strings.NewReplacer("num_levels=7", "num_levels=9", "whole_key_filtering=true", "whole_key_filtering=false")
		require.NoError(t, os.WriteFile(name, []byte(r.Replace(string(b))), 0o644))
	}
	db := open(t, dir, small(nil))
	require.NoError(t, db.Put([]byte("key1"), []byte("ours"), nil))
	require.NoError(t, db.Compact(nil, nil))
	require.NoError(t, db.Close())
	require.Equal(t, "ours\n", run(t, ldb, "--db="+dir, "get", "key1"))
	require.Equal(t, "key0 : theirs\nkey1 : ours\n", strings.ReplaceAll(run(t, ldb, "--db="+dir, "scan", "--from=key"), "==>", ":"))
}

func TestWritesToDroppedFamiliesAreSkipped(t *testing.T) {
	rec := append(batchOf(1, ikey.KindSet, "a", "1"), "\x05\x01\x01a\x012"+"\x06\x01\x01a\x013"+"\x04\x01\x01a"+"\x01\x01b\x014"...)
	batch.SetHeader(rec, 1, 5)
	dir := rocksDBWithWAL(t, t.TempDir(), "", rec)
	requireRefused(t, dir, false, engine.ErrCorruption, "column family 1") // the manifest has never seen it
	writeFiles(t, dir, map[string]string{"MANIFEST-000004": emptyManifest + legacyLog([]byte{203, 1, 1})})
	db := open(t, dir, small(nil))
	defer db.Close()
	requireValue(t, db, "a", "1")
	requireValue(t, db, "b", "4")
}

// rewriteManifest replaces the manifest of a closed database with one edit, which change may alter.
func rewriteManifest(t *testing.T, dir string, change func(e *manifest.Edit)) {
	set, err := manifest.Recover(vfs.OS(nil), dir, manifest.Options{})
	require.NoError(t, err)
	defer set.Close()
	v := set.Current(0)
	defer v.Unref()
	log, next, seq := set.LogNum(), set.NewFileNum(), set.LastSeq()
	e := &manifest.Edit{LogNum: &log, NextFileNum: &next, LastSeq: &seq}
	for level, tables := range v.Levels {
		for _, table := range tables {
			e.Added = append(e.Added, manifest.AddedTable{Level: level, Table: table})
		}
	}
	for _, b := range v.Blobs {
		e.BlobsAdded = append(e.BlobsAdded, *b)
	}
	change(e)
	writeFiles(t, dir, map[string]string{fmt.Sprintf("MANIFEST-%06d", set.ManifestNum()): legacyLog(e.Encode(nil))})
	require.NoError(t, os.RemoveAll(filename.Path(dir, filename.CloseRecord, 0))) // it describes the old contents
}

func TestMoreThanSevenLevels(t *testing.T) {
	for _, depth := range []int{2, 9} {
		dir := t.TempDir()
		require.NoError(t, open(t, dir, small(nil)).Close())
		// Level i has keys 0 to i. The shallowest level with a key must win.
		rewriteManifest(t, dir, func(e *manifest.Edit) {
			for i := range depth {
				num := uint64(100 + i)
				path := filepath.Join(dir, fmt.Sprintf("%06d.sst", num))
				w, err := engine.NewTableWriter(path, nil)
				require.NoError(t, err)
				for k := range i + 1 {
					require.NoError(t, w.Put(fmt.Append(nil, k), fmt.Append(nil, i)))
				}
				require.NoError(t, w.Close())
				info, err := os.Stat(path)
				require.NoError(t, err)
				seq := uint64(depth - i)
				e.Added = append(e.Added, manifest.AddedTable{Level: 3 + 5*i, Table: &manifest.Table{
					Num: num, Size: uint64(info.Size()), SmallestSeq: seq, LargestSeq: seq,
					Smallest: ikey.Make([]byte("0"), seq, ikey.KindSet), Largest: ikey.Make(fmt.Append(nil, i), seq, ikey.KindSet),
				}})
			}
			*e.LastSeq = uint64(depth)
		})
		requireRefused(t, dir, true, engine.ErrUnsupported, "num_levels")
		require.NoError(t, engine.Check(dir))
		db, err := engine.OpenReadOnly(dir, small(nil))
		require.NoError(t, err)
		keys := 0
		for k, v := range db.All(nil) {
			require.Equal(t, k, v)
			requireValue(t, db, string(k), string(k))
			keys++
		}
		require.Equal(t, depth, keys)
		require.NoError(t, db.Close())
	}
}

func TestL0OrderThatNeedsEpochs(t *testing.T) {
	dir := t.TempDir()
	for range 2 {
		db := open(t, dir, nil)
		require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
		require.NoError(t, db.Flush())
		require.NoError(t, db.Close())
	}
	// RocksDB has merged an ingested table into the older one, which now spans the newer one.
	rewriteManifest(t, dir, func(e *manifest.Edit) {
		require.Len(t, e.Added, 2)
		e.Added[0].Table.Extra = []manifest.Field{{Tag: 13, Value: []byte{2}}}
		e.Added[1].Table.Extra = []manifest.Field{{Tag: 13, Value: []byte{1}}}
		e.Added[1].Table.LargestSeq, *e.LastSeq = 3, 3
	})
	requireRefused(t, dir, true, engine.ErrUnsupported, "epoch numbers")
}

func TestBlobFilesWithChecksumsAreNotPunched(t *testing.T) {
	dir := t.TempDir()
	o := newOverwriter(open(t, dir, nil), 20, 32<<10)
	o.all(t)
	compactAndWait(t, o.db)
	require.NoError(t, o.db.Close())
	var name string
	rewriteManifest(t, dir, func(e *manifest.Edit) {
		e.BlobsAdded[0].ChecksumMethod, e.BlobsAdded[0].ChecksumValue = "FileChecksumCrc32c", "1234"
		name = filepath.Join(dir, fmt.Sprintf("%06d.blob", e.BlobsAdded[0].Num))
	})
	before, err := os.ReadFile(name)
	require.NoError(t, err)
	o.db = open(t, dir, nil)
	o.put(t, 7)
	compactAndWait(t, o.db)
	o.check(t, o.db)
	require.NoError(t, o.db.Close())
	after, err := os.ReadFile(name)
	require.NoError(t, err)
	require.True(t, bytes.Equal(before, after))
}
