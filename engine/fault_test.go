package engine_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// faultScript runs synced and unsynced puts, flushes and a compaction. It records the last
// acknowledged value of each key in acked, and retries a failed put until the database accepts
// writes again.
func faultScript(db *engine.DB, acked map[string]string) (failures int, err error) {
	put := func(i int, opts *engine.WriteOptions) {
		k, v := fmt.Sprintf("k%03d", i%60), fmt.Sprintf("v%d-%0*d", i, i%700, 0)
		for attempt := 0; ; attempt++ {
			if err = db.Put([]byte(k), []byte(v), opts); err == nil {
				acked[k] = v
				return
			}
			failures++
			delete(acked, k) // after a failure, either value may be present
			if attempt > 400 {
				return
			}
			time.Sleep(time.Millisecond)
		}
	}
	for i := range 300 {
		opts := &engine.WriteOptions{Sync: engine.SyncNone}
		if i%5 == 0 {
			opts = nil
		}
		if put(i, opts); err != nil {
			return failures, err
		}
		if i%60 == 59 {
			if e := db.Flush(); e != nil {
				failures++
			}
		}
		if i == 200 {
			if e := db.Compact(nil, nil); e != nil {
				failures++
			}
		}
	}
	return failures, nil
}

func requireAcked(t *testing.T, db *engine.DB, acked map[string]string, desc string) {
	t.Helper()
	for k, v := range acked {
		got, err := db.Get([]byte(k))
		require.NoError(t, err, "%s: key %s", desc, k)
		require.Equal(t, v, string(got), "%s: key %s", desc, k)
	}
}

// TestErrorAtEachCall fails each file operation of a script in turn. Reads must keep working, no
// acknowledged write may be lost, writes must resume automatically, and no file may be synced again
// after a failed sync.
func TestErrorAtEachCall(t *testing.T) {
	kinds := []struct {
		name string
		ops  vfs.Op
	}{
		{"write", vfs.OpWrite}, {"sync", vfs.OpSync}, {"create", vfs.OpCreate}, {"rename", vfs.OpRename},
		{"syncdir", vfs.OpSyncDir}, {"preallocate", vfs.OpPreallocate}, {"truncate", vfs.OpTruncate}, {"open", vfs.OpOpen},
	}
	for _, kind := range kinds {
		t.Run(kind.name, func(t *testing.T) {
			step, tried, failed := 1, 0, 0
			if testing.Short() {
				step = 9
			}
			for n := 0; ; n += step {
				mem := vfs.NewMem()
				fault := vfs.NewFault(mem)
				db, err := engine.Open("db", small(fault))
				require.NoError(t, err)
				injection := fault.Add(vfs.Fail(kind.ops, n))
				acked := map[string]string{}
				failures, err := faultScript(db, acked)
				require.NoError(t, err, "%s %d: writes never resumed", kind.name, n)
				hit := injection.Hits() > 0
				injection.Remove() // otherwise the reads below could trigger it
				requireAcked(t, db, acked, fmt.Sprintf("%s %d, still open", kind.name, n))
				closeErr := db.Close()
				require.Zero(t, fault.Resyncs(), "%s %d: a file was synced again after its sync had failed", kind.name, n)
				if closeErr != nil {
					require.ErrorIs(t, closeErr, vfs.ErrInjected)
				}
				db, err = engine.Open("db", small(mem.CrashLoseUnsynced()))
				require.NoError(t, err, "%s %d", kind.name, n)
				if closeErr == nil {
					requireAcked(t, db, acked, fmt.Sprintf("%s %d, reopened", kind.name, n))
				}
				require.NoError(t, db.Close())
				if !hit {
					break
				}
				tried++
				if failures > 0 {
					failed++
				}
			}
			require.Positive(t, tried)
			t.Logf("failed %d calls in turn; callers saw %d of the errors", tried, failed)
		})
	}
}

// TestErrorWhileOpening fails each file operation of Open in turn. The next Open must succeed and
// find all the data.
func TestErrorWhileOpening(t *testing.T) {
	build := func() (*vfs.Mem, map[string]string) {
		mem := vfs.NewMem()
		db := open(t, "db", small(mem))
		acked := map[string]string{}
		_, err := faultScript(db, acked)
		require.NoError(t, err)
		require.NoError(t, db.Close())
		return mem, acked
	}
	ops := vfs.OpRead | vfs.OpWrite | vfs.OpSync | vfs.OpCreate | vfs.OpRename | vfs.OpSyncDir | vfs.OpOpen | vfs.OpList | vfs.OpStat | vfs.OpRemove | vfs.OpLock
	refused := 0
	for n := 0; ; n++ {
		mem, acked := build()
		fault := vfs.NewFault(mem)
		injection := fault.Add(vfs.Fail(ops, n))
		db, err := engine.Open("db", small(fault))
		if err == nil {
			err = db.Close()
		}
		if err != nil {
			refused++
			require.ErrorIs(t, err, vfs.ErrInjected)
			require.NotErrorIs(t, err, engine.ErrCorruption, "an I/O error is not corruption")
		}
		db, err = engine.Open("db", small(mem.CrashLoseUnsynced()))
		require.NoError(t, err, "call %d", n)
		requireAcked(t, db, acked, fmt.Sprintf("call %d", n))
		require.NoError(t, db.Close())
		if injection.Hits() == 0 {
			break
		}
	}
	require.Positive(t, refused)
	t.Logf("%d failed opens", refused)
}

// TestReadErrors fails each file read of a scan and of gets in turn. The caller must see an error
// rather than the end of the range or a missing key, and a retry must succeed.
func TestReadErrors(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db := open(t, "db", small(fault))
	acked := map[string]string{}
	_, err := faultScript(db, acked)
	require.NoError(t, err)
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	for n := 0; ; n++ {
		db := open(t, "db", small(fault))
		injection := fault.Add(vfs.Fail(vfs.OpRead, n))
		it := db.NewIterator(nil)
		count := 0
		for ok := it.First(); ok; ok = it.Next() {
			count++
		}
		if it.Err() == nil {
			require.Equal(t, 60, count)
		} else {
			require.ErrorIs(t, it.Err(), vfs.ErrInjected)
		}
		it.Close()
		for k, v := range acked {
			got, err := db.Get([]byte(k))
			if err != nil {
				require.ErrorIs(t, err, vfs.ErrInjected, "key %s", k)
				continue
			}
			require.Equal(t, v, string(got))
		}
		hit := injection.Hits() > 0
		injection.Remove()
		requireAcked(t, db, acked, "after the error")
		require.NoError(t, db.Close())
		if !hit {
			return
		}
	}
}

// TestFullDisk fills a small disk. Writes must fail with ErrNoSpace, reads must keep working, and
// writes must resume automatically once there is space.
func TestFullDisk(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	acked := map[string]string{}
	mem.SetCapacity(2 << 20)
	var err error
	random := rand.NewChaCha8([32]byte{}) // compressible data might never fill the disk
	for i := 0; i < 5000; i++ {
		value := make([]byte, 1000)
		_, _ = random.Read(value) // never fails
		k, v := fmt.Sprintf("k%05d", i), string(value)
		if err = db.Put([]byte(k), []byte(v), nil); err != nil {
			break
		}
		acked[k] = v
	}
	require.ErrorIs(t, err, engine.ErrNoSpace)
	require.Contains(t, err.Error(), "db")
	requireAcked(t, db, acked, "full")
	if err := db.Put([]byte("more"), []byte("x"), nil); err != nil { // replacing the WAL may have freed space
		require.ErrorIs(t, err, engine.ErrNoSpace)
	}
	mem.SetCapacity(1 << 30)
	require.Eventually(t, func() bool { return db.Put([]byte("more"), []byte("x"), nil) == nil }, time.Minute, 5*time.Millisecond)
	acked["more"] = "x"
	requireAcked(t, db, acked, "after freeing space")
	require.NoError(t, db.Close())
	db = open(t, "db", small(mem.CrashLoseUnsynced()))
	requireAcked(t, db, acked, "reopened")
	require.NoError(t, db.Close())
}

// TestFlippedByteInEachFile flips bits in every kind of file. Every read must return the right
// value or an error, and Check must detect any damage that a read detects.
func TestFlippedByteInEachFile(t *testing.T) {
	build := t.TempDir()
	db := open(t, build, engine.FlushOften(engine.Options{MemtableSize: 64 << 10, MinBlobSize: 300}))
	want := map[string]string{}
	_, err := faultScript(db, want)
	require.NoError(t, err)
	require.NoError(t, db.Flush())
	for i := range 50 {
		k, v := fmt.Sprintf("log%02d", i), fmt.Sprintf("%0200d", i)
		require.NoError(t, db.Put([]byte(k), []byte(v), nil))
		want[k] = v
	}
	require.NoError(t, db.Close())
	names, err := filepath.Glob(build + "/*")
	require.NoError(t, err)
	flips := 12
	if testing.Short() {
		flips = 3
	}
	rng := rand.New(rand.NewPCG(9, 9))
	seen := map[string]int{}
	for _, name := range names {
		content, err := os.ReadFile(name)
		require.NoError(t, err)
		kind := filepath.Ext(name)
		if kind == "" {
			kind = strings.SplitN(filepath.Base(name), "-", 2)[0]
		}
		for range flips {
			if len(content) == 0 {
				continue
			}
			dir := t.TempDir()
			require.NoError(t, os.CopyFS(dir, os.DirFS(build)))
			at := rng.IntN(len(content))
			damaged := append([]byte{}, content...)
			damaged[at] ^= 1 << rng.IntN(8)
			require.NoError(t, os.WriteFile(filepath.Join(dir, filepath.Base(name)), damaged, 0o644))
			if readDamaged(t, dir, want, kind) {
				seen[kind]++
			}
		}
		if kind == ".sst" || kind == ".blob" || kind == "MANIFEST" {
			dir := t.TempDir()
			require.NoError(t, os.CopyFS(dir, os.DirFS(build)))
			require.NoError(t, os.Truncate(filepath.Join(dir, filepath.Base(name)), int64(len(content)/2)))
			readDamaged(t, dir, want, kind)
		}
	}
	require.Positive(t, seen[".sst"])
	require.Positive(t, seen[".blob"])
	require.Positive(t, seen["MANIFEST"])
	require.Positive(t, seen["CURRENT"])
	t.Logf("detected corruptions by file type: %v", seen)
}

// readDamaged opens and reads a damaged database, and reports whether the damage was detected.
// Damage to the WAL's unsynced tail, to IDENTITY or to LOCK may be harmless.
func readDamaged(t *testing.T, dir string, want map[string]string, kind string) (detected bool) {
	t.Helper()
	db, err := engine.OpenReadOnly(dir, nil)
	if err != nil {
		require.True(t, errors.Is(err, engine.ErrCorruption) || errors.Is(err, engine.ErrNotDatabase) || errors.Is(err, engine.ErrUnsupported) || errors.Is(err, os.ErrNotExist),
			"%s: %v", kind, err)
		return true
	}
	defer db.Close()
	missing := 0
	for k, v := range want {
		got, err := db.Get([]byte(k))
		switch {
		case err == nil:
			require.Equal(t, v, string(got), "%s: a wrong value was read silently", kind)
		case errors.Is(err, engine.ErrNotFound):
			missing++
		default:
			require.ErrorIs(t, err, engine.ErrCorruption, kind)
			detected = true
		}
	}
	// A damaged last WAL record is indistinguishable from a torn write.
	most := 0
	if kind == ".log" {
		most = 1
	}
	require.LessOrEqual(t, missing, most, "%s: keys vanished silently", kind)
	checked := engine.Check(dir)
	if detected {
		require.Error(t, checked, kind)
	}
	return detected || checked != nil
}

func TestReadOnlyDirectory(t *testing.T) {
	fault := vfs.NewFault(vfs.NewMem())
	db := open(t, "db", small(fault))
	require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
	require.NoError(t, db.Close())
	denied := fault.Add(vfs.Rule{Ops: vfs.OpCreate | vfs.OpLock | vfs.OpWrite | vfs.OpRename, Forever: true, Err: os.ErrPermission})
	_, err := engine.Open("db", small(fault))
	require.ErrorIs(t, err, os.ErrPermission)
	require.Contains(t, err.Error(), "read-only")
	r, err := engine.OpenReadOnly("db", small(fault))
	require.NoError(t, err)
	v, err := r.Get([]byte("k"))
	require.NoError(t, err)
	require.Equal(t, "v", string(v))
	require.NoError(t, r.Close())
	denied.Remove()
}
