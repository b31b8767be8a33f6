package engine_test

import (
	"bytes"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

const statsFileName = "CAMBIUM-LEDGER"

// countingFS counts the bytes written to all files except LOCK.
type countingFS struct {
	vfs.FS
	written *atomic.Int64
}

type countingFile struct {
	vfs.File
	written *atomic.Int64
}

func (c countingFS) Create(name string, mode vfs.Mode) (vfs.File, error) {
	f, err := c.FS.Create(name, mode)
	return countingFile{f, c.written}, err
}

func (c countingFS) OpenReadWrite(name string, mode vfs.Mode) (vfs.File, error) {
	f, err := c.FS.OpenReadWrite(name, mode)
	return countingFile{f, c.written}, err
}

func (f countingFile) WriteAt(p []byte, off int64) (int, error) {
	if name := path.Base(f.Name()); name != "LOCK" && name != "CAMBIUM-BACKLOG" {
		f.written.Add(int64(len(p)))
	}
	return f.File.WriteAt(p, off)
}

// writeAndCompact writes n small and large values to random keys and then compacts the database.
func writeAndCompact(t *testing.T, db *engine.DB, seed uint64, n int) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 1))
	for range n {
		v := bytes.Repeat([]byte{byte(rng.Uint32())}, 20+rng.IntN(500))
		require.NoError(t, db.Put(fmt.Appendf(nil, "k%04d", rng.IntN(500)), v, &engine.WriteOptions{Sync: engine.SyncNone}))
	}
	require.NoError(t, db.Compact(nil, nil))
}

func cumulativeStatsOf(t *testing.T, dir string, opts *engine.Options) engine.CumulativeWriteStats {
	t.Helper()
	db, err := engine.OpenReadOnly(dir, opts)
	require.NoError(t, err)
	defer db.Close()
	require.Zero(t, db.Metrics().WriteStats.Total())
	return db.Metrics().CumulativeWriteStats
}

// TestCumulativeStatsCountEveryByte checks over several opens that the statistics exactly match the
// bytes written to the file system, both for a read-only DB and for the next writer.
func TestCumulativeStatsCountEveryByte(t *testing.T) {
	clock := &testClock{now: time.UnixMilli(1_700_000_000_000)}
	written := new(atomic.Int64)
	opts := small(countingFS{vfs.NewMem(), written})
	opts.Clock = clock
	var sum engine.WriteStats
	for i := range 3 {
		db := open(t, "db", opts)
		require.Equal(t, int64(1_700_000_000_000), db.Metrics().CumulativeWriteStats.Since.UnixMilli())
		writeAndCompact(t, db, uint64(i), 1000)
		db.SaveWriteStats()
		writeAndCompact(t, db, uint64(i+10), 1000)
		m := db.Metrics()
		sum = sum.Add(m.WriteStats)
		require.Equal(t, sum.Rows, m.CumulativeWriteStats.Rows)
		require.Equal(t, sum.UserBytes, m.CumulativeWriteStats.UserBytes)
		require.Equal(t, clock.Now().UnixMilli(), m.CumulativeWriteStats.Saved.UnixMilli())
		clock.advance(time.Hour)
		require.NoError(t, db.Close())

		l := cumulativeStatsOf(t, "db", opts)
		require.Equal(t, written.Load(), l.Total())
		sum = sum.Add(l.Sub(sum)) // adds the bytes that Close wrote
		require.Equal(t, sum, l.WriteStats)
		require.Zero(t, l.Gaps)
		require.Equal(t, clock.Now().UnixMilli(), l.Saved.UnixMilli())
	}
	for _, cause := range []string{"wal", "flush", "compaction", "blob", "manifest", "stats"} {
		require.Positive(t, sum.Cause(cause), cause)
	}
	require.Equal(t, int64((2+3+3)*4096), sum.Cause("stats"))
}

// TestCumulativeStatsGaps tampers with the statistics file of a closed database and checks that the
// next Open counts a gap.
func TestCumulativeStatsGaps(t *testing.T) {
	const name = "db/" + statsFileName
	edit := func(change func(c *sidecar.WriteStats)) func(*vfs.Mem) {
		return func(mem *vfs.Mem) {
			c, err := sidecar.DecodeWriteStats(name, readFile(t, mem, name))
			require.NoError(t, err)
			change(&c)
			b, err := c.Encode()
			require.NoError(t, err)
			require.NoError(t, filename.Publish(mem, "db", statsFileName, 900, b))
		}
	}
	put := func(content string) func(*vfs.Mem) {
		return func(mem *vfs.Mem) {
			require.NoError(t, filename.Publish(mem, "db", statsFileName, 900, []byte(content)))
		}
	}
	scripts := map[string]struct {
		action    func(mem *vfs.Mem)
		gaps      int
		continues bool // counting continues from the earlier totals
		wantLog   string
		readable  bool // a read-only DB can use the file
	}{
		"nothing": {func(*vfs.Mem) {}, 0, true, "", true},
		"a crash": {edit(func(c *sidecar.WriteStats) {
			c.Closed = false
			c.Gaps = 4
		}), 5, true, "the database crashed", true},
		"another writer":   {edit(func(c *sidecar.WriteStats) { c.Manifest-- }), 1, true, "another program", true},
		"another database": {edit(func(c *sidecar.WriteStats) { c.DBID = "elsewhere" }), 1, false, "belongs to database elsewhere", false},
		"a lost file":      {func(mem *vfs.Mem) { require.NoError(t, mem.Remove(name)) }, 1, false, "the statistics file does not exist", false},
		"a foreign file":   {put("hello\n"), 1, false, "not a write statistics file", false},
		"a later build":    {put("cambium-ledger 2 00000000\n"), 1, false, "version 2", false},
		"a flipped byte": {func(mem *vfs.Mem) {
			b := readFile(t, mem, name)
			b[100] ^= 1
			put(string(b))(mem)
		}, 1, false, "crc32c", false},
		"a bad sector": {func(*vfs.Mem) {}, 1, false, "injected", false},
	}
	for desc, script := range scripts {
		t.Run(desc, func(t *testing.T) {
			mem := vfs.NewMem()
			db := open(t, "db", small(mem))
			writeAndCompact(t, db, 1, 100)
			require.NoError(t, db.Close())
			before := cumulativeStatsOf(t, "db", small(mem))
			require.Positive(t, before.Total())
			script.action(mem)
			fault := vfs.NewFault(mem)
			if desc == "a bad sector" {
				fault.Add(vfs.Rule{Ops: vfs.OpRead, Path: name, Forever: true, Err: vfs.ErrInjected})
			}
			seen := cumulativeStatsOf(t, "db", small(fault))
			require.Equal(t, script.readable, seen.Total() == before.Total())
			require.Equal(t, script.readable, !seen.Since.IsZero())

			log := new(lockedBuffer)
			opts := small(fault)
			opts.Logger = slog.New(slog.NewTextHandler(log, nil))
			db = open(t, "db", opts)
			l := db.Metrics().CumulativeWriteStats
			require.Equal(t, script.gaps, l.Gaps)
			require.Equal(t, script.continues, l.Total() > before.Total(), "%d before, %d after", before.Total(), l.Total())
			require.False(t, l.Since.IsZero())
			if script.wantLog == "" {
				require.NotContains(t, log.String(), statsFileName)
			} else {
				require.Contains(t, log.String(), script.wantLog)
			}
			require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
			require.NoError(t, db.Close())

			after := cumulativeStatsOf(t, "db", small(mem)) // Close rewrote the file, including the gap
			require.Equal(t, script.gaps, after.Gaps)
			require.Greater(t, after.Total(), l.Total())
		})
	}
}

// lockedBuffer is a buffer for log output that is safe for concurrent use.
type lockedBuffer struct {
	mu sync.Mutex // guards b
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func readFile(t *testing.T, fsys vfs.FS, name string) []byte {
	t.Helper()
	f, err := fsys.Open(name, vfs.Buffered)
	require.NoError(t, err)
	defer f.Close()
	size, err := f.Size()
	require.NoError(t, err)
	b := make([]byte, size)
	_, err = f.ReadAt(b, 0)
	require.NoError(t, err)
	return b
}

// TestCumulativeStatsAfterPowerFailure simulates a power failure around every sync. The recovered
// total must lie between the total at the last save and the bytes actually written. Missing bytes
// must be reported as a gap, and a clean Close must leave no gap.
func TestCumulativeStatsAfterPowerFailure(t *testing.T) {
	mem := vfs.NewMem()
	written := new(atomic.Int64)
	type image struct {
		fs             *vfs.Mem
		written, saved int64
		closed         bool
	}
	var saved atomic.Int64
	var closed atomic.Bool
	var mu sync.Mutex
	var images []image
	rng := rand.New(rand.NewPCG(5, 5))
	cut := func(string, string) {
		mu.Lock()
		defer mu.Unlock()
		img := image{saved: saved.Load(), closed: closed.Load()}
		img.fs = mem.Crash(rng)
		img.written = written.Load()
		images = append(images, img)
	}
	opts := small(countingFS{mem, written})
	for i := range 2 {
		if i > 0 { // during the first Open there is no database to recover yet
			closed.Store(false)
			mem.SetSyncHook(cut)
		}
		db := open(t, "db", opts)
		mem.SetSyncHook(cut)
		for j := range 3 {
			writeAndCompact(t, db, uint64(10*i+j), 200)
			least := written.Load()
			db.SaveWriteStats()
			saved.Store(least)
		}
		writeAndCompact(t, db, uint64(10*i+9), 200)
		require.NoError(t, db.Close())
		mem.SetSyncHook(nil)
		saved.Store(written.Load())
		closed.Store(true)
		cut("", "")
	}
	for _, img := range images {
		l := cumulativeStatsOf(t, "db", small(img.fs))
		require.LessOrEqual(t, l.Total(), img.written)
		require.GreaterOrEqual(t, l.Total(), img.saved)
		db := open(t, "db", small(img.fs))
		if !img.closed && db.Metrics().CumulativeWriteStats.Total() < img.written {
			require.Positive(t, db.Metrics().CumulativeWriteStats.Gaps)
		}
		if img.closed {
			require.Zero(t, db.Metrics().CumulativeWriteStats.Gaps)
		}
		require.NoError(t, db.Close())
	}
	t.Logf("%d power failures", len(images))
}

// TestCumulativeStatsSaveFails fails each file operation involved in saving the statistics. No
// database operation may fail, and the next Open must count a gap.
func TestCumulativeStatsSaveFails(t *testing.T) {
	for _, rule := range []vfs.Rule{
		{Ops: vfs.OpRename, Path: statsFileName}, {Ops: vfs.OpCreate, Path: "*.dbtmp"}, {Ops: vfs.OpWrite, Path: "*.dbtmp"}, {Ops: vfs.OpSync, Path: "*.dbtmp"},
	} {
		mem := vfs.NewMem()
		fault := vfs.NewFault(mem)
		log := new(lockedBuffer)
		opts := small(fault)
		opts.Logger = slog.New(slog.NewTextHandler(log, nil))
		db := open(t, "db", opts)
		rule.Err, rule.Forever = vfs.ErrNoSpace, true
		injection := fault.Add(rule)
		for i := range 3 {
			require.NoError(t, db.Put([]byte{byte('a' + i)}, []byte("v"), nil))
			db.SaveWriteStats()
		}
		require.Zero(t, db.Metrics().WriteStats.Cause("stats"))
		require.NoError(t, db.Close())
		require.Positive(t, injection.Hits())
		require.Equal(t, 1, strings.Count(log.String(), "cannot save the cumulative write statistics"), "the failure must be logged only once")

		db = open(t, "db", small(mem))
		require.Equal(t, 1, db.Metrics().CumulativeWriteStats.Gaps)
		v, err := db.Get([]byte("c"))
		require.NoError(t, err)
		require.Equal(t, "v", string(v))
		require.NoError(t, db.Close())
	}
}

// TestReadOnlyKeepsStatsFile checks that OpenReadOnly neither creates nor changes the statistics
// file, and that a checkpoint does not inherit it.
func TestReadOnlyKeepsStatsFile(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	writeAndCompact(t, db, 1, 100)
	require.NoError(t, db.Checkpoint("copy"))
	require.NoError(t, db.Close())
	_, err := mem.Stat("copy/" + statsFileName)
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.Equal(t, engine.CumulativeWriteStats{}, cumulativeStatsOf(t, "copy", small(mem)))
	_, err = mem.Stat("copy/" + statsFileName)
	require.ErrorIs(t, err, fs.ErrNotExist)

	was := readFile(t, mem, "db/"+statsFileName)
	cumulativeStatsOf(t, "db", small(mem))
	require.Equal(t, was, readFile(t, mem, "db/"+statsFileName))
}

// TestRocksDBKeepsStatsFile writes, compacts and checks with ldb. The statistics file must be
// unchanged, and the next Open must count a gap.
func TestRocksDBKeepsStatsFile(t *testing.T) { testenv.EachRocksDB(t, testRocksDBKeepsStatsFile) }

func testRocksDBKeepsStatsFile(t *testing.T) {
	ldb := testenv.Tool(t, "ldb")
	dir := t.TempDir()
	db := open(t, dir, engine.FlushOften(engine.Options{MemtableSize: 64 << 10}))
	writeAndCompact(t, db, 1, 1000)
	require.NoError(t, db.Close())
	was, err := os.ReadFile(filepath.Join(dir, statsFileName))
	require.NoError(t, err)
	for _, args := range [][]string{{"put", "theirs", "1"}, {"compact"}, {"put", "theirs", "2"}, {"checkconsistency"}} {
		run(t, ldb, append([]string{"--db=" + dir}, args...)...)
	}
	is, err := os.ReadFile(filepath.Join(dir, statsFileName))
	require.NoError(t, err)
	require.Equal(t, was, is)
	before := cumulativeStatsOf(t, dir, nil)
	db = open(t, dir, nil)
	require.Equal(t, 1, db.Metrics().CumulativeWriteStats.Gaps)
	require.Greater(t, db.Metrics().CumulativeWriteStats.Total(), before.Total())
	require.NoError(t, db.Close())
	compareWithRocksDB(t, dir)
	require.Equal(t, 1, cumulativeStatsOf(t, dir, nil).Gaps)
}

// statsDir is the environment variable that TestCumulativeStatsMatchKernel sets for its child
// processes.
const statsDir = "CAMBIUM_TEST_LEDGER_DIR"

// TestCumulativeStatsMatchKernel loads a database in three successive processes and compares the
// statistics with the kernel's I/O accounting for those processes.
func TestCumulativeStatsMatchKernel(t *testing.T) {
	if dir := os.Getenv(statsDir); dir != "" {
		before := kernelWrites(t)
		db := open(t, dir, &engine.Options{MemtableSize: 1 << 20, Compression: engine.NoCompression})
		writeAndCompact(t, db, 1, 40_000)
		require.NoError(t, db.Close())
		fmt.Printf("kernel %d\n", kernelWrites(t)-before)
		return
	}
	dir := countingDir(t)
	kernel := int64(0)
	for range 3 {
		cmd := exec.Command(os.Args[0], "-test.run=^TestCumulativeStatsMatchKernel$")
		cmd.Env = append(os.Environ(), statsDir+"="+dir)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		_, rest, ok := strings.Cut(string(out), "kernel ")
		require.True(t, ok, "%s", out)
		n, err := strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
		require.NoError(t, err)
		kernel += n
	}
	l := cumulativeStatsOf(t, dir, nil)
	t.Logf("the statistics count %d bytes, the kernel %d", l.Total(), kernel)
	require.InEpsilon(t, kernel, l.Total(), 0.03)
}

// countingDir returns a directory on a file system whose writes the kernel accounts for. It tries
// the temporary directory, which may be a tmpfs, and then the repository's bin directory.
func countingDir(t *testing.T) string {
	t.Helper()
	testenv.Linux(t, "/proc")
	for _, parent := range []string{t.TempDir(), filepath.Join("..", "bin")} {
		require.NoError(t, os.MkdirAll(parent, 0o777))
		dir, err := os.MkdirTemp(parent, "ledger-")
		require.NoError(t, err)
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		before := kernelWrites(t)
		f, err := os.Create(filepath.Join(dir, "probe"))
		require.NoError(t, err)
		_, err = f.Write(make([]byte, 1<<20))
		require.NoError(t, err)
		require.NoError(t, f.Sync())
		require.NoError(t, f.Close())
		require.NoError(t, os.Remove(f.Name()))
		if kernelWrites(t) > before {
			return dir
		}
	}
	testenv.Missing(t, "a file system for which the kernel counts written bytes")
	return ""
}

// kernelWrites returns the kernel's count of the bytes that this process has written to disk, or 0
// if it is unavailable.
func kernelWrites(t *testing.T) int64 {
	t.Helper()
	b, err := os.ReadFile("/proc/self/io")
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(b), "\nwrite_bytes: ")
	n, err := strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
	require.NoError(t, err)
	return n
}

// TestCumulativeStatsOmitFailedFile checks that a file that Close fails to create is not counted.
func TestCumulativeStatsOmitFailedFile(t *testing.T) {
	written := new(atomic.Int64)
	mem := vfs.NewMem()
	fault := vfs.NewFault(countingFS{mem, written})
	db := open(t, "db", small(fault))
	w := newOverwriter(db, 40, 20_000)
	w.all(t)
	w.some(t, 10)
	compactAndWait(t, db)
	// The temporary file for CAMBIUM-DEAD.
	failed := fault.Add(vfs.Rule{Ops: vfs.OpCreate, Path: "*.dbtmp", Err: vfs.ErrNoSpace})
	require.NoError(t, db.Close())
	require.Equal(t, 1, failed.Hits())
	_, err := mem.Stat(filename.Path("db", filename.GarbageMap, 0))
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.Equal(t, written.Load(), cumulativeStatsOf(t, "db", small(mem)).Total())
}

// TestFailedOpenKeepsStatsFile checks that an Open that fails before its first write leaves the
// statistics file unchanged.
func TestFailedOpenKeepsStatsFile(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	names, err := mem.List("db")
	require.NoError(t, err)
	for _, n := range names {
		if strings.HasSuffix(n, ".sst") {
			require.NoError(t, mem.Remove("db/"+n))
		}
	}
	before := contents(t, mem, "db/"+statsFileName)
	_, err = engine.Open("db", small(mem))
	require.ErrorIs(t, err, engine.ErrCorruption)
	require.Equal(t, before, contents(t, mem, "db/"+statsFileName))
}
