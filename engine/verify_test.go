package engine_test

import (
	"context"
	"errors"
	"math/rand"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestVerifyFindsDamage damages each kind of file under an open database whose data is all cached.
func TestVerifyFindsDamage(t *testing.T) {
	ctx := context.Background()
	for _, c := range []struct {
		pattern string
		at      func(int64) int64
	}{
		{"*.sst", inData}, {"*.sst", inFooter}, {"*.blob", inData}, {"*.blob", inFooter},
		{"MANIFEST-*", inData}, {"MANIFEST-*", inFooter}, {"CURRENT", inFooter},
		{"*.log", func(int64) int64 { return 10 }}, {"*.log", func(int64) int64 { return 6000 }},
	} {
		t.Run(c.pattern, func(t *testing.T) {
			f := newDamageFixture(t, engine.Leveled)
			f.flush(0, 8, 400)
			f.model["k0001"] = make([]byte, 10_000)
			require.NoError(t, f.Put([]byte("k0001"), f.model["k0001"], nil))
			require.Empty(t, f.unreadable())
			require.NoError(t, f.Verify(ctx))
			name := path.Base(slices.Max(filesLike(t, f.fs, "db", c.pattern)))
			if c.pattern == "*.log" {
				require.NoError(t, f.Put([]byte("k0001"), f.model["k0001"], &engine.WriteOptions{Sync: engine.SyncPerWrite}))
			}
			flipByte(t, f.fs, name, c.at)
			for range 2 {
				err := f.Verify(ctx)
				require.ErrorIs(t, err, engine.ErrCorruption)
				require.ErrorContains(t, err, name)
			}
			if info := f.reported(name); info.Lower == nil {
				f.reopen(func() {}) // Close has replaced the log
			} else {
				flipByte(t, f.fs, name, c.at)
			}
			require.NoError(t, f.Verify(ctx))
			require.Empty(t, f.Metrics().Corruptions)
			require.Empty(t, f.unreadable())
		})
	}
}

// TestVerifyBesideWriter runs Verify during flushes, compactions, hole punching and WAL recycling,
// before and after a crash has lost the positions of the holes.
func TestVerifyBesideWriter(t *testing.T) {
	mem, writes := vfs.NewMem(), 1500
	if testing.Short() {
		writes = 150
	}
	for range 2 {
		fault := vfs.NewFault(mem)
		punched := fault.Add(vfs.Rule{Ops: vfs.OpPunchHole})
		opts := small(fault)
		opts.Sync, opts.VerifyRate, opts.MaxOpenFiles, opts.Compression = engine.SyncNone, -1, 3, engine.NoCompression
		opts.LimitReaders()
		db := open(t, "db", opts)
		var stop atomic.Bool
		var wg sync.WaitGroup
		verified := make(chan struct{}, 1)
		wg.Go(func() {
			for !stop.Load() {
				if err := db.Verify(context.Background()); err != nil {
					t.Error(err)
				}
				verified <- struct{}{}
			}
		})
		rng := rand.New(rand.NewSource(1))
		for i := range writes {
			require.NoError(t, db.Put(fixtureKey(rng.Intn(30)), make([]byte, 18_000+rng.Intn(4000)), nil))
			if i%15 == 0 {
				<-verified
			}
		}
		stop.Store(true)
		go func() {
			wg.Wait()
			close(verified)
		}()
		for range verified {
		}
		require.NoError(t, db.WaitIdle(context.Background()))
		require.Positive(t, punched.Calls())
		require.NoError(t, db.Verify(context.Background()))
		mem = mem.CrashLoseUnsynced()
		require.NoError(t, db.Close())
	}
}

// TestVerifyIsLimitedAndStops uses a rate at which Verify would take days, so it can only be
// stopped.
func TestVerifyIsLimitedAndStops(t *testing.T) {
	fault := vfs.NewFault(vfs.NewMem())
	opts := small(fault)
	opts.VerifyRate = 1
	db := open(t, "db", opts)
	require.NoError(t, db.Put([]byte("k"), make([]byte, 50_000), nil))
	require.NoError(t, db.Flush())
	ctx, cancel := context.WithCancel(context.Background())
	for _, c := range []struct {
		ctx  context.Context
		stop func()
		want error
	}{{ctx, cancel, context.Canceled}, {context.Background(), func() { db.Close() }, engine.ErrClosed}} {
		reading, result := make(chan struct{}), make(chan error)
		var once sync.Once
		fault.Add(vfs.Rule{Ops: vfs.OpRead, Match: func(vfs.Op, string) bool {
			once.Do(func() { close(reading) })
			return false
		}})
		go func() { result <- db.Verify(c.ctx) }()
		<-reading
		require.NoError(t, db.Put([]byte("k"), nil, nil))
		c.stop()
		require.ErrorIs(t, <-result, c.want)
	}
	require.ErrorIs(t, db.Verify(context.Background()), engine.ErrClosed)
}

// TestVerifyFromResumes reopens the database so often that no call can read a whole file at the
// rate limit. The pass must still reach the damage in the last file.
func TestVerifyFromResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const files, fileBytes, rate = 3, 2 << 20, 512 << 10
		mem := vfs.NewMem()
		opts := &engine.Options{FS: mem, VerifyRate: rate, Compression: engine.NoCompression}
		db := open(t, "db", opts)
		for i := range files {
			require.NoError(t, db.Put(fixtureKey(i), make([]byte, fileBytes), nil))
			require.NoError(t, db.Flush())
		}
		var position engine.VerifyPosition
		finish := func() (calls int, err error) {
			for err = context.DeadlineExceeded; errors.Is(err, context.DeadlineExceeded); calls++ {
				require.Less(t, calls, 2*files*fileBytes/rate)
				require.NoError(t, db.Close())
				db = open(t, "db", opts)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				err = db.VerifyFrom(ctx, position, func(p engine.VerifyPosition) { position = p })
				cancel()
			}
			return calls, err
		}
		name := path.Base(slices.Max(filesLike(t, mem, "db", "*.blob")))
		flipByte(t, mem, name, inData)
		for range 2 {
			_, err := finish()
			require.ErrorContains(t, err, name)
		}
		flipByte(t, mem, name, inData)
		require.NoError(t, db.Put(fixtureKey(files), make([]byte, fileBytes), nil))
		require.NoError(t, db.Flush())
		calls, err := finish()
		require.NoError(t, err)
		require.Equal(t, 1, calls, "the pass leaves out the finished files and the new one")
		require.NoError(t, db.Close())
	})
}
