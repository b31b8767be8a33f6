package engine_test

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
)

var datasetFlag = flag.String("dataset", "", "data set `file` for TestBackupDamageRepairRestore and TestKillDuringLoad (default: generated pairs)")

// outage is a database "db" with a history, and the contents that it should have.
type outage struct {
	t       *testing.T
	rng     *rand.Rand
	clock   *testClock
	keys    []string // every key that was written, sorted
	want    map[string]string
	written map[[2]string]bool // every pair that was ever written
	closed  *vfs.Mem           // the files after a clean close
	killed  *vfs.Mem           // the files just before it, with obsolete ones that a reader pins
	tables  map[string]*manifest.Table
}

func (o *outage) options(fs vfs.FS) *engine.Options {
	opts := small(fs)
	opts.Clock, opts.MinBlobSize = o.clock, 1200
	if len(o.keys) > 10_000 {
		opts.MemtableSize = 1 << 20
	}
	return opts
}

// newOutage loads the pairs of src, and then applies rounds of overwrites, deletes, range deletes,
// TTLs and ingests. The last round is only in the WAL.
func newOutage(t *testing.T, seed uint64, src dataset.Source) *outage {
	o := &outage{
		t: t, rng: rand.New(rand.NewPCG(seed, 0)), clock: &testClock{now: time.UnixMilli(1_700_000_000_000)},
		want: map[string]string{}, written: map[[2]string]bool{}, closed: vfs.NewMem(), tables: map[string]*manifest.Table{},
	}
	var pairs []dataset.Pair
	for p, err := src.Next(); err != io.EOF; p, err = src.Next() {
		require.NoError(t, err)
		pairs, o.keys = append(pairs, p), append(o.keys, string(p.Key))
	}
	require.NoError(t, src.Close())
	slices.Sort(o.keys)
	o.keys = slices.Compact(o.keys)
	db := open(t, "db", o.options(o.closed).NoSurveys()) // the tests need tables in several levels
	for _, p := range pairs {
		o.put(db, string(p.Key), string(p.Value), 0)
	}
	require.NoError(t, db.Compact(nil, nil)) // zeroes the sequence numbers
	o.mutate(db, len(pairs)/4)
	o.ingest(db, "first")
	pin := db.NewIterator(nil)
	o.mutate(db, len(pairs)/4)
	require.NoError(t, db.Compact(nil, []byte(o.keys[len(o.keys)/2])))
	o.mutate(db, len(pairs)/8)
	flushAndWait(t, db)
	o.ingest(db, "second")
	waitIdle(t, db)
	for i := range 12 {
		key := o.keys[o.rng.IntN(len(o.keys))]
		o.put(db, key, fmt.Sprint("only in the WAL ", i), 0)
		if i%4 == 3 {
			require.NoError(t, db.Sync())
		}
	}
	o.clock.advance(time.Minute)
	db.CurrentVersion(func(v *manifest.Version) {
		for _, table := range slices.Concat(v.Levels[:]...) {
			o.tables[filename.Base(filename.Table, table.Num)] = table
		}
	})
	o.killed = o.closed.CrashKeepAll()
	require.NoError(t, pin.Close())
	require.NoError(t, db.Close())
	return o
}

func (o *outage) put(db *engine.DB, key, value string, ttl time.Duration) {
	require.NoError(o.t, db.Put([]byte(key), []byte(value), &engine.WriteOptions{Sync: engine.SyncNone, TTL: ttl}))
	o.want[key], o.written[[2]string{key, value}] = value, true
	if ttl == time.Second {
		delete(o.want, key) // it expires before the first read
	}
}

func (o *outage) mutate(db *engine.DB, n int) {
	unsynced := &engine.WriteOptions{Sync: engine.SyncNone}
	for range n {
		i := o.rng.IntN(len(o.keys) - 4)
		key, value := o.keys[i], fmt.Sprintf("%x ", o.rng.Uint64())
		switch p := o.rng.IntN(100); {
		case p < 20:
			require.NoError(o.t, db.Delete([]byte(key), unsynced))
			delete(o.want, key)
		case p < 25:
			require.NoError(o.t, db.DeleteRange([]byte(key), []byte(o.keys[i+3]), unsynced))
			for _, k := range o.keys[i : i+3] {
				delete(o.want, k)
			}
		case p < 40:
			o.put(db, key, value, []time.Duration{time.Second, time.Hour}[p%2])
		case p < 55:
			o.put(db, key, strings.Repeat(value, 100), 0)
		default:
			o.put(db, key, strings.Repeat(value, 10), 0)
		}
	}
}

// ingest overwrites and deletes some neighboring keys, one of which is in the memtable.
func (o *outage) ingest(db *engine.DB, value string) {
	keys := o.keys[o.rng.IntN(len(o.keys)-8):][:8]
	o.put(db, keys[0], "before "+value, 0)
	w, err := engine.NewTableWriter(value+".sst", &engine.Options{FS: o.closed})
	require.NoError(o.t, err)
	for _, key := range keys[:4] {
		require.NoError(o.t, w.Put([]byte(key), []byte(value)))
		o.want[key], o.written[[2]string{key, value}] = value, true
	}
	require.NoError(o.t, w.DeleteRange([]byte(keys[4]), []byte(keys[7])))
	for _, key := range keys[4:7] {
		delete(o.want, key)
	}
	require.NoError(o.t, w.Close())
	require.NoError(o.t, db.Ingest(value+".sst"))
}

// allPairs returns the contents of the database in dir.
func allPairs(t *testing.T, dir string, opts *engine.Options) map[string]string {
	t.Helper()
	db, err := engine.OpenReadOnly(dir, opts)
	require.NoError(t, err)
	defer db.Close()
	pairs := map[string]string{}
	it := db.NewIterator(nil)
	for ok := it.First(); ok; ok = it.Next() {
		pairs[string(it.Key())] = string(it.Value())
	}
	require.NoError(t, it.Close())
	return pairs
}

// requireCovered checks that the database in dir has only values that were written, and that each
// key with a wrong result lies in one of the ranges. It returns the number of such keys.
func (o *outage) requireCovered(t *testing.T, fs vfs.FS, dir string, ranges []engine.LostRange) (wrong int) {
	t.Helper()
	got := allPairs(t, dir, o.options(fs))
	for key, value := range got {
		if !o.written[[2]string{key, value}] {
			t.Fatalf("key %q has a value that was never written", key)
		}
	}
	for _, key := range o.keys {
		if got[key] == o.want[key] {
			continue
		}
		wrong++
		if !slices.ContainsFunc(ranges, func(l engine.LostRange) bool { return l.Contains([]byte(key)) }) {
			t.Fatalf("key %q is %.30q, want %.30q, but lies in none of %q", key, got[key], o.want[key], ranges)
		}
	}
	return wrong
}

// filesIn returns the contents of the regular files in dir and below it, by relative path.
func filesIn(t *testing.T, fs vfs.FS, dir string) map[string]string {
	names, err := fs.List(dir)
	require.NoError(t, err)
	files := map[string]string{}
	for _, name := range names {
		info, err := fs.Stat(path.Join(dir, name))
		require.NoError(t, err)
		if !info.IsDir() {
			files[name] = string(readFile(t, fs, path.Join(dir, name)))
			continue
		}
		for sub, content := range filesIn(t, fs, path.Join(dir, name)) {
			files[name+"/"+sub] = content
		}
	}
	return files
}

// matching returns the sorted names in dir that match pattern. There must be at least one.
func matching(t *testing.T, fs vfs.FS, dir, pattern string) []string {
	names, err := fs.List(dir)
	require.NoError(t, err)
	names = slices.DeleteFunc(names, func(name string) bool {
		ok, _ := path.Match(pattern, name)
		return !ok
	})
	require.NotEmpty(t, names, pattern)
	return names
}

// pick returns a file of the closed database that matches pattern.
func (o *outage) pick(pattern string) string {
	names := matching(o.t, o.closed, "db", pattern)
	if pattern == "*.sst" {
		names = slices.Sorted(maps.Keys(o.tables))
	}
	return names[o.rng.IntN(len(names))]
}

// harm is one way to damage a file. It returns the new contents, or nil to remove the file.
type harm func(rng *rand.Rand, b []byte) []byte

func flipAt(b []byte, i int) []byte {
	b[i] ^= 0x10
	return b
}

var harms = map[string]harm{
	"flip":     func(rng *rand.Rand, b []byte) []byte { return flipAt(b, rng.IntN(len(b))) },
	"flip end": func(rng *rand.Rand, b []byte) []byte { return flipAt(b, len(b)-1-rng.IntN(min(len(b), 200))) },
	"zero": func(rng *rand.Rand, b []byte) []byte {
		i := rng.IntN(len(b))
		clear(b[i:min(len(b), i+4096)])
		return b
	},
	"truncate": func(rng *rand.Rand, b []byte) []byte { return b[:rng.IntN(len(b))] },
	"remove":   func(*rand.Rand, []byte) []byte { return nil },
}

// harmFile replaces a file by a damaged one, and reports whether that has changed it.
func harmFile(t *testing.T, fs vfs.FS, name string, rng *rand.Rand, h harm) (changed bool) {
	was := readFile(t, fs, name)
	b := h(rng, bytes.Clone(was))
	require.NoError(t, fs.Remove(name))
	if b != nil {
		f, err := fs.Create(name, vfs.Buffered)
		require.NoError(t, err)
		_, err = f.WriteAt(b, 0)
		require.NoError(t, err)
		require.NoError(t, f.Sync())
		require.NoError(t, f.Close())
	}
	require.NoError(t, fs.SyncDir(path.Dir(name)))
	return b == nil || !bytes.Equal(b, was)
}

// onDisk copies the files in dir to a temporary directory of the operating system.
func onDisk(t *testing.T, fs vfs.FS, dir string) string {
	to := t.TempDir()
	for name, content := range filesIn(t, fs, dir) {
		require.NoError(t, os.MkdirAll(path.Dir(path.Join(to, name)), 0o777))
		require.NoError(t, os.WriteFile(path.Join(to, name), []byte(content), 0o666))
	}
	return to
}

// interruptions runs op once on a copy of base, and returns every step-th of the states in which a
// power failure before one of its file operations could leave the files.
func interruptions(t *testing.T, base *vfs.Mem, step int, op func(fs vfs.FS) error) (images []*vfs.Mem) {
	mem, rng, n := base.CrashKeepAll(), rand.New(rand.NewPCG(1, 0)), 0
	fault := vfs.NewFault(mem)
	fault.Add(vfs.Rule{Ops: vfs.OpCreate | vfs.OpSync | vfs.OpSyncDir | vfs.OpRename | vfs.OpRemove | vfs.OpLink, Match: func(vfs.Op, string) bool {
		n++
		if n%step == 0 {
			images = append(images, mem.Crash(rng))
		}
		return false
	}})
	require.NoError(t, op(fault))
	require.NotEmpty(t, images)
	return images
}

// shortStep returns the step with which a test samples its cases: n with -short, and otherwise 1.
func shortStep(n int) int {
	if testing.Short() {
		return n
	}
	return 1
}
