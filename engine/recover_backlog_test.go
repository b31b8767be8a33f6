package engine_test

import (
	"bytes"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestBacklogSurvivesFailedOpen fails each call of the Open that follows a kill. Whatever that Open
// leaves behind, the next Open or Repair must find every acknowledged write.
func TestBacklogSurvivesFailedOpen(t *testing.T) {
	files := vfs.NewMem()
	db := open(t, "db", &engine.Options{FS: files, Sync: engine.SyncNone, MergeOperator: engine.StringAppend("")})
	defer db.Close()
	want := ""
	for i := range 10 {
		sync := engine.SyncNone
		if i == 4 {
			sync = engine.SyncPerWrite
		}
		require.NoError(t, db.Merge([]byte("k"), fmt.Append(nil, i), &engine.WriteOptions{Sync: sync}))
		want += fmt.Sprint(i)
	}
	killed := files.CrashKeepAll()
	for call := 0; ; call++ {
		left := killed.CrashKeepAll()
		faulty := vfs.NewFault(left)
		faulty.Add(vfs.Rule{Ops: vfs.OpWrite | vfs.OpSync, Path: "MANIFEST-*", Skip: call, Err: vfs.ErrInjected, Forever: true})
		reopened, err := engine.Open("db", &engine.Options{FS: faulty})
		if err == nil {
			reopened.Close()
			require.NotZero(t, call)
			return
		}
		for _, repair := range []bool{false, true} {
			opts := &engine.Options{FS: left.CrashKeepAll()}
			if repair {
				require.NoError(t, opts.FS.Remove("db/CURRENT"))
				require.NoError(t, second(engine.Repair("db", opts)))
			}
			db := open(t, "db", opts)
			value, err := db.Get([]byte("k"))
			require.NoError(t, err)
			require.Equal(t, want, string(value), "call %d, repair %v", call, repair)
			require.NoError(t, db.Close())
		}
	}
}

// TestDamagedBacklogIsReported damages the fifth of ten writes that only the backlog has.
func TestDamagedBacklogIsReported(t *testing.T) {
	files := vfs.NewMem()
	faulty := vfs.NewFault(files)
	db := open(t, "db", &engine.Options{FS: faulty, Sync: engine.SyncNone})
	defer db.Close()
	faulty.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "*.log", Forever: true, Corrupt: func(p []byte) { clear(p) }})
	for i := range 10 { // each value takes a slot, so that the later records can be found
		require.NoError(t, db.Put(fmt.Append(nil, "key", i), make([]byte, 20<<10), nil))
	}
	killed := files.CrashKeepAll()
	file, err := killed.OpenReadWrite("db/CAMBIUM-BACKLOG", vfs.Buffered)
	require.NoError(t, err)
	at := bytes.Index(contentsOf(t, killed, "db/CAMBIUM-BACKLOG"), []byte("key4"))
	require.NoError(t, second(file.WriteAt([]byte("x"), int64(at))))
	require.NoError(t, file.Close())
	report, err := engine.CheckWith(t.Context(), "db", &engine.Options{FS: killed}, nil)
	require.NoError(t, err)
	require.Len(t, report.DroppedTails, 1)
	require.Equal(t, "CAMBIUM-BACKLOG", report.DroppedTails[0].File)

	opened, repaired := killed.CrashKeepAll(), killed.CrashKeepAll()
	require.NoError(t, open(t, "db", &engine.Options{FS: opened}).Close())
	require.NoError(t, second(opened.Stat("db/lost/CAMBIUM-BACKLOG")))
	for _, name := range append(filesLike(t, repaired, "db", "MANIFEST-*"), "db/CAMBIUM-MIRROR") {
		require.NoError(t, repaired.Remove(name))
	}
	require.NoError(t, second(engine.Repair("db", &engine.Options{FS: repaired})))
	require.NoError(t, second(repaired.Stat("db/lost/CAMBIUM-BACKLOG")))
}

// TestBacklogAfterWriteByRocksDB lets ldb write to the directory of a killed process.
func TestBacklogAfterWriteByRocksDB(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	files, dir := vfs.NewMem(), t.TempDir()
	db := open(t, "db", &engine.Options{FS: files, Sync: engine.SyncNone})
	defer db.Close()
	require.NoError(t, db.Put([]byte("k"), nil, nil))
	killed := files.CrashKeepAll()
	for _, name := range filesLike(t, killed, "db", "*") {
		require.NoError(t, os.WriteFile(path.Join(dir, path.Base(name)), contentsOf(t, killed, name), 0o644))
	}
	run(t, "ldb", "--db="+dir, "put", "other", "1")
	reopened := open(t, dir, nil)
	defer reopened.Close()
	tails := reopened.Metrics().DroppedTails
	require.Len(t, tails, 1)
	require.Equal(t, "lost/CAMBIUM-BACKLOG", tails[0].KeptAs)
	require.FileExists(t, path.Join(dir, tails[0].KeptAs))
}

// TestRepairIgnoresRepeatedFlush plants the output of a flush that a crash has interrupted. The
// next flush has the same operands, folded together with later ones.
func TestRepairIgnoresRepeatedFlush(t *testing.T) {
	files := vfs.NewMem()
	db := open(t, "db", &engine.Options{FS: files, MergeOperator: engine.StringAppend("")})
	require.NoError(t, db.Put([]byte("k"), nil, nil)) // with an older table, a flush cannot produce a value
	require.NoError(t, db.Flush())
	var interrupted vfs.FS
	for i := range 10 {
		require.NoError(t, db.Merge([]byte("k"), fmt.Append(nil, i), nil))
		if i == 4 {
			interrupted = files.CrashKeepAll()
		}
	}
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())

	require.NoError(t, open(t, "db", &engine.Options{FS: interrupted}).Close())
	names, err := interrupted.List("db")
	require.NoError(t, err)
	name := slices.Max(slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".sst") }))
	table, err := vfs.ReadFile(interrupted, "db/"+name, 1<<20)
	require.NoError(t, err)
	planted, err := files.Create("db/000001.sst", vfs.Buffered)
	require.NoError(t, err)
	require.NoError(t, second(planted.WriteAt(table, 0)))
	require.NoError(t, planted.Close())

	names, err = files.List("db")
	require.NoError(t, err)
	for _, name := range names {
		if strings.HasPrefix(name, "MANIFEST") || strings.HasPrefix(name, "CAMBIUM-MIRROR") || name == "CURRENT" {
			require.NoError(t, files.Remove("db/"+name))
		}
	}
	require.NoError(t, second(engine.Repair("db", &engine.Options{FS: files})))
	db = open(t, "db", &engine.Options{FS: files})
	defer db.Close()
	value, err := db.Get([]byte("k"))
	require.NoError(t, err)
	require.Equal(t, "0123456789", string(value))
}
