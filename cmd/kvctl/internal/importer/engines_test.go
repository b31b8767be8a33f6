package importer

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	pebble1 "github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/v2"
	"github.com/dgraph-io/badger/v4"
	"github.com/stretchr/testify/require"
	"github.com/syndtr/goleveldb/leveldb"
	"github.com/syndtr/goleveldb/leveldb/util"
	bolt "go.etcd.io/bbolt"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// store is a source database that is open for writing. flush moves the data into tables.
type store struct {
	put          func(key, value []byte) error
	del          func(key []byte) error
	flush, close func() error
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// stores has a function for each engine that opens or creates a database in dir.
var stores = map[string]func(dir string) store{
	"goleveldb": func(dir string) store {
		db := must(leveldb.OpenFile(dir, nil))
		return store{
			func(k, v []byte) error { return db.Put(k, v, nil) }, func(k []byte) error { return db.Delete(k, nil) },
			func() error { return db.CompactRange(util.Range{}) }, db.Close,
		}
	},
	"pebble1":        func(dir string) store { return pebble1Store(dir, pebble1.FormatDefault) },
	"pebble1-newest": func(dir string) store { return pebble1Store(dir, pebble1.FormatNewest) },
	"pebble2":        func(dir string) store { return pebble2Store(dir, pebble.FormatDefault) },
	"pebble2-newest": func(dir string) store { return pebble2Store(dir, pebble.FormatNewest) },
	"badger": func(dir string) store {
		db := must(badger.Open(badgerOptions(dir)))
		return store{
			func(k, v []byte) error { return db.Update(func(txn *badger.Txn) error { return txn.Set(k, v) }) },
			func(k []byte) error { return db.Update(func(txn *badger.Txn) error { return txn.Delete(k) }) },
			func() error {
				check(db.Close())
				db = must(badger.Open(badgerOptions(dir)))
				return nil
			},
			func() error { return db.Close() },
		}
	},
	"bbolt": func(dir string) store {
		db := must(bolt.Open(filepath.Join(dir, "bolt.db"), 0o600, &bolt.Options{NoSync: true}))
		update := func(do func(*bolt.Bucket) error) error {
			return db.Update(func(tx *bolt.Tx) error { return do(must(tx.CreateBucketIfNotExists([]byte("default")))) })
		}
		return store{
			func(k, v []byte) error { return update(func(b *bolt.Bucket) error { return b.Put(k, v) }) },
			func(k []byte) error { return update(func(b *bolt.Bucket) error { return b.Delete(k) }) },
			func() error { return nil }, db.Close,
		}
	},
	"cambium": func(dir string) store {
		db := must(engine.Open(dir, &engine.Options{Sync: engine.SyncNone}))
		return store{
			func(k, v []byte) error { return db.Put(k, v, nil) },
			func(k []byte) error { return errors.Join(db.Delete(k, nil), db.Sync()) }, db.Flush, db.Close,
		}
	},
}

func pebble1Store(dir string, format pebble1.FormatMajorVersion) store {
	db := must(pebble1.Open(dir, &pebble1.Options{FormatMajorVersion: format, Logger: pebbleLogger{}}))
	return store{
		func(k, v []byte) error { return db.Set(k, v, pebble1.NoSync) },
		func(k []byte) error { return db.Delete(k, pebble1.Sync) }, db.Flush, db.Close,
	}
}

func pebble2Store(dir string, format pebble.FormatMajorVersion) store {
	db := must(pebble.Open(dir, &pebble.Options{FormatMajorVersion: format, Logger: pebbleLogger{}}))
	return store{
		func(k, v []byte) error { return db.Set(k, v, pebble.NoSync) },
		func(k []byte) error { return db.Delete(k, pebble.Sync) }, db.Flush, db.Close,
	}
}

// badgerOptions keeps the files small, and puts values of 1 KiB or more in the value log.
func badgerOptions(dir string) badger.Options {
	return badger.DefaultOptions(dir).WithLogger(nil).WithMemTableSize(1 << 20).WithValueThreshold(1 << 10).
		WithValueLogFileSize(1 << 20).WithBlockCacheSize(1 << 20)
}

// fill writes one set of pairs to tables and a second one only to the WAL, and returns the result.
// It ends with a delete, which syncs the WAL.
func fill(s store) map[string]string {
	want := map[string]string{}
	for round := 1; round <= 2; round++ {
		for i := range 60 {
			key := fmt.Sprintf("key-%03d", i*round)
			want[key] = strings.Repeat(fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, i, round))), i%20*2)
			check(s.put([]byte(key), []byte(want[key])))
		}
		if round == 1 {
			check(s.flush())
		}
	}
	delete(want, "key-007")
	check(s.del([]byte("key-007")))
	return want
}

// filled returns the result of fill without writing anything.
func filled() map[string]string {
	return fill(store{put: func(_, _ []byte) error { return nil }, del: func([]byte) error { return nil }, flush: func() error { return nil }})
}

// TestMain runs the child processes of startChild.
func TestMain(m *testing.M) {
	wait := func() {
		fmt.Println("ready")
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}
	switch role := os.Getenv("IMPORTER_TEST_CHILD"); role {
	case "":
		os.Exit(m.Run())
	case "import":
		must(Import(context.Background(), os.Args[1], os.Args[2], atPhase("verify", wait)))
	default:
		s := stores[role](os.Args[1])
		defer s.close() // keeps the lock file from being garbage collected
		fill(s)
		wait()
	}
}

// startChild starts a process that fills a store, or that imports up to the verification. The
// process then waits until the result of startChild kills it with SIGKILL.
func startChild(t *testing.T, role string, args ...string) (kill func()) {
	cmd := exec.Command(must(os.Executable()), args...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "IMPORTER_TEST_CHILD="+role), os.Stderr
	must(cmd.StdinPipe())
	out := must(cmd.StdoutPipe())
	require.NoError(t, cmd.Start())
	kill = func() { _, _ = cmd.Process.Kill(), cmd.Wait() }
	t.Cleanup(kill)
	_, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	return kill
}

// atPhase returns options that call do at the start of a phase.
func atPhase(phase string, do func()) Options {
	return Options{StartPhase: func(p, _ string, _ int64) *cli.Progress {
		if p == phase {
			do()
		}
		return nil
	}}
}

// closedSource returns a directory that fill has written and its engine has closed.
func closedSource(t *testing.T, name string) string {
	dir := t.TempDir()
	s := stores[name](dir)
	fill(s)
	require.NoError(t, s.close())
	return dir
}

// crashedSource is like closedSource, but the engine is killed.
func crashedSource(t *testing.T, name string) string {
	dir := t.TempDir()
	startChild(t, name, dir)()
	return dir
}

// treeState returns the mode, the modification time and the hash of everything in root.
func treeState(root string) map[string]string {
	state := map[string]string{}
	check(filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		check(err)
		info := must(d.Info())
		state[path] = fmt.Sprint(info.Mode(), info.ModTime())
		if !d.IsDir() {
			state[path] += fmt.Sprintf(" %x", sha256.Sum256(must(os.ReadFile(path))))
		}
		return nil
	}))
	return state
}

// tryImport imports into a new directory. It checks that the source does not change, and that a
// failure leaves nothing behind.
func tryImport(t *testing.T, from string, opts Options) (to string, _ *Result, _ error) {
	t.Helper()
	to = filepath.Join(t.TempDir(), "new")
	before := treeState(from)
	result, err := Import(t.Context(), from, to, opts)
	require.Equal(t, before, treeState(from), "the source changed")
	if err != nil {
		require.NoDirExists(t, to)
	}
	return to, result, err
}

// requireImport checks that importing from gives a default family with the pairs in want.
func requireImport(t *testing.T, from string, want map[string]string) *Result {
	t.Helper()
	to, result, err := tryImport(t, from, Options{})
	require.NoError(t, err)
	got := contents(to)[defaultFamily]
	require.Equal(t, len(want), len(got))
	for key, value := range want {
		imported, ok := got[key]
		require.True(t, ok && imported == value, "key %.64q", key)
	}
	require.EqualValues(t, len(want), result.Pairs)
	return result
}

// requireRefusal checks that importing from fails with an error that is kind and contains text.
func requireRefusal(t *testing.T, from string, kind error, text string) {
	t.Helper()
	_, _, err := tryImport(t, from, Options{})
	require.ErrorIs(t, err, kind)
	require.ErrorContains(t, err, text)
	t.Log(err)
}

// contents returns the pairs of each column family of a database.
func contents(dir string) map[string]map[string]string {
	db := must(engine.OpenReadOnly(dir, nil))
	defer db.Close()
	families := map[string]map[string]string{}
	for _, name := range db.Families() {
		families[name] = map[string]string{}
		var err error
		for key, value := range must(db.Family(name)).All(&engine.IterOptions{Err: &err}) {
			families[name][string(key)] = string(value)
		}
		check(err)
	}
	return families
}

// lastFile returns the last path that matches pattern in dir.
func lastFile(dir, pattern string) string {
	paths := must(filepath.Glob(filepath.Join(dir, pattern)))
	return paths[len(paths)-1]
}

// editFile replaces the contents of a file with the result of edit.
func editFile(path string, edit func([]byte) []byte) {
	check(os.WriteFile(path, edit(must(os.ReadFile(path))), 0o600))
}

// flip returns an edit that flips one bit. A negative offset counts from the end.
func flip(offset int) func([]byte) []byte {
	return func(b []byte) []byte {
		b[(offset+len(b))%len(b)] ^= 0x40
		return b
	}
}
