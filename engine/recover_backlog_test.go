package engine_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/vfs"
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
