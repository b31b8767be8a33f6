package engine_test

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// createHookFS calls onCreate before it creates a file.
type createHookFS struct {
	engine.FS
	onCreate func(name string)
}

func (h createHookFS) Create(name string, mode engine.IOMode) (engine.File, error) {
	h.onCreate(name)
	return h.FS.Create(name, mode)
}

// filesBelow returns the contents of all files below dir, by path.
func filesBelow(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir+"/", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(name)
		files[name] = string(b)
		return err
	}))
	return files
}

func requireStored(t *testing.T, dir string, fsys engine.FS, want string) {
	t.Helper()
	db, err := engine.OpenReadOnly(dir, small(fsys))
	require.NoError(t, err)
	require.Equal(t, want, content(t, db, nil))
	require.NoError(t, db.Close())
}

// TestPathChangesMeaning makes the path of an open database refer to another one. Both use the same
// wrapped FS.
func TestPathChangesMeaning(t *testing.T) {
	cases := []struct {
		name, dir string
		change    func() error
		movedTo   string // the first database's path afterwards; empty if it is gone
	}{
		{"chdir", "db", func() error { return os.Chdir("b") }, "../db"},
		{"chdir from the database", ".", func() error { return os.Chdir("../b") }, "../a"},
		{"rename", "a/db/", func() error { return os.Rename("a/db", "b/moved") }, "b/moved"},
		{"rename a parent", "./a//db", func() error { return os.Rename("a", "c") }, "c/db"},
		{"swap a link", "link/db", func() error {
			os.Remove("link")
			return os.Symlink("b", "link")
		}, "a/db"},
		{"remove", "db", func() error { return os.RemoveAll("db") }, ""},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			require.NoError(t, os.Mkdir("a", 0o755))
			require.NoError(t, os.Mkdir("b", 0o755))
			require.NoError(t, os.Symlink("a", "link"))
			if c.dir == "." {
				t.Chdir("a")
			}
			var creates atomic.Int64
			fsys := createHookFS{engine.NewOSFS(nil), func(string) { creates.Add(1) }}
			opts := small(fsys)
			opts.MaxOpenFiles = 1 // reads have to reopen tables
			first := open(t, c.dir, opts)
			for _, pair := range []string{"a=1", "b=1"} {
				put(t, first, pair)
				require.NoError(t, first.Flush())
			}
			reader, err := engine.OpenReadOnly(c.dir, opts)
			require.NoError(t, err)

			require.NoError(t, c.change())
			second := open(t, c.dir, opts)
			for _, pair := range []string{"a=2", "b=2"} {
				put(t, second, pair)
				require.NoError(t, second.Flush())
			}
			require.NoError(t, second.Close())
			before, createsBefore := filesBelow(t, c.dir), creates.Load()

			if c.movedTo == "" {
				_ = first.Put([]byte("c"), []byte("1"), nil)
				require.Error(t, first.Flush())
				_, _ = reader.Close(), first.Close()
			} else {
				require.Equal(t, "a=1 b=1", content(t, reader, nil))
				require.NoError(t, reader.Close())
				_, err = engine.Open(c.movedTo, opts)
				require.ErrorIs(t, err, engine.ErrLocked)
				put(t, first, "c=1")
				require.NoError(t, first.Compact(nil, nil))
				require.NoError(t, first.Close())
				requireStored(t, c.movedTo, nil, "a=1 b=1 c=1")
			}
			require.Greater(t, creates.Load(), createsBefore, "the wrapper must still be called")
			require.Equal(t, before, filesBelow(t, c.dir))
		})
	}
}

// TestCallerPaths checks that a path passed to a method is resolved at that call, even if it is
// spelled like the database's own, and keeps its meaning until the call ends.
func TestCallerPaths(t *testing.T) {
	root := t.TempDir()
	for _, dir := range []string{"/a", "/b/db", "/c", "/d"} {
		require.NoError(t, os.MkdirAll(root+dir, 0o755))
	}
	t.Chdir(root + "/a")
	db := open(t, "db", small(createHookFS{engine.NewOSFS(nil), func(name string) {
		if strings.Contains(name, ".partial") {
			require.NoError(t, os.Chdir(root+"/d"))
		}
	}}))
	defer db.Close()

	t.Chdir(root + "/b")
	makeTable(t, createHookFS{engine.NewOSFS(nil), func(string) { t.Chdir(root + "/d") }}, "db/in.sst", "k=v")
	t.Chdir(root + "/b")
	require.NoError(t, db.Ingest("db/in.sst"))
	own, err := filepath.Glob("../a/db/*.sst")
	require.NoError(t, err)
	require.ErrorIs(t, db.Ingest(own[0]), engine.ErrInvalidArgument)
	require.ErrorContains(t, db.Ingest("db/missing.sst"), "db/missing.sst: no such file")

	t.Chdir(root + "/c")
	require.NoError(t, db.Checkpoint("db"))
	requireStored(t, root+"/c/db", nil, "k=v")
	require.Empty(t, filesBelow(t, root+"/d"))
}

// TestTableBehindSymlink moves a table out of the directory and leaves a symbolic link to it.
func TestTableBehindSymlink(t *testing.T) {
	dir, outside := t.TempDir(), t.TempDir()+"/table"
	db := open(t, dir, small(nil))
	put(t, db, "k=v")
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	tables, err := filepath.Glob(dir + "/*.sst")
	require.NoError(t, err)
	require.NoError(t, os.Rename(tables[0], outside))
	require.NoError(t, os.Symlink(outside, tables[0]))
	requireStored(t, dir, nil, "k=v")
}

// TestExistingFilesAreNotOverwritten puts a file at the name that the database creates next, for
// each kind of file. The operation may fail, but must leave that file alone, and a retry must work.
func TestExistingFilesAreNotOverwritten(t *testing.T) {
	for _, kind := range []string{".sst", ".blob", ".log", ".dbtmp", "MANIFEST-"} {
		t.Run(kind, func(t *testing.T) {
			mem := engine.NewMemFS()
			var planted atomic.Pointer[string]
			opts := small(createHookFS{mem, func(name string) {
				if strings.Contains(name, kind) && planted.CompareAndSwap(nil, new(path.Clean(name))) {
					require.NoError(t, mem.Link("precious", name))
				}
			}})
			opts.MinBlobSize = 1
			writeFile(t, mem, "precious", []byte("precious"))
			attempt := func() error {
				db, err := engine.Open("db", opts)
				if err != nil {
					return err
				}
				defer db.Close()
				put(t, db, "k="+strings.Repeat("v", 100))
				return db.Flush()
			}
			if err := attempt(); err != nil {
				require.ErrorIs(t, err, fs.ErrExist)
			}
			info, err := mem.Stat(*planted.Load())
			require.NoError(t, err)
			require.EqualValues(t, len("precious"), info.Size())
			require.NoError(t, mem.Remove(*planted.Load()))
			require.NoError(t, attempt())
		})
	}
}

// TestTableWritersShareAPath checks that a writer never touches another one's temporary file.
func TestTableWritersShareAPath(t *testing.T) {
	mem := engine.NewMemFS()
	db := open(t, "db", small(mem))
	defer db.Close()
	var writers []*engine.TableWriter
	for i := range 3 {
		w, err := engine.NewTableWriter("t.sst", &engine.Options{FS: mem})
		require.NoError(t, err)
		require.NoError(t, w.Put(fmt.Append(nil, i), []byte("v")))
		writers = append(writers, w)
	}
	writers[1].Abort()
	for _, i := range []int{0, 2} {
		require.NoError(t, writers[i].Close())
		require.NoError(t, db.Ingest("t.sst"))
	}
	require.Equal(t, "0=v 2=v", content(t, db, nil))
}

// TestCheckpointSparesOpenDatabase names an open database like a partial checkpoint.
func TestCheckpointSparesOpenDatabase(t *testing.T) {
	mem := engine.NewMemFS()
	db := open(t, "db.partial", small(mem))
	put(t, db, "k=v")
	require.ErrorIs(t, db.Checkpoint("db"), engine.ErrLocked)
	require.NoError(t, db.Close())
	requireStored(t, "db.partial", mem, "k=v")
}

// TestDirectoryIsReleased checks that no descriptor outlives the handles and their iterators.
func TestDirectoryIsReleased(t *testing.T) {
	testenv.Linux(t, "/proc")
	dir := t.TempDir()
	descriptors := func() (open []string) {
		links, _ := filepath.Glob("/proc/self/fd/*")
		require.NotEmpty(t, links)
		for _, link := range links {
			if target, _ := os.Readlink(link); strings.HasPrefix(target, dir) {
				open = append(open, target)
			}
		}
		return open
	}
	t.Chdir(dir)
	opts := small(nil)
	opts.MaxOpenFiles = 1
	db := open(t, "db", opts)
	require.NoError(t, db.Ingest(makeTable(t, nil, "1.sst", "a=1"), makeTable(t, nil, "2.sst", "b=2")))
	require.NoError(t, db.Checkpoint("copy"))
	requireStored(t, "copy", nil, "a=1 b=2")
	_, err := engine.Open("db", opts)
	require.ErrorIs(t, err, engine.ErrLocked)
	var keys string
	for key := range db.All(nil) {
		keys += string(key)
		_ = db.Close()
		require.Contains(t, descriptors(), dir+"/db", "the iterator may have to open more tables")
	}
	require.Equal(t, "ab", keys)
	require.Empty(t, descriptors())
}
