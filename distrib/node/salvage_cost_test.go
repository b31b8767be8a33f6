package node

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// A replica reads a damaged block in an L0 table that spans all keys. The quarantine must read no
// other table, and must not read that one while the store is suspended.
func TestQuarantineReadsOneTable(t *testing.T) {
	for name, inVersions := range map[string]bool{"values": false, "versions": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			r := openEngineReplica(t, dir, 64<<20)
			r.index()
			latest := make([]vclock.Dot, 2000)
			for i := range latest {
				latest[i] = r.overwrite(numberedKey(i))
				if i%1000 == 999 {
					require.NoError(t, r.db().Flush())
				}
			}
			require.NoError(t, r.store.Close())
			path, versions := newestTables(t, dir)
			if inVersions {
				path = versions
			}
			require.NoError(t, overwrite(10_000)(path))
			fs := vfs.NewFault(vfs.OS(nil))
			r.store.opts.FS = fs
			require.NoError(t, r.store.open())
			refused := func() (n int) {
				for i, dot := range latest {
					reply, err := r.Answer(&core.ReadRequest{Key: numberedKey(i), OmitValues: inVersions})
					if errors.Is(err, core.ErrDamaged) {
						n++
						continue
					}
					require.NoError(t, err)
					require.Equal(t, []vclock.Dot{dot}, vclock.Dots(reply.Record))
				}
				return n
			}
			require.Equal(t, inVersions, refused() == 0)
			require.True(t, r.guard.Found())

			var readWhileSuspended sync.Map
			tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
			require.NoError(t, err)
			fs.Add(vfs.Rule{Ops: vfs.OpRead, Match: func(_ vfs.Op, name string) bool {
				if !bytes.Contains(debug.Stack(), []byte("surveyGarbage")) { // the engine samples its tables on a timer
					readWhileSuspended.Store(filepath.Base(name), r.guard.Suspended())
				}
				return false
			}})
			require.NoError(t, r.guard.Quarantine(t.Context(), func() error { return r.Versions.Load(r.store) }))
			for _, table := range tables {
				info, err := os.Stat(table)
				suspended, read := readWhileSuspended.Load(filepath.Base(table))
				if table == path {
					require.Equal(t, false, suspended)
				} else if err != nil || info.Size() > 100_000 { // the guard reads the state of the versions
					require.False(t, read, table)
				}
			}
			before := r.ValuesLoaded()
			r.index()
			require.Less(t, int(r.ValuesLoaded()-before), len(latest)/5)
			require.Less(t, refused(), len(latest)/50)
			require.False(t, r.guard.Found())
		})
	}
}
