package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

var allPolicies = []engine.Compaction{engine.Leveled, engine.Tiered}

// flipByte inverts one byte of a file in the directory "db". at maps the file's size to the offset.
func flipByte(t *testing.T, fs vfs.FS, name string, at func(size int64) int64) {
	name = "db/" + name
	fileDamage{name, at(int64(len(contentsOf(t, fs, name)))), 0xff}.apply(t, fs)
}

func inData(size int64) int64   { return size / 3 }
func inFooter(size int64) int64 { return size - 3 }

// damageFixture is a database with a model of its contents and a record of its reports.
type damageFixture struct {
	*engine.DB
	t     *testing.T
	fs    *vfs.Mem
	opts  *engine.Options
	rng   *rand.Rand
	model map[string][]byte

	mu      sync.Mutex // guards the fields below
	reports []engine.CorruptionInfo
	log     bytes.Buffer
}

const fixtureKeys = 400

func fixtureKey(i int) []byte { return fmt.Appendf(nil, "k%04d", i) }

func newDamageFixture(t *testing.T, policy engine.Compaction) *damageFixture {
	f := &damageFixture{t: t, fs: vfs.NewMem(), rng: rand.New(rand.NewSource(1)), model: map[string][]byte{}}
	f.opts = small(f.fs)
	f.opts.Compaction, f.opts.Sync, f.opts.Compression, f.opts.VerifyRate = policy, engine.SyncNone, engine.NoCompression, -1
	f.opts.Logger = slog.New(slog.NewTextHandler(f, &slog.HandlerOptions{Level: slog.LevelError}))
	f.opts.Events = &engine.Events{Corruption: func(c engine.CorruptionInfo) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.reports = append(f.reports, c)
	}}
	f.DB = open(t, "db", f.opts)
	t.Cleanup(func() { f.Close() })
	return f
}

func (f *damageFixture) Write(p []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.log.Write(p)
}

// reopen closes the database, calls between and opens it again, with no reports.
func (f *damageFixture) reopen(between func()) {
	require.NoError(f.t, f.Close())
	between()
	f.reports = nil
	f.log.Reset()
	f.DB = open(f.t, "db", f.opts)
}

// flush writes a table with every step-th key from first on, and waits for the compactions.
func (f *damageFixture) flush(first, step, valueBytes int) {
	for i := first; i < fixtureKeys; i += step {
		value := make([]byte, valueBytes)
		f.rng.Read(value)
		f.model[string(fixtureKey(i))] = value
		require.NoError(f.t, f.Put(fixtureKey(i), value, nil))
	}
	f.idle()
}

func (f *damageFixture) idle() {
	require.NoError(f.t, f.Flush())
	require.NoError(f.t, f.WaitIdle(context.Background()))
}

// newest returns the names of the newest table and the newest blob file.
func (f *damageFixture) newest() (table, blob string) {
	f.CurrentVersion(func(v *manifest.Version) {
		table = filename.Base(filename.Table, slices.Concat(v.Levels[:]...)[0].Num)
		for num := range v.Blobs {
			blob = max(blob, filename.Base(filename.Blob, num))
		}
	})
	return table, blob
}

// unreadable compares every key with the model, and returns the keys that fail with ErrCorruption.
// A scan in either direction must match the model too, until it fails.
func (f *damageFixture) unreadable() (keys []string) {
	var live []string
	for i := range fixtureKeys {
		key := string(fixtureKey(i))
		value, err := f.Get([]byte(key))
		want, ok := f.model[key]
		if ok {
			live = append(live, key)
		}
		if errors.Is(err, engine.ErrCorruption) {
			keys = append(keys, key)
		} else if ok != (err == nil) || !bytes.Equal(want, value) {
			f.t.Fatalf("Get(%s) = %x, %v; want %x", key, value, err, want)
		}
	}
	for _, backward := range []bool{false, true} {
		it := f.NewIterator(nil)
		step, n := it.Next, 0
		if backward {
			step = it.Prev
			slices.Reverse(live)
		}
		for ; step(); n++ {
			if string(it.Key()) != live[n] || !bytes.Equal(it.Value(), f.model[live[n]]) {
				f.t.Fatalf("scan returned %s=%x, want %s=%x", it.Key(), it.Value(), live[n], f.model[live[n]])
			}
		}
		if err := it.Close(); err != nil || n < len(live) {
			require.ErrorIs(f.t, err, engine.ErrCorruption)
		}
	}
	return keys
}

// reported checks that name is the only damaged file, and was reported exactly once in every way.
func (f *damageFixture) reported(name string) engine.CorruptionInfo {
	f.t.Helper()
	metrics := f.Metrics().Corruptions
	f.mu.Lock()
	defer f.mu.Unlock()
	require.Len(f.t, f.reports, 1)
	require.Equal(f.t, name, f.reports[0].File)
	require.ErrorIs(f.t, f.reports[0].Err, engine.ErrCorruption)
	require.Equal(f.t, f.reports, metrics)
	require.Equal(f.t, 1, strings.Count(f.log.String(), "level=ERROR"), f.log.String())
	require.Contains(f.t, f.log.String(), name)
	return f.reports[0]
}

// TestDamageDoesNotWedge damages one file and then keeps overwriting its key range.
func TestDamageDoesNotWedge(t *testing.T) {
	for i, c := range []struct {
		name              string
		flushes, valBytes int // written on top of a full last level; the newest file is damaged
		blob              bool
		at                func(int64) int64
	}{
		{"last level", 0, 0, false, inData},
		{"L0", 2, 100, false, inData},
		{"L0 with blob references", 2, 400, false, func(int64) int64 { return 10 }},
		{"footer", 2, 400, false, inFooter},
		{"middle level", 13, 100, false, inData},
		{"blob", 1, 400, true, inData},
		{"blob footer", 1, 400, true, func(size int64) int64 { return size - 10 }},
	} {
		for p, policy := range allPolicies {
			if (testing.Short() && p != (i+1)%len(allPolicies) && c.name != "middle level") || (c.name == "middle level" && policy != engine.Tiered) {
				continue
			}
			t.Run(c.name+"/"+policy.String(), func(t *testing.T) {
				f := newDamageFixture(t, policy)
				f.flush(0, 1, 280)
				require.NoError(t, f.Compact(nil, nil))
				for n := 0; n < c.flushes && (n == 0 || f.Metrics().Levels[0].Tables > 0); n++ {
					f.flush(0, 4, c.valBytes)
				}
				name, blob := f.newest()
				if c.blob {
					name = blob
				}
				f.reopen(func() { flipByte(t, f.fs, name, c.at) })
				overwrite := func() {
					for n := range 18 {
						f.flush(n%8*4, 37, 20) // leaves some keys of every block
						require.Less(t, f.Metrics().Levels[0].Tables, 14)
					}
				}
				overwrite()
				bad := f.unreadable()
				require.NotEmpty(t, bad)
				if !strings.Contains(c.name, "footer") {
					require.Less(t, len(bad), fixtureKeys/3)
				}
				f.reported(name)
				f.reopen(func() {})
				overwrite()
				err := f.Compact(nil, nil)
				if !c.blob {
					require.ErrorIs(t, err, engine.ErrCorruption)
				}
				require.Equal(t, bad, f.unreadable())
				info := f.reported(name)

				snap := f.NewSnapshot()
				require.NoError(t, f.DeleteRange(info.Lower, info.Upper, nil))
				for key := range f.model {
					if key >= string(info.Lower) && key < string(info.Upper) {
						delete(f.model, key)
					}
				}
				f.flush(3, 50, 20)
				_, err = snap.Get([]byte(bad[0]))
				require.ErrorIs(t, err, engine.ErrCorruption)
				require.NoError(t, snap.Close())
				f.idle()
				require.Zero(t, countFiles(t, f.fs, name))
				require.Empty(t, f.Metrics().Corruptions)
				require.Empty(t, f.unreadable())
				require.NoError(t, f.Compact(nil, nil))
				require.NoError(t, f.Verify(context.Background()))
			})
		}
	}
}

// TestBlobGCAvoidsDamage makes garbage collection meet a damaged value.
func TestBlobGCAvoidsDamage(t *testing.T) {
	f := newDamageFixture(t, engine.Leveled)
	f.flush(0, 4, 400)
	_, name := f.newest()
	f.reopen(func() { flipByte(t, f.fs, name, func(size int64) int64 { return size - 200 }) }) // key 396
	for range 6 {
		f.flush(0, 8, 400)
		f.flush(4, 16, 400)
	}
	f.reported(name)
	require.Equal(t, []string{"k0396"}, f.unreadable())
	require.Less(t, f.Metrics().Space.Blobs, int64(200_000), "the other files must still be collected")
	require.NoError(t, f.Delete(fixtureKey(396), nil))
	f.flush(12, 16, 20)
	require.NoError(t, f.Compact(nil, nil))
	f.idle()
	require.Zero(t, countFiles(t, f.fs, name))
}

// TestCompactBesideDamage compacts a range that shares its L0 tables with a damaged one.
func TestCompactBesideDamage(t *testing.T) {
	f := newDamageFixture(t, engine.Leveled)
	f.flush(0, 1, 100)
	require.NoError(t, f.Compact(nil, nil))
	name, _ := f.newest()
	require.NoError(t, f.Put([]byte("z"), make([]byte, 200), nil))
	require.NoError(t, f.Compact([]byte("z"), nil))
	f.reopen(func() { flipByte(t, f.fs, name, inData) })
	require.NoError(t, f.Delete([]byte("z"), nil))
	require.NotEmpty(t, f.unreadable())
	f.flush(0, 50, 20)
	require.NoError(t, f.Compact([]byte("y"), nil))
	f.reported(name)
	f.CurrentVersion(func(v *manifest.Version) {
		for level := range v.Levels {
			require.Empty(t, v.Overlaps(level, []byte("y"), nil))
		}
	})

	// A table that reads correctly again is no longer skipped.
	require.ErrorIs(t, f.Compact(nil, nil), engine.ErrCorruption)
	flipByte(t, f.fs, name, inData)
	require.NoError(t, f.Compact(nil, nil))
	require.Empty(t, f.Metrics().Corruptions)
	require.Empty(t, f.unreadable())
}

// TestFileLostWhileOpen removes or truncates a table that has no descriptor.
func TestFileLostWhileOpen(t *testing.T) {
	for _, length := range []int64{-1, 100} {
		f := newDamageFixture(t, engine.Leveled)
		f.flush(0, 1, 100)
		name, _ := f.newest()
		f.flush(0, 399, 20)
		f.opts.MaxOpenFiles = 1
		f.reopen(func() {})
		_, err := f.Get(fixtureKey(0))
		require.NoError(t, err)
		fileDamage{"db/" + name, length, 0}.apply(t, f.fs)
		for range 10 {
			f.flush(0, 399, 20)
		}
		require.Len(t, f.unreadable(), fixtureKeys-2)
		f.reported(name)
		require.NoError(t, f.Close())
		_, err = engine.Open("db", f.opts)
		require.ErrorIs(t, err, engine.ErrCorruption)
	}
}

// badSectorFS fails the reads of one file that touch the bytes [from, to).
type badSectorFS struct {
	vfs.FS
	name     string
	from, to int64
}

type badSectorFile struct {
	vfs.File
	fs badSectorFS
}

func (b badSectorFS) Open(name string, mode vfs.Mode) (vfs.File, error) {
	f, err := b.FS.Open(name, mode)
	if err != nil || path.Base(name) != b.name {
		return f, err
	}
	return badSectorFile{f, b}, nil
}

func (f badSectorFile) ReadAt(p []byte, off int64) (int, error) {
	if off < f.fs.to && off+int64(len(p)) > f.fs.from {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(p, off)
}

// TestBadSector checks that EIO in a part of a table is damage, but EIO in all of it is not.
func TestBadSector(t *testing.T) {
	f := newDamageFixture(t, engine.Leveled)
	f.flush(0, 1, 280)
	require.NoError(t, f.Compact(nil, nil))
	name, _ := f.newest()
	f.reopen(func() { f.opts.FS = badSectorFS{f.fs, name, 40_000, 40_001} })
	for range 10 {
		f.flush(0, 399, 20)
	}
	f.reported(name)
	require.InDelta(t, 30, len(f.unreadable()), 25)
	require.ErrorIs(t, f.Verify(t.Context()), engine.ErrCorruption)

	require.NoError(t, f.Close())
	f.opts.FS = badSectorFS{f.fs, name, 0, 1 << 30}
	_, err := engine.Open("db", f.opts)
	require.ErrorIs(t, err, syscall.EIO)
	require.NotErrorIs(t, err, engine.ErrCorruption)
}
