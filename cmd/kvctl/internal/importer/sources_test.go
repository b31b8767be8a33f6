package importer

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	pebble1 "github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/dgraph-io/badger/v4"
	"github.com/stretchr/testify/require"
	"github.com/syndtr/goleveldb/leveldb"
	"github.com/syndtr/goleveldb/leveldb/comparer"
	"github.com/syndtr/goleveldb/leveldb/opt"
	"github.com/syndtr/goleveldb/leveldb/storage"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/record"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestLevelDBLogs covers logs that goleveldb cannot replay by itself.
func TestLevelDBLogs(t *testing.T) {
	dir := closedSource(t, "goleveldb")
	live := lastFile(dir, "*.log")
	writeLog := func(num uint64, key string) {
		var b leveldb.Batch
		b.Put([]byte(key), []byte("new"))
		header := binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint64(nil, 1), 1) // a low sequence number
		check(os.WriteFile(filename.Path(dir, filename.Log, num), record.AppendRecord(nil, 0, 0, false, append(header, b.Dump()...)), 0o600))
	}
	writeLog(1, "obsolete")
	writeLog(100, "key-002")
	want := filled()
	want["key-002"] = "new"
	requireImport(t, dir, want)

	editFile(live, func(b []byte) []byte { return b[:len(b)-1] })
	requireRefusal(t, dir, engine.ErrCorruption, "000100.log has later writes")
	check(os.Remove(live))
	requireRefusal(t, dir, engine.ErrCorruption, "is missing")
}

// slowFlush is a goleveldb storage in which a flush waits for resume. It recognizes a flush by the
// call stack. A test cannot wait for the flush to start, because goleveldb may not start it until
// the next memtable is full.
type slowFlush struct {
	storage.Storage
	resume chan struct{}
}

func (s *slowFlush) Create(fd storage.FileDesc) (storage.Writer, error) {
	if bytes.Contains(debug.Stack(), []byte("memCompaction")) {
		<-s.resume
	}
	return s.Storage.Create(fd)
}

// goleveldb writes a large batch directly to a table. After a crash during a flush, that table is
// newer than the live log.
func TestLevelDBTableNewerThanLog(t *testing.T) {
	dir, crashed, large := t.TempDir(), t.TempDir(), strings.Repeat("x", 2000)
	files := &slowFlush{Storage: must(storage.OpenFile(dir, false)), resume: make(chan struct{})}
	defer files.Close()
	db := must(leveldb.Open(files, &opt.Options{WriteBuffer: 1000}))
	check(db.Put([]byte("key"), []byte("old"+large), nil))
	var b leveldb.Batch
	b.Put([]byte("key"), []byte("new"))
	b.Put([]byte("large"), []byte(large))
	check(db.Write(&b, nil))
	check(os.CopyFS(crashed, os.DirFS(dir)))
	close(files.resume)
	check(db.Close())
	require.Len(t, must(filepath.Glob(filepath.Join(crashed, "*.log"))), 2, "the log with the old value must still be live")
	requireImport(t, crashed, map[string]string{"key": "new", "large": large})
}

type renamedComparer struct{ comparer.Comparer }

func (renamedComparer) Name() string { return "idb_cmp1" }

func TestCustomComparator(t *testing.T) {
	dir := t.TempDir()
	check(must(leveldb.OpenFile(dir, &opt.Options{Comparer: renamedComparer{comparer.DefaultComparer}})).Close())
	requireRefusal(t, dir, engine.ErrUnsupported, `comparator "idb_cmp1"`)

	dir, custom := t.TempDir(), *pebble1.DefaultComparer
	custom.Name = "mvcc"
	check(must(pebble1.Open(dir, &pebble1.Options{Comparer: &custom})).Close())
	requireRefusal(t, dir, engine.ErrUnsupported, `comparator "mvcc"`)
}

func TestPebbleFormats(t *testing.T) {
	testenv.Slow(t)
	run := func(name string, open func(dir string) store) {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := open(dir)
			want := fill(s)
			check(s.close())
			require.Empty(t, requireImport(t, dir, want).Warnings)
		})
	}
	for v := pebble1.FormatMostCompatible; v <= pebble1.FormatNewest; v++ {
		run(fmt.Sprint("v1/", v), func(dir string) store { return pebble1Store(dir, v) })
	}
	for v := pebble.FormatMinSupported; v <= pebble.FormatNewest; v++ {
		run(fmt.Sprint("v2/", v), func(dir string) store { return pebble2Store(dir, v) })
	}
}

func TestPebbleMergersAndRangeKeys(t *testing.T) {
	for _, format := range []pebble1.FormatMajorVersion{pebble1.FormatRangeKeys, pebble1.FormatNewest} {
		create := func(merger string, write func(db *pebble1.DB) error) string {
			dir := t.TempDir()
			db := must(pebble1.Open(dir, &pebble1.Options{
				FormatMajorVersion: format, Merger: &pebble1.Merger{Name: merger, Merge: pebble1.DefaultMerger.Merge},
				Comparer: splitComparer(),
			}))
			check(db.Set([]byte("b"), []byte("1"), nil))
			check(write(db))
			check(db.Close())
			return dir
		}
		merge := func(db *pebble1.DB) error { return db.Merge([]byte("b"), []byte("2"), nil) }
		requireImport(t, create(pebble1.DefaultMerger.Name, merge), map[string]string{"b": "12"})
		requireRefusal(t, create("counter", merge), engine.ErrUnsupported, `merger "counter"`)

		dir := create("unused", func(db *pebble1.DB) error { return db.RangeKeySet([]byte("a"), []byte("c"), nil, []byte("v"), nil) })
		require.Equal(t, []string{"spans of range keys that were not imported: 1"}, requireImport(t, dir, map[string]string{"b": "1"}).Warnings)
	}
}

// splitComparer returns the default comparer with the Split function that range keys need.
func splitComparer() *pebble1.Comparer {
	c := *pebble1.DefaultComparer
	c.Split = func(key []byte) int { return len(key) }
	return &c
}

func TestPebbleWALDir(t *testing.T) {
	dir := t.TempDir()
	check(must(pebble1.Open(dir, &pebble1.Options{WALDir: t.TempDir()})).Close())
	requireRefusal(t, dir, engine.ErrUnsupported, "wal_dir")
}

func TestPebbleMissingWAL(t *testing.T) {
	for _, name := range []string{"pebble1", "pebble1-newest", "pebble2-newest"} {
		flushed, unflushed := closedSource(t, name), t.TempDir()
		s := stores[name](unflushed)
		check(s.put([]byte("key"), nil))
		check(s.close())
		for _, dir := range []string{flushed, unflushed} {
			check(os.Remove(lastFile(dir, "*.log")))
			_, result, err := tryImport(t, dir, Options{})
			require.NoError(t, err)
			require.Contains(t, fmt.Sprint(result.Warnings), "WAL file is missing", name)
			require.True(t, result.MayBeIncomplete, name)
		}
	}
}

// Checkpoints and reopened databases must not get the warning about a missing WAL.
func TestPebbleCheckpoint(t *testing.T) {
	for _, disableWAL := range []bool{false, true} {
		dir, checkpoint := t.TempDir(), filepath.Join(t.TempDir(), "checkpoint")
		db := must(pebble1.Open(dir, &pebble1.Options{DisableWAL: disableWAL, FormatMajorVersion: pebble1.FormatNewest}))
		check(db.Set([]byte("key"), nil, pebble1.NoSync))
		check(db.Flush())
		check(db.Checkpoint(checkpoint))
		check(db.Close())
		for _, dir := range []string{dir, checkpoint} {
			for _, reopenWith := range []string{"pebble2", "pebble2", "pebble1", "pebble2"} {
				require.Empty(t, requireImport(t, dir, map[string]string{"key": ""}).Warnings)
				check(stores[reopenWith](dir).close())
			}
		}
	}
}

func TestPebbleZstd(t *testing.T) {
	want := map[string]string{"key": strings.Repeat("value", 1000)}
	dir, opts := t.TempDir(), &pebble.Options{Logger: pebbleLogger{}}
	opts.Levels[0].Compression = func() *sstable.CompressionProfile { return sstable.ZstdCompression }
	db := must(pebble.Open(dir, opts))
	check(db.Set([]byte("key"), []byte(want["key"]), nil))
	check(db.Flush())
	check(db.Close())
	requireImport(t, dir, want)

	for _, format := range []pebble1.FormatMajorVersion{pebble1.FormatDefault, pebble1.FormatNewest} {
		dir = t.TempDir()
		db := must(pebble1.Open(dir, &pebble1.Options{FormatMajorVersion: format, Levels: []pebble1.LevelOptions{{Compression: pebble1.ZstdCompression}}}))
		check(db.Set([]byte("key"), []byte(want["key"]), nil))
		check(db.Flush())
		_, closer, err := db.Get([]byte("key"))
		if err == nil {
			check(closer.Close())
		}
		check(db.Close())
		if err != nil && format == pebble1.FormatDefault { // Pebble v1 cannot read its own table in this build
			requireRefusal(t, dir, engine.ErrUnsupported, "CGO_ENABLED=0")
		} else {
			requireImport(t, dir, want)
		}
	}
}

func TestBadgerMetadata(t *testing.T) {
	dir := t.TempDir()
	db := must(badger.OpenManaged(badgerOptions(dir).WithExternalMagic(7).WithNumVersionsToKeep(10)))
	expires := time.Now().Add(time.Hour).Truncate(time.Second)
	for i, e := range []badger.Entry{
		{Key: []byte("expired")}, {Key: []byte("expired"), ExpiresAt: 1},
		{Key: []byte("ttl"), ExpiresAt: uint64(expires.Unix())}, {Key: []byte("distant"), ExpiresAt: math.MaxInt64},
		{Key: []byte("meta"), UserMeta: 1}, {Key: []byte("versions"), Value: []byte("1")}, {Key: []byte("versions"), Value: []byte("2")},
	} {
		txn := db.NewTransactionAt(0, true)
		check(txn.SetEntry(&e))
		check(txn.CommitAt(uint64(i+1), nil))
	}
	check(db.Close())
	to, result, err := tryImport(t, dir, Options{})
	require.NoError(t, err)
	require.Equal(t, map[string]string{"ttl": "", "distant": "", "meta": "", "versions": "2"}, contents(to)[defaultFamily])
	require.Equal(t, []string{
		"pairs that were imported without their UserMeta byte: 1",
		"older versions of keys that were not imported: 2",
		"expiry times that were moved back to the end of the year 9999: 1",
	}, result.Warnings)
	imported := must(engine.OpenReadOnly(to, nil))
	defer imported.Close()
	require.True(t, expires.Equal(must(imported.Expiry([]byte("ttl")))))
}

func TestBadgerRefusals(t *testing.T) {
	dir := t.TempDir()
	check(must(badger.Open(badgerOptions(dir).WithEncryptionKey(make([]byte, 16)).WithIndexCacheSize(1 << 20))).Close())
	requireRefusal(t, dir, engine.ErrUnsupported, "encrypted")
	editFile(filepath.Join(dir, "MANIFEST"), func(b []byte) []byte {
		b[7] = 4
		return b
	})
	requireRefusal(t, dir, engine.ErrUnsupported, "only Badger v3 and v4")

	dir = t.TempDir()
	db := must(badger.Open(badgerOptions(dir)))
	op := db.GetMergeOperator([]byte("k"), func(a, b []byte) []byte { return append(bytes.Clone(a), b...) }, time.Hour)
	check(op.Add([]byte("1")))
	check(op.Add([]byte("2")))
	unmerged := t.TempDir()
	check(os.CopyFS(unmerged, os.DirFS(dir)))
	op.Stop()
	check(db.Close())
	requireRefusal(t, unmerged, engine.ErrUnsupported, "unmerged operands")
	requireImport(t, dir, map[string]string{"k": "12"})
}

// unpack returns the database in an archive of testdata/rocksdb, and the pairs of its families.
func unpack(t *testing.T, archive string) (dir string, want map[string]map[string]string) {
	root := testenv.Unpack(t, testenv.RocksDBArchives(t, archive)[0])
	want = map[string]map[string]string{}
	for _, path := range must(filepath.Glob(root + "/expect*.txt")) {
		name := defaultFamily
		if base := filepath.Base(path); base != "expect.txt" {
			name = strings.TrimSuffix(strings.TrimPrefix(base, "expect."), ".txt")
		}
		want[name] = map[string]string{}
		for line := range strings.Lines(string(must(os.ReadFile(path)))) {
			key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
			want[name][string(must(hex.DecodeString(key)))] = string(must(hex.DecodeString(value)))
		}
	}
	return filepath.Join(root, "db"), want
}

func TestRocksDB(t *testing.T) {
	for name, warning := range map[string]string{"backup": "", "backup-v6": "", "blob": "", "families": "", "like-ceph": "", "like-flink": "",
		"merge-stringappend": "", "merge-uint64add": "", "reverse": "", "fifo": "opens only for reading"} {
		t.Run(name, func(t *testing.T) {
			dir, want := unpack(t, "11.8/"+name)
			to, result, err := tryImport(t, dir, Options{})
			require.NoError(t, err)
			require.Equal(t, want, contents(to))
			require.Equal(t, warning == "", len(result.Warnings) == 0, result.Warnings)
			require.Contains(t, fmt.Sprint(result.Warnings), warning)
		})
	}
	dir, _ := unpack(t, "11.8/ttl")
	requireRefusal(t, dir, engine.ErrUnsupported, "DBWithTTL")
}

func TestBackupEngine(t *testing.T) {
	dir, latest := unpack(t, "11.8/backup")
	_, _, err := tryImport(t, dir, Options{Backup: 3})
	require.ErrorContains(t, err, "the backups are [1 2]")

	editFile(filepath.Join(dir, "private/2/000016.log"), flip(-1))
	requireRefusal(t, dir, engine.ErrCorruption, "000016.log has crc32")
	to, result, err := tryImport(t, dir, Options{Backup: 1})
	require.NoError(t, err)
	require.Equal(t, 1, result.Backup)
	require.NotZero(t, result.Pairs)
	require.NotEqual(t, latest, contents(to))

	check(os.Remove(lastFile(dir, "shared_checksum/*")))
	requireRefusal(t, dir, engine.ErrCorruption, "no such file")
}

// addWALDir sets wal_dir in the last OPTIONS file in dir.
func addWALDir(dir, walDir string) {
	editFile(lastFile(dir, "OPTIONS-*"), func(b []byte) []byte {
		return bytes.Replace(b, []byte("[DBOptions]\n"), []byte("[DBOptions]\n  wal_dir="+walDir+"\n"), 1)
	})
}

// Older releases of RocksDB record the database's own path as wal_dir. If the new database kept the
// setting, RocksDB would write its WAL into the source.
func TestOwnWALDir(t *testing.T) {
	dir, want := unpack(t, "11.8/families")
	addWALDir(dir, dir)
	to, _, err := tryImport(t, dir, Options{})
	require.NoError(t, err)
	require.Equal(t, want, contents(to))
	require.False(t, bytes.Contains(must(os.ReadFile(lastFile(to, "OPTIONS-*"))), []byte(dir)))
}

// When Cambium rewrites an OPTIONS file, it keeps wal_dir and adds a checksum.
func TestOwnWALDirWithChecksum(t *testing.T) {
	dir, _ := unpack(t, "11.8/families")
	addWALDir(dir, dir)
	db := must(engine.Open(dir, nil))
	must(db.CreateFamily("added", nil))
	require.NoError(t, db.Close())
	to, _, err := tryImport(t, dir, Options{})
	require.NoError(t, err)
	require.Equal(t, contents(dir), contents(to))
}

// A backup has its own copy of the WAL, wherever the database kept it.
func TestBackupWithWALDir(t *testing.T) {
	dir, want := unpack(t, "11.8/backup")
	addWALDir(filepath.Join(dir, "private/2"), t.TempDir())
	editFile(filepath.Join(dir, "meta/2"), func(b []byte) []byte { // removes the outdated checksum
		return regexp.MustCompile(`(OPTIONS-\d+) .*`).ReplaceAll(b, []byte("$1"))
	})
	to, result, err := tryImport(t, dir, Options{})
	require.NoError(t, err)
	require.Empty(t, result.Warnings)
	require.Equal(t, want, contents(to))
}

func TestParseBackupMeta(t *testing.T) {
	files, err := parseBackupMeta("m", "schema_version 2.1\n1\n2\nmetadata 6162\n1\nshared/000007.sst crc32 5 size 9\n// FOOTER\nx y\n")
	require.NoError(t, err)
	require.Equal(t, []backupFile{{"shared/000007.sst", map[string]string{"crc32": "5", "size": "9"}}}, files)
	for text, want := range map[string]error{
		"":                                       engine.ErrCorruption,
		"1\n2\n2\na crc32 1\n":                   engine.ErrCorruption,
		"1\n2\n1\n../a crc32 1\n":                engine.ErrCorruption,
		"1\n2\n1\na crc32\n":                     engine.ErrCorruption,
		"schema_version 3\n1\n2\n0\n":            engine.ErrUnsupported,
		"1\n2\n1\na crc32 1 ni::excluded true\n": engine.ErrUnsupported,
	} {
		_, err := parseBackupMeta("m", text)
		require.ErrorIs(t, err, want, text)
	}
}

// A compaction can record a file number above that of a flush whose own record is then lost.
func TestPebbleUnlistedTableBelowNextFile(t *testing.T) {
	for _, name := range []string{"pebble1", "pebble2-newest"} {
		dir := closedSource(t, name)
		unlisted := strings.TrimSuffix(lastFile(dir, "*.log"), ".log") + ".sst"
		check(os.Link(lastFile(dir, "*.sst"), unlisted))
		require.True(t, requireImport(t, dir, filled()).MayBeIncomplete, name)
	}
}

func TestMissingWALBesideOldMirror(t *testing.T) {
	dir, _ := unpack(t, "11.8/blob")
	check(os.Link(filepath.Join(closedSource(t, "cambium"), "CAMBIUM-MIRROR"), filepath.Join(dir, "CAMBIUM-MIRROR")))
	for _, name := range must(filepath.Glob(dir + "/*.log")) {
		check(os.Remove(name))
	}
	_, result, err := tryImport(t, dir, Options{})
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(result.Warnings), "WAL file is missing")
}

func TestBacklogThatRocksDBIgnored(t *testing.T) {
	dir, _ := unpack(t, "11.8/blob")
	check(os.Link(filepath.Join(crashedSource(t, "cambium"), "CAMBIUM-BACKLOG"), filepath.Join(dir, "CAMBIUM-BACKLOG")))
	_, result, err := tryImport(t, dir, Options{})
	require.NoError(t, err)
	require.True(t, result.MayBeIncomplete)
}
