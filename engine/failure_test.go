package engine_test

import (
	"context"
	"errors"
	"fmt"
	"path"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// gate blocks file operations until it is released.
type gate struct {
	reached chan struct{} // receives one value for each blocked operation
	open    chan struct{}
	once    sync.Once
}

// blockOps returns a gate that blocks the operations matching rule.
func blockOps(fault *vfs.Fault, rule vfs.Rule) *gate {
	g := &gate{reached: make(chan struct{}, 1000), open: make(chan struct{})}
	rule.Delay = 1
	fault.SetSleep(func(time.Duration) {
		g.reached <- struct{}{}
		<-g.open
	})
	fault.Add(rule)
	return g
}

func (g *gate) release() { g.once.Do(func() { close(g.open) }) }

// within waits for done to close. On a timeout it fails the test and prints all goroutine stacks.
func within(t *testing.T, desc string, done <-chan struct{}) {
	t.Helper()
	select {
	case <-done:
	case <-time.After(2 * time.Minute):
		buf := make([]byte, 1<<20)
		t.Fatalf("%s: still waiting\n%s", desc, buf[:runtime.Stack(buf, true)])
	}
}

func finished(wg *sync.WaitGroup) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		wg.Wait()
		close(done)
	}()
	return done
}

// stallOnWALSync returns a database in which the first write is blocked in its WAL sync. Later
// writes, which cannot become visible before it, have filled all the memtables and stalled.
func stallOnWALSync(t *testing.T, fault *vfs.Fault, logErr error) (db *engine.DB, log *gate, writers *sync.WaitGroup) {
	db = open(t, "db", small(fault))
	log = blockOps(fault, vfs.Rule{Ops: vfs.OpSync, Path: "*.log", Err: logErr})
	writers = &sync.WaitGroup{}
	writers.Go(func() {
		if err := db.Put([]byte("first"), []byte("v"), nil); !errors.Is(err, logErr) {
			t.Errorf("first: %v", err)
		}
	})
	<-log.reached
	value := make([]byte, 66_000)
	started := time.Now()
	// The first delays are brief. They grow as the memtables fill.
	for i := 0; db.Metrics().Stalls.CurrentCause != "memtables"; i++ {
		require.Less(t, time.Since(started), time.Minute, "writes never stalled")
		writers.Go(func() {
			// This write fails if the WAL sync does.
			_ = db.Put(fmt.Appendf(nil, "k%02d", i), value, &engine.WriteOptions{Sync: engine.SyncNone})
		})
		time.Sleep(20 * time.Millisecond) // otherwise many writes form one group and share a memtable
	}
	return db, log, writers
}

// TestLogFailsWhileWritesAreStalled fails a WAL sync while the next group's leader is waiting for a
// flush. That flush in turn waits for the failed group, which must not cause a deadlock.
func TestLogFailsWhileWritesAreStalled(t *testing.T) {
	fault := vfs.NewFault(vfs.NewMem())
	db, log, writers := stallOnWALSync(t, fault, vfs.ErrInjected)
	log.release()
	within(t, "writers", finished(writers))
	require.Eventually(t, func() bool { return db.Put([]byte("k"), []byte("v"), nil) == nil }, time.Minute, time.Millisecond)
	require.NoError(t, db.Close())
}

// TestCloseWhileWritesAreStalled checks that Close neither waits for stalled writes nor loses
// acknowledged ones.
func TestCloseWhileWritesAreStalled(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db, log, writers := stallOnWALSync(t, fault, nil)
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	}()
	time.Sleep(10 * time.Millisecond)
	log.release()
	within(t, "writers", finished(writers))
	within(t, "Close", closed)
	db = open(t, "db", small(mem.CrashLoseUnsynced()))
	_, err := db.Get([]byte("first"))
	require.NoError(t, err)
	require.NoError(t, db.Close())
}

// TestMetricsWhileWritesAreStalled checks that Metrics does not block during a stall.
// stallOnWALSync has already checked the reported cause.
func TestMetricsWhileWritesAreStalled(t *testing.T) {
	db, log, writers := stallOnWALSync(t, vfs.NewFault(vfs.NewMem()), nil)
	defer log.release()
	answered := make(chan struct{})
	var m engine.Metrics
	go func() {
		m = db.Metrics()
		close(answered)
	}()
	within(t, "Metrics", answered)
	require.NotZero(t, m.Memtables.Sealed)
	log.release()
	within(t, "writers", finished(writers))
	require.NoError(t, db.Close())
}

// TestBackgroundErrorIsCleared fails a compaction once. After the retry succeeds, WaitIdle must no
// longer return the error.
func TestBackgroundErrorIsCleared(t *testing.T) {
	fault := vfs.NewFault(vfs.NewMem())
	opts := small(fault)
	failed := make(chan error, 10)
	opts.Events = &engine.Events{BackgroundError: func(err error) { failed <- err }}
	db := open(t, "db", opts)
	// Skips four flushes and fails the compaction.
	fault.Add(vfs.Rule{Ops: vfs.OpCreate, Path: "*.sst", Skip: 4, Err: vfs.ErrInjected})
	for i := range 4 {
		require.NoError(t, db.Put([]byte("k"), fmt.Append(nil, i), nil))
		require.NoError(t, db.Flush())
	}
	require.ErrorIs(t, <-failed, vfs.ErrInjected)
	require.Eventually(t, func() bool { return db.WaitIdle(context.Background()) == nil }, time.Minute, time.Millisecond)
	require.Zero(t, db.Metrics().Levels[0].Tables)
	require.NoError(t, db.Close())
}

// countFiles returns the number of files in the directory "db" that match pattern.
func countFiles(t *testing.T, fs vfs.FS, pattern string) (n int) {
	names, err := fs.List("db")
	require.NoError(t, err)
	for _, name := range names {
		if ok, _ := path.Match(pattern, name); ok {
			n++
		}
	}
	return n
}

// TestRetriesLeaveNoFiles checks that retries on a full disk do not accumulate files.
func TestRetriesLeaveNoFiles(t *testing.T) {
	const retries = 6
	t.Run("WAL cannot be created", func(t *testing.T) {
		mem := vfs.NewMem()
		fault := vfs.NewFault(mem)
		db := open(t, "db", small(fault))
		full := fault.Add(vfs.Rule{Ops: vfs.OpPreallocate, Path: "*.log", Forever: true, Err: vfs.ErrNoSpace})
		fault.Add(vfs.Fail(vfs.OpSync, 0))
		require.Error(t, db.Put([]byte("k"), []byte("v"), nil))
		require.Eventually(t, func() bool { return full.Calls() >= retries }, time.Minute, time.Millisecond)
		require.LessOrEqual(t, countFiles(t, mem, "*.log"), 2)
		full.Remove()
		require.Eventually(t, func() bool { return db.Put([]byte("k"), []byte("v"), nil) == nil }, time.Minute, time.Millisecond)
		require.NoError(t, db.Close())
		require.Equal(t, 1, countFiles(t, mem, "*.log"))
	})
	t.Run("manifest cannot be written", func(t *testing.T) {
		mem := vfs.NewMem()
		fault := vfs.NewFault(mem)
		db := open(t, "db", small(fault))
		full := fault.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "MANIFEST-*", Forever: true, Err: vfs.ErrNoSpace})
		require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
		require.ErrorIs(t, db.Flush(), engine.ErrNoSpace)
		require.Eventually(t, func() bool { return full.Calls() >= retries }, time.Minute, time.Millisecond)
		require.LessOrEqual(t, countFiles(t, mem, "*.sst"), 1)
		full.Remove()
		require.Eventually(t, func() bool { return db.Flush() == nil }, time.Minute, time.Millisecond)
		require.Eventually(t, func() bool { return countFiles(t, mem, "*.sst") == 1 }, time.Minute, time.Millisecond)
		require.NoError(t, db.Close())
	})
	t.Run("WAL fails after a table was written", func(t *testing.T) {
		mem := vfs.NewMem()
		fault := vfs.NewFault(mem)
		db := open(t, "db", small(fault))
		require.NoError(t, db.Put([]byte("k"), []byte("v"), &engine.WriteOptions{Sync: engine.SyncNone}))
		table := fault.Add(vfs.Rule{Ops: vfs.OpCreate, Path: "*.sst"})
		fault.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "*.log", Err: vfs.ErrInjected, Match: func(vfs.Op, string) bool { return true }})
		_ = db.Flush() // may succeed or fail, depending on when the WAL is replaced
		require.Eventually(t, func() bool { return db.Put([]byte("k"), []byte("w"), nil) == nil }, time.Minute, time.Millisecond)
		require.NoError(t, db.WaitIdle(context.Background()))
		require.LessOrEqual(t, countFiles(t, mem, "*.sst"), 1, "%d tables were created", table.Calls())
		require.NoError(t, db.Close())
	})
}

// TestIteratorsAfterAReadError checks that one iterator's read error does not affect the next
// iterator.
func TestIteratorsAfterAReadError(t *testing.T) {
	fault := vfs.NewFault(vfs.NewMem())
	db := open(t, "db", small(fault).NoSurveys())
	require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
	require.NoError(t, db.Flush())
	s := db.NewSnapshot() // keeps the tombstone from being compacted away
	require.NoError(t, db.DeleteRange([]byte("a"), []byte("x"), nil))
	fault.Add(vfs.Rule{Ops: vfs.OpOpen, Path: "*.sst", Err: vfs.ErrInjected}) // the flush leaves its table closed
	require.NoError(t, db.Flush())
	require.NoError(t, db.WaitIdle(context.Background()))
	_, err := s.Get([]byte("k")) // opens only the older table
	require.NoError(t, err)
	fault.Add(vfs.Rule{Ops: vfs.OpOpen, Path: "*.sst", Err: vfs.ErrInjected})
	// The iterator finds the key, but cannot load the tombstone that deletes it.
	it := db.NewIterator(nil)
	require.False(t, it.First())
	require.ErrorIs(t, it.Err(), vfs.ErrInjected)
	it.Close()
	it = db.NewIterator(nil)
	require.False(t, it.First())
	require.NoError(t, it.Err())
	require.NoError(t, it.Close())
	require.NoError(t, s.Close())
	require.NoError(t, db.Close())
}

// TestMissingLog removes or empties a WAL segment between two others. Open must report corruption
// rather than silently skip its writes.
func TestMissingLog(t *testing.T) {
	for _, damage := range []string{"removed", "emptied"} {
		t.Run(damage, func(t *testing.T) {
			mem := vfs.NewMem()
			fault := vfs.NewFault(mem)
			db := open(t, "db", small(fault))
			tables := blockOps(fault, vfs.Rule{Ops: vfs.OpCreate, Path: "*.sst", Forever: true})
			defer tables.release()
			for i := range 4 {
				require.NoError(t, db.Put(fmt.Appendf(nil, "k%d", i), make([]byte, 66_000), nil))
			}
			image := mem.CrashLoseUnsynced()
			var logs []string
			names, err := image.List("db")
			require.NoError(t, err)
			for _, n := range names {
				if strings.HasSuffix(n, ".log") {
					logs = append(logs, n)
				}
			}
			require.GreaterOrEqual(t, len(logs), 3)
			if damage == "removed" {
				require.NoError(t, image.Remove("db/"+logs[1]))
			} else {
				f, err := image.OpenReadWrite("db/"+logs[1], vfs.Buffered)
				require.NoError(t, err)
				require.NoError(t, f.Truncate(0))
				require.NoError(t, f.Close())
			}
			_, err = engine.Open("db", small(image))
			require.ErrorIs(t, err, engine.ErrCorruption)
			tables.release()
			require.NoError(t, db.Close())
		})
	}
}

// TestIdleLogFailure fails a background WAL sync under SyncPerSecond, with no later write. The
// acknowledged write must still become durable.
func TestIdleLogFailure(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db := open(t, "db", small(fault))
	fault.Add(vfs.Rule{Ops: vfs.OpSync, Path: "*.log", Err: vfs.ErrInjected})
	require.NoError(t, db.Put([]byte("k"), []byte("v"), &engine.WriteOptions{Sync: engine.SyncPerSecond}))
	require.Eventually(t, func() bool {
		r, err := engine.OpenReadOnly("db", small(mem.CrashLoseUnsynced()))
		require.NoError(t, err)
		defer r.Close()
		_, err = r.Get([]byte("k"))
		return err == nil
	}, time.Minute, 20*time.Millisecond)
	require.NoError(t, db.Close())
}

// TestCompactDuringClose races Compact with Close. Compact must either be rejected or finish before
// Close returns.
func TestCompactDuringClose(t *testing.T) {
	for range 60 {
		mem := vfs.NewMem()
		db := open(t, "db", small(mem))
		require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
		require.NoError(t, db.DeleteRange([]byte("a"), []byte("b"), nil))
		require.NoError(t, db.Flush())
		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() { _ = db.Compact(nil, nil) })
		}
		wg.Go(func() {
			if err := db.Close(); err != nil {
				t.Error(err)
			}
		})
		within(t, "Compact and Close", finished(&wg))
		_, err := db.Get([]byte("k"))
		require.ErrorIs(t, err, engine.ErrClosed)
	}
}

// TestCompareAndSwapWithWALFailures increments shared counters while the WAL fails repeatedly. Each
// successful swap must count exactly once and a failed one never, both before and after a crash.
func TestCompareAndSwapWithWALFailures(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db := open(t, "db", small(fault))
	policies := []engine.Sync{engine.SyncPerWrite, engine.SyncPerSecond, engine.SyncNone}
	const writers, counters, swaps = 6, 3, 120
	var succeeded [counters]atomic.Int64
	var failures atomic.Int64
	count := func(db *engine.DB, i int) (value []byte, n int64) {
		value, err := db.Get(fmt.Appendf(nil, "counter%d", i))
		if err != nil && !errors.Is(err, engine.ErrNotFound) {
			t.Error(err)
		}
		fmt.Sscan(string(value), &n)
		return value, n
	}
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			for done, tries, faults := 0, 0, 0; done < swaps; tries++ {
				if w == 0 && done >= 20*(faults+1) {
					fault.Add(vfs.Fail([]vfs.Op{vfs.OpSync, vfs.OpWrite, vfs.OpSyncDir}[faults%3], faults%7))
					faults++
				}
				i := (w + tries) % counters
				old, n := count(db, i)
				opts := &engine.WriteOptions{Sync: policies[tries%3]}
				ok, err := db.CompareAndSwap(fmt.Appendf(nil, "counter%d", i), old, fmt.Appendf(nil, "%d %0*d", n+1, 800, 0), opts)
				switch {
				case err != nil:
					failures.Add(1)
					time.Sleep(time.Millisecond)
				case ok:
					succeeded[i].Add(1)
					done++
				}
			}
		})
	}
	within(t, "swaps", finished(&wg))
	check := func(db *engine.DB, when string) {
		for i := range counters {
			_, n := count(db, i)
			require.Equal(t, succeeded[i].Load(), n, "%s: counter %d", when, i)
		}
	}
	fault.Clear()
	check(db, "before Close")
	require.NoError(t, db.Close())
	db = open(t, "db", small(mem.CrashLoseUnsynced()))
	check(db, "after a crash")
	require.NoError(t, db.Close())
	require.Positive(t, failures.Load())
}

// TestCloseWhileResumeFails checks that Close returns, with an error, if the failed WAL cannot be
// replaced.
func TestCloseWhileResumeFails(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db := open(t, "db", small(fault))
	require.NoError(t, db.Put([]byte("kept"), []byte("v"), nil))
	fault.Add(vfs.Rule{Ops: vfs.OpSync | vfs.OpCreate, Forever: true, Err: vfs.ErrInjected})
	require.Error(t, db.Put([]byte("k"), []byte("v"), nil))
	it := db.NewIterator(nil) // outlives Close
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		if err := db.Close(); !errors.Is(err, vfs.ErrInjected) {
			t.Errorf("Close: %v", err)
		}
	}()
	within(t, "Close", closed)
	require.True(t, it.First())
	require.Equal(t, "v", string(it.Value()))
	require.NoError(t, it.Close())
	db = open(t, "db", small(mem.CrashLoseUnsynced()))
	_, err := db.Get([]byte("kept"))
	require.NoError(t, err)
	require.NoError(t, db.Close())
}

// The flush that replaces a WAL makes its writes durable, whatever becomes of a sync in flight.
func TestSyncDuringWALReplacement(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db := open(t, "db", small(fault))
	defer db.Close()
	require.NoError(t, db.Put([]byte("a"), []byte("1"), &engine.WriteOptions{Sync: engine.SyncNone}))
	fault.SetSleep(func(time.Duration) { db.ReplaceWAL() })
	fault.Add(vfs.Rule{Ops: vfs.OpSync, Path: "*.log", Delay: 1, Err: vfs.ErrInjected})
	require.NoError(t, db.Sync())
	requireStored(t, "db", mem.CrashLoseUnsynced(), "a=1")
}

func TestBackupSyncsNameOfExistingDirectory(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	defer db.Close()
	require.NoError(t, mem.MkdirAll("backups"))
	require.NoError(t, second(db.Backup(t.Context(), "backups")))
	require.NoError(t, engine.VerifyBackup(t.Context(), "backups", 0, small(mem.CrashLoseUnsynced())))
}

func TestOpenSyncsNameOfExistingDirectory(t *testing.T) {
	mem := vfs.NewMem()
	require.NoError(t, mem.MkdirAll("db"))
	fault := vfs.NewFault(mem)
	fault.Add(vfs.Rule{Ops: vfs.OpSyncDir, Err: vfs.ErrInjected, Match: func(_ vfs.Op, name string) bool { return name == "." }})
	require.ErrorIs(t, second(engine.Open("db", small(fault))), vfs.ErrInjected)

	db := open(t, "db", small(mem))
	defer db.Close()
	put(t, db, "a=1")
	require.NoError(t, db.Sync())
	requireStored(t, "db", mem.CrashLoseUnsynced(), "a=1")
}
