package engine_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/base/zstd"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// documented is one message pattern from docs/reference/errors.md, in which "…" matches any text,
// and the sentinel that its row gives for errors.Is.
type documented struct {
	shape    string
	pattern  *regexp.Regexp
	sentinel string // empty if the row has none
	matched  bool
}

// prefixLen returns the length of the pattern's fixed prefix.
func (d *documented) prefixLen() int { return strings.Index(d.shape+"…", "…") }

// documentedErrors returns the backquoted messages in the first column of every three-column table.
func documentedErrors(t *testing.T) (rows []*documented) {
	text, err := os.ReadFile("../docs/reference/errors.md")
	require.NoError(t, err)
	quoted := regexp.MustCompile("`([^`]+)`")
	for line := range strings.SplitSeq(string(text), "\n") {
		cells := strings.Split(line, "|")
		if len(cells) != 5 {
			continue
		}
		sentinel := quoted.FindStringSubmatch(cells[2])
		for _, m := range quoted.FindAllStringSubmatch(cells[1], -1) {
			pattern := "^(?s:" + strings.ReplaceAll(regexp.QuoteMeta(m[1]), "…", ".+") + ")$"
			row := &documented{shape: m[1], pattern: regexp.MustCompile(pattern)}
			if sentinel != nil {
				row.sentinel = sentinel[1]
			}
			rows = append(rows, row)
		}
	}
	require.Greater(t, len(rows), 20)
	return rows
}

var sentinels = map[string]error{
	"ErrNotFound": engine.ErrNotFound, "ErrClosed": engine.ErrClosed, "ErrReadOnly": engine.ErrReadOnly,
	"ErrInvalidArgument": engine.ErrInvalidArgument, "ErrExists": engine.ErrExists, "ErrNotDatabase": engine.ErrNotDatabase,
	"ErrUnsupported": engine.ErrUnsupported, "ErrNoSpace": engine.ErrNoSpace, "ErrLocked": engine.ErrLocked,
	"ErrStalled": engine.ErrStalled, "ErrNoFamily": engine.ErrNoFamily, "ErrConflict": engine.ErrConflict,
	"ErrCorruption": engine.ErrCorruption, "fs.ErrPermission": fs.ErrPermission, "context.DeadlineExceeded": context.DeadlineExceeded,
}

// TestErrorsAreDocumented provokes errors through the public API. Each must match a row of
// docs/reference/errors.md in both message and sentinel, and every row must be matched.
func TestErrorsAreDocumented(t *testing.T) {
	rows := documentedErrors(t)
	check := func(name string, err error) {
		t.Helper()
		require.Error(t, err, name)
		var row *documented // the match with the longest fixed prefix, then the longest pattern
		for _, r := range rows {
			if r.pattern.MatchString(err.Error()) && (row == nil || cmp.Or(r.prefixLen()-row.prefixLen(), len(r.shape)-len(row.shape)) > 0) {
				row = r
			}
		}
		require.NotNil(t, row, "%s: docs/reference/errors.md has no row for: %v", name, err)
		row.matched = true
		for sentinel, value := range sentinels {
			require.Equal(t, sentinel == row.sentinel, errors.Is(err, value), "%s: %v: row %q, errors.Is %s", name, err, row.shape, sentinel)
		}
	}
	badArguments(t, check)
	badFamilies(t, check)
	badTables(t, check)
	badBackfills(t, check)
	badEncodingsAndFilters(t, check)
	badDirectories(t, check)
	foreignDatabases(t, check)
	damagedDatabases(t, check)
	damagedOpenDatabases(t, check)
	failingDevices(t, check)
	backupsAndRepairs(t, check)
	for _, r := range rows {
		if !r.matched {
			t.Errorf("docs/reference/errors.md: no case in this test produces: %s", r.shape)
		}
	}
}

// TestSentinelsAreDocumented checks that every Err variable in the engine's source is in the
// sentinels map and in the document.
func TestSentinelsAreDocumented(t *testing.T) {
	text, err := os.ReadFile("../docs/reference/errors.md")
	require.NoError(t, err)
	names, err := filepath.Glob("*.go")
	require.NoError(t, err)
	declaration := regexp.MustCompile(`(?m)^(?:var |\t)(Err[A-Z]\w*) .*=`)
	found := 0
	for _, name := range names {
		source, err := os.ReadFile(name)
		require.NoError(t, err)
		for _, m := range declaration.FindAllStringSubmatch(string(source), -1) {
			found++
			require.Contains(t, sentinels, m[1])
			require.Contains(t, string(text), "`"+m[1]+"`")
		}
	}
	require.Equal(t, 13, found)
}

type checkFunc func(name string, err error)

// withOneTable creates a closed database with one table.
func withOneTable(t *testing.T) (dir string) {
	dir = filepath.Join(t.TempDir(), "data")
	db := open(t, dir, nil)
	for i := range 100 {
		require.NoError(t, db.Put(fmt.Appendf(nil, "key%03d", i), bytes.Repeat([]byte("v"), 100), nil))
	}
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	return dir
}

// withLargeValue creates a closed database with one blob file.
func withLargeValue(t *testing.T) (dir string) {
	dir = filepath.Join(t.TempDir(), "data")
	db := open(t, dir, &engine.Options{MinBlobSize: 500, Compression: engine.NoCompression})
	for i := range 3 {
		require.NoError(t, db.Put(fmt.Appendf(nil, "key%03d", i), bytes.Repeat([]byte("v"), 500), nil))
	}
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	return dir
}

// onlyFile returns the only file in dir that matches pattern.
func onlyFile(t *testing.T, dir, pattern string) string {
	names, err := filepath.Glob(filepath.Join(dir, pattern))
	require.NoError(t, err)
	require.Len(t, names, 1)
	return names[0]
}

// editFile replaces the contents of a file with the result of edit.
func editFile(t *testing.T, name string, edit func(b []byte) []byte) {
	b, err := os.ReadFile(name)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(name, edit(b), 0o644))
}

func badArguments(t *testing.T, check checkFunc) {
	dir := t.TempDir()
	db := open(t, dir, &engine.Options{MemoryBudget: engine.MinMemoryBudget})
	other := open(t, t.TempDir(), &engine.Options{MaxKeyBytes: engine.LimitKeyBytes})
	long, huge := bytes.Repeat([]byte("k"), engine.DefaultMaxKeyBytes+1), make([]byte, engine.DefaultMaxValueBytes+1)
	k, v := []byte("k"), []byte("v")
	check("long key", db.Put(long, v, nil))
	check("long value", db.Put(k, huge, nil))
	check("ttl", db.Put(k, v, &engine.WriteOptions{TTL: -1}))
	check("range", db.DeleteRange([]byte("b"), []byte("a"), nil))
	check("compact", db.Compact([]byte("b"), []byte("a")))
	check("sync", db.Put(k, v, &engine.WriteOptions{Sync: 99}))
	b := db.NewBatch()
	b.Put(k, v)
	b.Put(long, v)
	check("batch", db.Apply(b, nil))
	b.Reset()
	b.PutExpiring(k, v, time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC))
	check("expiry", db.Apply(b, nil))
	b = other.NewBatch()
	b.Put(bytes.Repeat([]byte{0xff}, engine.LimitKeyBytes), v)
	for range engine.MaxBatchBytes / engine.LimitKeyBytes {
		b.DeleteRange(k, nil) // gets an end key that is longer than the key above
	}
	check("large batch", other.Apply(b, nil))
	check("foreign batch", db.Apply(other.NewBatch(), nil))
	check("batch with ttl", db.Apply(db.NewBatch(), &engine.WriteOptions{TTL: time.Second}))
	snap := other.NewSnapshot()
	it := db.NewIterator(&engine.IterOptions{Snapshot: snap})
	check("foreign snapshot", it.Err())
	check("option", second(engine.Open(t.TempDir(), &engine.Options{MemoryBudget: 1})))
	check("absent", second(db.Get(k)))
	check("checkpoint onto itself", db.Checkpoint(dir))
	require.NoError(t, os.MkdirAll(dir+"-copy.partial", 0o755))
	require.NoError(t, os.WriteFile(dir+"-copy.partial/letter.txt", nil, 0o644))
	check("checkpoint over files", db.Checkpoint(dir+"-copy"))
	ctx, cancel := context.WithDeadline(context.Background(), time.Unix(1, 0))
	defer cancel()
	check("deadline", db.WaitIdle(ctx))
	it = snap.NewIterator(nil)
	require.NoError(t, errors.Join(it.Close(), snap.Close()))
	check("closed snapshot", second(snap.Get(k)))
	it.First()
	check("closed iterator", it.Err())
	require.NoError(t, errors.Join(other.Close(), db.Close()))
	check("closed", db.Put(k, v, nil))
	check("read after Close", second(db.Get(k)))
}

// tableFile creates an external table with one key.
func tableFile(t *testing.T) (path string) {
	path = filepath.Join(t.TempDir(), "t.sst")
	w, err := engine.NewTableWriter(path, nil)
	require.NoError(t, err)
	require.NoError(t, w.Put([]byte("x"), []byte("v")))
	require.NoError(t, w.Close())
	return path
}

func badTables(t *testing.T, check checkFunc) {
	for name, do := range map[string]func(w *engine.TableWriter) error{
		"open range": func(w *engine.TableWriter) error { return w.DeleteRange(nil, nil) },
		"same key":   func(w *engine.TableWriter) error { return errors.Join(w.Put([]byte("k"), nil), w.Delete([]byte("k"))) },
		"lower range": func(w *engine.TableWriter) error {
			return errors.Join(w.DeleteRange([]byte("b"), []byte("c")), w.DeleteRange([]byte("a"), []byte("c")))
		},
		"nothing": func(w *engine.TableWriter) error { return w.Close() },
		"finished": func(w *engine.TableWriter) error {
			w.Abort()
			return w.Put([]byte("k"), nil)
		},
	} {
		w, err := engine.NewTableWriter(filepath.Join(t.TempDir(), "t.sst"), nil)
		require.NoError(t, err)
		check(name, do(w))
		w.Abort()
	}

	dir := withOneTable(t)
	db := open(t, dir, nil)
	check("no name", db.Ingest(""))
	check("no file", db.Ingest(t.TempDir()))
	check("own file", db.Ingest(dir+"/CURRENT"))
	check("blob references", db.Ingest(onlyFile(t, withLargeValue(t), "*.sst")))
	table := tableFile(t)
	editFile(t, table, func(b []byte) []byte {
		b[5]++
		return b
	})
	check("damaged table", db.Ingest(table))
	editFile(t, table, func(b []byte) []byte {
		binary.LittleEndian.PutUint32(b[len(b)-12:], 8)
		return b
	})
	check("foreign table", db.Ingest(table))
	require.NoError(t, db.Close())

	fault := vfs.NewFault(vfs.OS(nil))
	db = open(t, dir, &engine.Options{FS: fault})
	fault.Add(vfs.Rule{Ops: vfs.OpSync, Path: "*.sst", Err: errors.New("input/output error")})
	check("device", db.Ingest(tableFile(t)))
	require.Eventually(t, func() bool { // the engine removes the previous manifest in the background
		names, _ := filepath.Glob(filepath.Join(dir, "MANIFEST-*"))
		return len(names) == 1
	}, time.Minute, time.Millisecond)
	before, err := os.ReadFile(onlyFile(t, dir, "MANIFEST-*"))
	require.NoError(t, err)
	require.NoError(t, db.Ingest(tableFile(t)))
	require.NoError(t, db.Put([]byte("k"), nil, nil))
	copied := filepath.Join(t.TempDir(), "data") // like the directory of a killed process
	require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
	require.NoError(t, db.Close())
	editFile(t, onlyFile(t, copied, "MANIFEST-*"), func([]byte) []byte { return before })
	check("lost edit", second(engine.Open(copied, nil)))
}

func badDirectories(t *testing.T, check checkFunc) {
	dir := withOneTable(t)
	db := open(t, dir, nil)
	check("second opener", second(engine.Open(dir, nil)))
	require.NoError(t, db.Close())
	check("exists", second(engine.Open(dir, &engine.Options{ErrorIfExists: true})))
	ro, err := engine.OpenReadOnly(dir, nil)
	require.NoError(t, err)
	check("read-only", ro.Put([]byte("k"), nil, nil))
	require.NoError(t, ro.Close())
	check("missing", second(engine.OpenReadOnly(dir+"x", nil)))
	check("empty", second(engine.OpenReadOnly(t.TempDir(), nil)))
	for _, name := range []string{"000007.sst", "KEYREGISTRY"} {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o644))
		check(name, second(engine.Open(dir, nil)))
	}
	denied := vfs.NewFault(vfs.NewMem())
	denied.Add(vfs.Rule{Ops: vfs.OpLock, Err: os.ErrPermission})
	hidden := vfs.NewFault(vfs.NewMem())
	require.NoError(t, hidden.MkdirAll("data"))
	hidden.Add(vfs.Rule{Ops: vfs.OpList, Forever: true, Err: os.ErrPermission})
	check("unreadable", second(engine.OpenReadOnly("data", &engine.Options{FS: hidden})))
	check("permission", second(engine.Open("data", &engine.Options{FS: denied})))
}

func foreignDatabases(t *testing.T, check checkFunc) {
	for _, line := range []string{
		"num_levels=3", "db_paths={{path=/x;target_size=1}}", "wal_dir=" + t.TempDir(),
	} {
		dir := withOneTable(t)
		section := `[CFOptions "default"]`
		if strings.HasPrefix(line, "wal_dir") || strings.HasPrefix(line, "db_paths") {
			section = "[DBOptions]"
		}
		require.NoError(t, os.WriteFile(filepath.Join(dir, "OPTIONS-000099"), []byte(section+"\n  "+line+"\n"), 0o644))
		check(line, second(engine.Open(dir, nil)))
	}

	dir := withOneTable(t)
	editFile(t, onlyFile(t, dir, "*.log"), func(b []byte) []byte {
		rep := append(batch.AppendOp(make([]byte, batch.HeaderLen), ikey.KindSet, []byte("k"), []byte("v")), 0x09) // BeginPrepare
		batch.SetHeader(rep, 101, 1)
		return record.AppendRecord(b, len(b), logNumber(t, dir), true, zstd.AppendStored(nil, rep))
	})
	check("two-phase commit in the log", second(engine.Open(dir, nil)))

	dir = withOneTable(t)
	editFile(t, onlyFile(t, dir, "*.sst"), func(b []byte) []byte {
		binary.LittleEndian.PutUint32(b[len(b)-12:], 8) // the format version in the footer
		return b
	})
	check("format version", second(engine.Open(dir, nil)))

	for _, name := range []string{"KEYREGISTRY", "000005.log", "CAMBIUM-IMPORTING"} {
		dir = t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o644))
		check(name, second(engine.Open(dir, nil)))
	}
}

// logNumber returns the file number of the only WAL segment in dir.
func logNumber(t *testing.T, dir string) (num uint32) {
	_, err := fmt.Sscanf(filepath.Base(onlyFile(t, dir, "*.log")), "%d.log", &num)
	require.NoError(t, err)
	return num
}

func damagedDatabases(t *testing.T, check checkFunc) {
	for name, damage := range map[string]func(dir string){
		"cut table": func(dir string) {
			editFile(t, onlyFile(t, dir, "*.sst"), func(b []byte) []byte { return b[:len(b)/2] })
		},
		"missing table": func(dir string) { require.NoError(t, os.Remove(onlyFile(t, dir, "*.sst"))) },
		"missing log":   func(dir string) { require.NoError(t, os.Remove(onlyFile(t, dir, "*.log"))) },
		"bad footer": func(dir string) {
			editFile(t, onlyFile(t, dir, "*.sst"), func(b []byte) []byte {
				b[len(b)-1]++
				return b
			})
		},
		"bad CURRENT": func(dir string) { editFile(t, dir+"/CURRENT", func([]byte) []byte { return []byte("x") }) },
		"bad OPTIONS": func(dir string) {
			require.NoError(t, os.WriteFile(dir+"/OPTIONS-000099", []byte("#cambium.file_crc32=0\n"), 0o644))
		},
		"no manifest": func(dir string) { require.NoError(t, os.Remove(onlyFile(t, dir, "MANIFEST-*"))) },
		"cut manifest": func(dir string) {
			editFile(t, onlyFile(t, dir, "MANIFEST-*"), func(b []byte) []byte { return b[:len(b)-1] })
		},
		"old manifest": func(dir string) {
			require.NoError(t, os.Link(onlyFile(t, dir, "MANIFEST-*"), dir+"/MANIFEST-000000"))
			editFile(t, dir+"/CURRENT", func([]byte) []byte { return []byte("MANIFEST-000000\n") })
		},
		"newer log": func(dir string) {
			later := filepath.Join(t.TempDir(), "data")
			require.NoError(t, os.CopyFS(later, os.DirFS(dir)))
			for range 2 {
				db := open(t, later, nil)
				require.NoError(t, errors.Join(db.Put([]byte("k"), nil, nil), db.Close()))
			}
			log := onlyFile(t, later, "*.log")
			require.NoError(t, os.Rename(log, filepath.Join(dir, filepath.Base(log))))
		},
		"missing last log": func(dir string) {
			db := open(t, dir, &engine.Options{MemtableSize: 64 << 10})
			require.NoError(t, errors.Join(db.Put([]byte("a"), make([]byte, 70_000), nil), db.Put([]byte("b"), nil, nil), db.Close()))
			logs, _ := filepath.Glob(dir + "/*.log")
			require.NoError(t, os.Remove(logs[len(logs)-1]))
		},
		"bad manifest": func(dir string) {
			editFile(t, onlyFile(t, dir, "MANIFEST-*"), func(b []byte) []byte {
				b[10]++
				return b
			})
		},
	} {
		dir := withOneTable(t)
		damage(dir)
		check(name, second(engine.Open(dir, nil)))
	}

	dir := withOneTable(t)
	editFile(t, onlyFile(t, dir, "*.sst"), func(b []byte) []byte {
		b[5]++
		return b
	})
	db := open(t, dir, nil)
	check("bad block", second(db.Get([]byte("key000"))))
	require.NoError(t, db.Close())
	check("check", engine.Check(dir))

	for name, at := range map[string]int{"bad value": 100, "bad blob footer": -1} {
		dir := withLargeValue(t)
		editFile(t, onlyFile(t, dir, "*.blob"), func(b []byte) []byte {
			b[(at+len(b))%len(b)]++
			return b
		})
		db, err := engine.Open(dir, nil)
		if err == nil {
			err = second(db.Get([]byte("key000")))
			require.NoError(t, db.Close())
		}
		check(name, err)
	}
	dir = withLargeValue(t)
	ro, err := engine.OpenReadOnly(dir, nil)
	require.NoError(t, err)
	// A writer changes the manifest, so it may have punched the value.
	require.NoError(t, open(t, dir, nil).Close())
	editFile(t, onlyFile(t, dir, "*.blob"), func(b []byte) []byte {
		clear(b[80:200])
		return b
	})
	check("reclaimed value", second(ro.Get([]byte("key000"))))
	require.NoError(t, ro.Close())
	dir = withLargeValue(t)
	set, err := manifest.Recover(vfs.OS(nil), dir, manifest.Options{})
	require.NoError(t, err)
	var garbage manifest.BlobGarbage
	_, err = fmt.Sscanf(filepath.Base(onlyFile(t, dir, "*.blob")), "%d.blob", &garbage.Num)
	require.NoError(t, err)
	garbage.Count, garbage.Bytes = 1, 500
	require.NoError(t, errors.Join(set.Apply(&manifest.Edit{BlobGarbage: []manifest.BlobGarbage{garbage}}), set.Close()))
	check("wrong count of values", engine.Check(dir))

	// Damage a WAL page that later padding records show to have been synced.
	dir = filepath.Join(t.TempDir(), "data")
	db = open(t, dir, nil)
	for range 5 {
		require.NoError(t, db.Put([]byte("k"), []byte("v"), nil))
	}
	copied := filepath.Join(t.TempDir(), "data") // like the directory of a killed process
	require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
	require.NoError(t, db.Close())
	editFile(t, onlyFile(t, copied, "*.log"), func(b []byte) []byte {
		b[4096+20]++
		return b
	})
	check("bad log", second(engine.Open(copied, nil)))
}

func failingDevices(t *testing.T, check checkFunc) {
	unrecorded := vfs.NewFault(vfs.NewMem())
	unrecorded.Add(vfs.Rule{Ops: vfs.OpSync, Path: "CAMBIUM-CLOSED", Err: errors.New("input/output error")})
	check("close", open(t, "data", &engine.Options{FS: unrecorded}).Close())

	hangs := vfs.NewFault(vfs.NewMem())
	back := make(chan struct{})
	hangs.SetSleep(func(time.Duration) { <-back })
	hangs.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "*.sst", Delay: 1, Forever: true})
	stalled := open(t, "data", &engine.Options{FS: hangs, MemoryBudget: engine.MinMemoryBudget, MemtableSize: 64 << 10, MaxStall: time.Millisecond})
	var err error
	for err == nil {
		err = stalled.Put([]byte("k"), make([]byte, 10_000), nil)
	}
	check("hanging device", err)
	close(back)
	require.NoError(t, stalled.Close())

	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db := open(t, "data", &engine.Options{FS: fault, MemoryBudget: engine.MinMemoryBudget})
	fail := fault.Add(vfs.Rule{Ops: vfs.OpSync | vfs.OpCreate | vfs.OpWrite, Forever: true, Err: errors.New("input/output error")})
	check("sync", db.Put([]byte("k"), []byte("v"), nil))
	fail.Remove()
	put := func() bool { return db.Put([]byte("k"), []byte("v"), nil) == nil }
	require.Eventually(t, put, time.Minute, 5*time.Millisecond)
	fail = fault.Add(vfs.Rule{Ops: vfs.OpCreate, Path: "*.sst", Forever: true, Err: errors.New("input/output error")})
	check("flush", db.Flush())
	check("wait idle", db.WaitIdle(t.Context()))
	check("compact", db.Compact(nil, nil))
	fail.Remove()
	require.Eventually(t, func() bool { return db.Flush() == nil }, time.Minute, 5*time.Millisecond)
	mem.SetCapacity(1)
	check("full", db.Put([]byte("k"), bytes.Repeat([]byte("v"), 3<<20), nil))
	mem.SetCapacity(1 << 30)
	require.Eventually(t, put, time.Minute, 5*time.Millisecond)
	require.NoError(t, db.Close())
}
