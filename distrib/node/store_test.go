package node

import (
	"bytes"
	"errors"
	"math"
	"math/rand/v2"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

func TestEngineStore(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	storetest.Run(t, func(t *testing.T) (core.Store, storetest.Faults) {
		var mem *vfs.Mem
		var s store
		open := func(disk *vfs.Mem) core.Store {
			if s != nil {
				_ = s.Close() // its disk may be full
			}
			mem = disk
			mem.SetCapacity(-1)
			opts := (&Config{Memory: engine.MinMemoryBudget}).engineOptions()
			opts.FS = mem
			opened, err := openEngineStore(t.Context(), "db", opts, func() { t.Error("a crash has corrupted the store") })
			require.NoError(t, err)
			s = opened
			return s
		}
		t.Cleanup(func() { _ = s.Close() }) // its disk may be full
		return open(vfs.NewMem()), storetest.Faults{
			Crash: func() core.Store { return open(mem.Crash(rng)) },
			DropTail: func(tag []byte) (core.Store, bool) {
				open(tearWAL(t, mem.CrashLoseUnsynced(), tag))
				return s, mem.Remove(filename.Path("db", filename.DroppedTail, 0)) == nil
			},
			SetFull: func(full bool) {
				if full {
					mem.SetCapacity(0)
					return
				}
				mem.SetCapacity(-1) // the engine replaces a failed WAL in the background
				require.Eventually(t, func() bool { return s.Apply(nil, core.SyncNow) == nil }, time.Minute, time.Millisecond)
			},
		}
	})
}

// tearWAL damages the record that has tag, and zeroes the rest of its segment. The disk then looks
// as if that record had been the last one before the crash.
func tearWAL(t *testing.T, disk *vfs.Mem, tag []byte) *vfs.Mem {
	disk.SetCapacity(-1)
	names, err := disk.List("db")
	require.NoError(t, err)
	for _, name := range names {
		if path.Ext(name) != ".log" {
			continue
		}
		log, err := vfs.ReadFile(disk, path.Join("db", name), math.MaxInt32)
		require.NoError(t, err)
		if at := bytes.Index(log, tag); at >= 0 {
			f, err := disk.OpenReadWrite(path.Join("db", name), vfs.Buffered)
			require.NoError(t, err)
			_, err = f.WriteAt(make([]byte, len(log)-at), int64(at))
			require.NoError(t, errors.Join(err, f.Sync(), f.Close()))
		}
	}
	return disk
}

// TestLargeBatchesWait checks that only large batches wait for others, and that the wait ends.
func TestLargeBatchesWait(t *testing.T) {
	opened, err := openEngineStore(t.Context(), "db", engine.Options{FS: vfs.NewMem(), MemoryBudget: 64 << 20, MaxStall: 10 * time.Millisecond}, func() {})
	require.NoError(t, err)
	defer func() { require.NoError(t, opened.Close()) }()
	s := opened.(*engineStore)
	put := func(n int) error {
		return s.Apply([]core.Op{{Key: []byte("k"), Value: make([]byte, n)}}, core.SyncLater)
	}

	require.True(t, s.copying.TryAcquire(maxLargeBatchBytes))
	require.NoError(t, put(100))
	require.ErrorIs(t, put(2<<20), engine.ErrStalled)
	s.copying.Release(maxLargeBatchBytes)
	require.NoError(t, put(2<<20))
	require.True(t, s.copying.TryAcquire(maxLargeBatchBytes))
}
