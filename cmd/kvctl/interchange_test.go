package main

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// eachFixture runs test on a fresh copy of every RocksDB fixture. expect is the fixture's content
// in the format of kvctl db scan --hex.
func eachFixture(t *testing.T, test func(t *testing.T, dir, expect string)) {
	t.Helper()
	files := testenv.RocksDBArchives(t, "7.8/*")
	require.Len(t, files, 12)
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".tar.zst")
		t.Run(name, func(t *testing.T) {
			root := testenv.Unpack(t, file)
			expect, err := os.ReadFile(filepath.Join(root, "expect.txt"))
			require.NoError(t, err)
			test(t, filepath.Join(root, "db"), string(expect))
		})
	}
}

// dirState lists the name, mode and modification time of everything in and below dir, and the hash
// of every file. A reader must not change any of them.
func dirState(t *testing.T, dir string) (lines []string) {
	t.Helper()
	require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		var b []byte
		if err == nil && !info.IsDir() {
			b, err = os.ReadFile(path)
		}
		if err == nil {
			lines = append(lines, fmt.Sprintf("%s %v %v %x", path, info.Mode(), info.ModTime(), sha256.Sum256(b)))
		}
		return err
	}))
	return lines
}

// requireSameScan compares two scan outputs and reports the first line that differs.
func requireSameScan(t *testing.T, want, got string) {
	t.Helper()
	if want == got {
		return
	}
	a, b := strings.Split(want, "\n"), strings.Split(got, "\n")
	for i := range min(len(a), len(b)) {
		require.Equal(t, a[i], b[i], "line %d", i+1)
	}
	require.Len(t, b, len(a), "lines")
}

func TestReadsRocksDB(t *testing.T) {
	eachFixture(t, func(t *testing.T, dir, expect string) {
		before := dirState(t, dir)
		ok := func(args ...string) string {
			t.Helper()
			stdout, stderr, code := kvctl(t, args...)
			require.Equal(t, 0, code, "%v\n%s", args, stderr)
			require.Empty(t, stderr)
			return stdout
		}
		requireSameScan(t, expect, ok("db", "scan", "--db", dir, "--hex"))
		requireSameScan(t, reversed(expect), ok("db", "scan", "--db", dir, "--hex", "--reverse"))
		require.Equal(t, fmt.Sprintln(strings.Count(expect, "\n")), ok("db", "scan", "--db", dir, "--count"))
		require.Contains(t, ok("db", "check", "--db", dir), "ok: ")
		require.Contains(t, ok("db", "info", "--db", dir), "compaction_style = ")
		checkSampledGets(t, dir, expect)
		checkFiles(t, dir)
		require.Equal(t, before, dirState(t, dir), "reading changed the directory")
	})
}

func reversed(text string) string {
	lines := slices.Collect(strings.Lines(text))
	slices.Reverse(lines)
	return strings.Join(lines, "")
}

// checkSampledGets checks kvctl db get for about five of the expected keys.
func checkSampledGets(t *testing.T, dir, expect string) {
	t.Helper()
	lines := strings.Split(strings.TrimSuffix(expect, "\n"), "\n")
	for i := 0; i < len(lines); i += 1 + len(lines)/5 {
		key, value, _ := strings.Cut(lines[i], " ")
		stdout, stderr, code := kvctl(t, "db", "get", "--db", dir, "--hex", key)
		require.Equal(t, 0, code, stderr)
		require.Equal(t, value+"\n", stdout)
	}
}

// checkFiles checks that the manifest dump and the open database list the same tables. It also
// dumps and verifies every table, and dumps every WAL file.
func checkFiles(t *testing.T, dir string) {
	t.Helper()
	var tree struct{ Tables []inspect.TableMeta }
	stdout, stderr, code := kvctl(t, "db", "lsm", "--db", dir, "--tables", "-o", "json")
	require.Equal(t, 0, code, stderr)
	require.NoError(t, json.Unmarshal([]byte(stdout), &tree))
	manifests, err := filepath.Glob(dir + "/MANIFEST-*")
	require.NoError(t, err)
	var dump struct{ Manifest inspect.Manifest }
	stdout, stderr, code = kvctl(t, "manifest", "dump", manifests[len(manifests)-1], "-o", "json")
	require.Equal(t, 0, code, stderr)
	require.NoError(t, json.Unmarshal([]byte(stdout), &dump))
	if len(tree.Tables) == 0 {
		require.Empty(t, dump.Manifest.Tables)
	} else {
		require.Equal(t, tree.Tables, dump.Manifest.Tables)
	}
	for _, table := range tree.Tables {
		for _, args := range [][]string{{"sst", "verify"}, {"sst", "dump", "--entries", "--blocks", "-o", "jsonl"}} {
			stdout, stderr, code = kvctl(t, append(args, filepath.Join(dir, table.File))...)
			require.Equal(t, 0, code, "%s\n%s", stdout, stderr)
		}
	}
	logs, err := filepath.Glob(dir + "/*.log")
	require.NoError(t, err)
	for _, log := range logs {
		_, stderr, code = kvctl(t, "wal", "dump", log)
		require.Equal(t, 0, code, stderr)
	}
}

// TestReadsReadOnlyDirectory scans each fixture as a user without write permission, while a second
// reader has it open.
func TestReadsReadOnlyDirectory(t *testing.T) {
	testenv.Linux(t, "running as another user")
	bin := filepath.Join(t.TempDir(), "kvctl") // under this name, the test binary runs main
	self, err := os.ReadFile(os.Args[0])
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(bin, self, 0o755))
	makeTraversable(t, bin)
	eachFixture(t, func(t *testing.T, dir, expect string) {
		makeTraversable(t, dir)
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		for _, e := range entries {
			require.NoError(t, os.Chmod(filepath.Join(dir, e.Name()), 0o444))
		}
		require.NoError(t, os.Chmod(dir, 0o555))
		defer os.Chmod(dir, 0o755) // so that cleanup can remove it
		before := dirState(t, dir)

		other, err := engine.OpenReadOnly(dir, nil)
		require.NoError(t, err)
		it := other.NewIterator(nil)
		require.True(t, it.First())
		cmd := exec.Command(bin, "db", "scan", "--db", dir, "--hex")
		if os.Getuid() == 0 { // root ignores file permissions
			const unprivilegedID = 65534
			cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: unprivilegedID, Gid: unprivilegedID}}
		}
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		require.NoError(t, err, stderr.String())
		requireSameScan(t, expect, string(out))
		n := 1
		for it.Next() {
			n++
		}
		require.NoError(t, it.Err())
		require.Equal(t, strings.Count(expect, "\n"), n, "keys seen by the concurrent reader")
		require.NoError(t, it.Close())
		require.NoError(t, other.Close())
		require.Equal(t, before, dirState(t, dir))
	})
}

// makeTraversable lets every user enter the temporary directories above path.
func makeTraversable(t *testing.T, path string) {
	t.Helper()
	for dir := filepath.Dir(path); dir != filepath.Clean(os.TempDir()) && dir != "/"; dir = filepath.Dir(dir) {
		require.NoError(t, os.Chmod(dir, 0o755))
	}
}

// TestWritesToRocksDB applies 1,000 writes to each fixture, and then checks that kvctl and
// RocksDB's ldb scan the same data.
func TestWritesToRocksDB(t *testing.T) { testenv.EachRocksDB(t, testWritesToRocksDB) }

func testWritesToRocksDB(t *testing.T) {
	eachFixture(t, func(t *testing.T, dir, expect string) {
		if strings.HasSuffix(t.Name(), "/11.8/restart1-bz2-delta") {
			t.Skip("conda-forge's build of RocksDB has no bzip2")
		}
		writeAndCompare(t, dir, expect, func(scan string) { requireSameScan(t, scan, ldbScan(t, dir)) })
	})
}

// writeAndCompare applies 1,000 writes to a database whose content is expect, and then compacts it.
// After each step it checks kvctl's scan against a model, and passes that scan to check.
func writeAndCompare(t *testing.T, dir, expect string, check func(scan string)) {
	t.Helper()
	model := parseScan(t, expect)
	applyRandomWrites(t, dir, model)
	compare := func(when string) {
		t.Helper()
		stdout, stderr, code := kvctl(t, "db", "scan", "--db", dir, "--hex")
		require.Equal(t, 0, code, stderr)
		require.Equal(t, len(model), strings.Count(stdout, "\n"), when)
		for key, value := range parseScan(t, stdout) {
			if want, ok := model[key]; !ok || want != value {
				require.Failf(t, "wrong pair", "%s: %s is %q, want %q (present: %v)", when, key, value, want, ok)
			}
		}
		check(stdout)
	}
	compare("after the writes")
	db, err := engine.Open(dir, nil)
	require.NoError(t, err)
	require.NoError(t, db.Compact(nil, nil))
	require.NoError(t, db.Close())
	compare("after a compaction")
	require.NoError(t, engine.Check(dir))
}

func parseScan(t *testing.T, text string) map[string]string {
	t.Helper()
	out := map[string]string{}
	sc := bufio.NewScanner(strings.NewReader(text))
	sc.Buffer(nil, 64<<20)
	for sc.Scan() {
		key, value, ok := strings.Cut(sc.Text(), " ")
		require.True(t, ok, sc.Text())
		out[key] = value
	}
	require.NoError(t, sc.Err())
	return out
}

// applyRandomWrites applies 1,000 writes to the database and to model. It reopens the database
// partway through.
func applyRandomWrites(t *testing.T, dir string, model map[string]string) {
	t.Helper()
	keys := make([]string, 0, len(model))
	for k := range model {
		if len(k) < 1000 { // RocksDB allows longer keys than the default Options do
			keys = append(keys, k)
		}
	}
	// Sort the keys so that a failure is reproducible.
	slices.Sort(keys)
	rng := rand.New(rand.NewPCG(7, uint64(len(keys))))
	draw := func() string { return keys[rng.IntN(len(keys))] }
	open := func() *engine.DB {
		db, err := engine.Open(dir, nil)
		require.NoError(t, err)
		return db
	}
	db := open()
	none := &engine.WriteOptions{Sync: engine.SyncNone}
	for i := range 1000 {
		if i == 600 {
			require.NoError(t, db.Close())
			db = open()
		}
		key, err := hex.DecodeString(draw())
		require.NoError(t, err)
		value := fmt.Appendf(nil, "written by us %d %s", i, bytes.Repeat([]byte("v"), rng.IntN(200)))
		switch {
		case i%100 == 99:
			end := append(bytes.Clone(key), 0x40)
			require.NoError(t, db.DeleteRange(key, end, none))
			for k := range model {
				if b, err := hex.DecodeString(k); err == nil && bytes.Compare(b, key) >= 0 && bytes.Compare(b, end) < 0 {
					delete(model, k)
				}
			}
			continue
		case i%5 == 0:
			require.NoError(t, db.Delete(key, none))
			delete(model, hex.EncodeToString(key))
			continue
		case i%2 == 0:
			key = fmt.Appendf(nil, "new key %04d", i)
		}
		require.NoError(t, db.Put(key, value, none))
		model[hex.EncodeToString(key)] = hex.EncodeToString(value)
	}
	require.NoError(t, db.Close())
}

// ldbScan returns the output of ldb scan, converted to the format of kvctl db scan --hex.
func ldbScan(t *testing.T, dir string) string {
	t.Helper()
	var b strings.Builder
	for _, p := range testenv.LDBScan(t, dir) {
		fmt.Fprintf(&b, "%x %x\n", p.Key, p.Columns[""])
	}
	return b.String()
}
