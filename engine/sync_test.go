package engine_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestOneSyncForEachGroup counts the WAL syncs that reach the file system. There must be one per
// write for a single writer, one per group for concurrent writers, and none for SyncNone.
func TestOneSyncForEachGroup(t *testing.T) {
	fault := vfs.NewFault(vfs.NewMem())
	db := open(t, "db", &engine.Options{FS: fault})
	defer db.Close()
	count := fault.Add(vfs.Rule{Ops: vfs.OpSync, Path: "*.log"})
	put := func(k string, s engine.Sync) {
		if err := db.Put([]byte(k), []byte("value"), &engine.WriteOptions{Sync: s}); err != nil {
			t.Error(err)
		}
	}
	for i := range 200 {
		put(fmt.Sprint(i), engine.SyncPerWrite)
	}
	require.Equal(t, 200, count.Calls(), "a single writer must sync once per write")
	for i := range 200 {
		put(fmt.Sprint(i), engine.SyncNone)
	}
	require.Equal(t, 200, count.Calls(), "SyncNone writes must not sync")

	before := db.Metrics().WAL
	var wg sync.WaitGroup
	for w := range 16 {
		wg.Go(func() {
			for i := range 100 {
				put(fmt.Sprintf("%d-%d", w, i), engine.SyncPerWrite)
			}
		})
	}
	wg.Wait()
	after := db.Metrics().WAL
	syncs := int64(count.Calls() - 200)
	require.Equal(t, after.Syncs-before.Syncs, syncs)
	require.Equal(t, after.Groups-before.Groups, syncs, "one sync for each group")
	require.LessOrEqual(t, syncs, int64(1600))
	t.Logf("16 writers, 1600 synced writes: %d syncs, at most %d writes per sync", syncs, after.MaxGroup)
}

// TestSync checks that Sync, and an empty batch with SyncPerWrite, make earlier unsynced writes
// durable.
func TestSync(t *testing.T) {
	for _, policy := range []engine.Sync{engine.SyncNone, engine.SyncPerSecond} {
		mem := vfs.NewMem()
		fault := vfs.NewFault(mem)
		db := open(t, "db", &engine.Options{FS: fault, Sync: policy})
		emptyBatch := func() error { return db.Apply(db.NewBatch(), &engine.WriteOptions{Sync: engine.SyncPerWrite}) }
		for i, sync := range []func() error{db.Sync, emptyBatch} {
			want := fmt.Sprintf("k=%d", i)
			put(t, db, want)
			require.NoError(t, sync())
			after := open(t, "db", &engine.Options{FS: mem.CrashLoseUnsynced()})
			require.Equal(t, want, content(t, after, nil))
			require.NoError(t, after.Close())
		}
		fault.Add(vfs.Rule{Ops: vfs.OpSync, Err: vfs.ErrInjected, Forever: true})
		put(t, db, "k=unsynced")
		require.ErrorIs(t, db.Sync(), vfs.ErrInjected)
		fault.Clear()
		require.NoError(t, db.Close())
	}
}

// TestDisableWALAndL0Compression checks that the option stops compressible values from being
// compressed in the WAL and in L0.
func TestDisableWALAndL0Compression(t *testing.T) {
	written := func(plain bool) (log, tables int64) {
		db := open(t, "db", &engine.Options{FS: vfs.NewMem(), DisableWALAndL0Compression: plain})
		defer db.Close()
		b := db.NewBatch()
		for i := range 4000 {
			b.Put(fmt.Append(nil, i), []byte(strings.Repeat("value ", 100)))
		}
		require.NoError(t, db.Apply(b, &engine.WriteOptions{Sync: engine.SyncPerSecond}))
		require.NoError(t, db.Put([]byte("last"), nil, &engine.WriteOptions{Sync: engine.SyncPerWrite}))
		log = db.Metrics().WAL.Bytes
		require.NoError(t, db.Flush())
		return log, db.Metrics().Levels[0].Bytes
	}
	plainLog, plainTables := written(true)
	log, tables := written(false)
	require.Greater(t, plainLog, 2*log)
	require.Greater(t, plainTables, 2*tables)
}

// TestSystemCalls runs the real binaries under strace. The WAL, flushes, compactions and table
// reads must use O_DIRECT. A synced write must take one write and one fdatasync, and new directory
// entries must be synced.
func TestSystemCalls(t *testing.T) {
	strace := testenv.Tool(t, "strace")
	bin := testenv.Commands(t, "kvctl", "kvbench")
	// t.TempDir may be a tmpfs, which does not support direct I/O. The directory is hidden from
	// the programs that walk the source tree while this test runs.
	dir, err := os.MkdirTemp(".", ".strace-test-")
	require.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	trace := func(program string, args ...string) string {
		log := filepath.Join(t.TempDir(), "trace")
		cmd := exec.Command(strace, append([]string{
			"-f", "-y", "-o", log, "-e", "trace=openat,pwrite64,pread64,fdatasync,fsync,rename,renameat,renameat2,fallocate", filepath.Join(bin, program),
		}, args...)...)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		b, err := os.ReadFile(log)
		require.NoError(t, err)
		return string(b)
	}
	db := filepath.Join(dir, "db")
	trace("kvctl", "db", "put", "--db", db, "k0", "v0") // creates the database

	calls := trace("kvctl", "db", "put", "--db", db, "k1", "v1")
	requireCall(t, calls, `openat\(.*\.log", .*O_CREAT.*O_DIRECT`, "the WAL is opened for direct I/O")
	requireCall(t, calls, `openat\(.*\.sst", .*O_CREAT.*O_DIRECT`, "the replayed WAL is flushed with direct I/O")
	requireCall(t, calls, `fallocate\(.*\.log`, "the WAL is preallocated")
	requireCall(t, calls, `rename.*CURRENT`, "the manifest is published by a rename")
	requireCall(t, calls, `fsync\(\d+<[^>]*/db>\)`, "the directory is synced")

	// With a single writer, each synced write is its own group and takes one write and one
	// fdatasync. A few more calls come from opening, closing and zero-filling ahead of the WAL.
	const puts = 100
	calls = trace("kvbench", "run", "fillrandom", "--dir", filepath.Join(dir, "bench"),
		"--keys", fmt.Sprint(puts), "--value-size", "100", "--sync", "per-write")
	logs := regexp.MustCompile(`(pwrite64|fdatasync)\(\d+<[^>]*\.log>`).FindAllString(calls, -1)
	writes, syncs := 0, 0
	for _, c := range logs {
		if strings.HasPrefix(c, "pwrite64") {
			writes++
		} else {
			syncs++
		}
	}
	t.Logf("%d synced puts, an open and a close: %d writes and %d syncs of the WAL", puts, writes, syncs)
	require.GreaterOrEqual(t, syncs, puts)
	require.LessOrEqual(t, syncs, puts+5)
	require.GreaterOrEqual(t, writes, puts)
	require.LessOrEqual(t, writes, puts+10)

	calls = trace("kvctl", "db", "compact", "--db", db)
	requireCall(t, calls, `openat\(.*\.sst", O_RDONLY.*O_DIRECT`, "compaction reads with direct I/O")
	requireCall(t, calls, `pwrite64\(\d+<[^>]*\.sst>`, "compaction writes a table")
	calls = trace("kvctl", "db", "get", "--db", db, "k1")
	requireCall(t, calls, `openat\(.*\.sst", O_RDONLY.*O_DIRECT`, "a get reads with direct I/O")
	requireCall(t, calls, `pread64\(\d+<[^>]*\.sst>`, "a get reads the table")
	require.NotRegexp(t, `O_CREAT|O_RDWR|O_WRONLY`, strings.Join(regexp.MustCompile(`openat\(.*`+regexp.QuoteMeta(dir)+`.*`).FindAllString(calls, -1), "\n"),
		"a get opens nothing for writing")
}

func requireCall(t *testing.T, calls, pattern, desc string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(calls) {
		t.Errorf("%s: no call matches %s in\n%.4000s", desc, pattern, calls)
	}
}
