package testenv

import (
	"encoding/hex"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// currentRocksDB is the version of RocksDB that .ci/tools installs from conda-forge.
const currentRocksDB = "11.8.1"

// EachRocksDB runs test once for each supported version of RocksDB, with that version's ldb and
// sst_dump first on the PATH. Like Tool, it skips in short mode and calls Missing for a version
// that is not installed. The test must not be parallel.
func EachRocksDB(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	t.Run("7.8", func(t *testing.T) {
		Tool(t, "ldb")
		Tool(t, "sst_dump")
		test(t)
	})
	t.Run("11.8", func(t *testing.T) {
		UseCurrentRocksDB(t)
		test(t)
	})
}

// UseCurrentRocksDB puts the ldb and sst_dump of RocksDB 11.8 first on the PATH until the test
// ends. Like Tool, it skips in short mode and calls Missing if they are not installed. The test
// must not be parallel.
func UseCurrentRocksDB(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skipf("needs RocksDB %s: runs in make test-all", currentRocksDB)
	}
	bin := filepath.Dir(condaTool(t, "rocksdb-"+currentRocksDB, "ldb"))
	t.Setenv("PATH", bin+string(filepath.ListSeparator)+os.Getenv("PATH"))
}

// LDBEntry is a key as RocksDB sees it. A plain value is the column with the empty name. RocksDB
// 7.8 shows no other columns.
type LDBEntry struct {
	Key     string
	Columns map[string]string
}

// LDBScan returns the content of the database in dir according to the first ldb on the PATH.
// flags are added to its scan command, for example to select a column family.
func LDBScan(t testing.TB, dir string, flags ...string) (entries []LDBEntry) {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.Command("ldb", append([]string{"--db=" + dir, "scan", "--hex"}, flags...)...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil || strings.Contains(stderr.String(), "Corruption") {
		t.Fatalf("ldb scan %s: %v\n%s", dir, err, stderr.String())
	}
	decode := func(s string) string {
		b, err := hex.DecodeString(strings.TrimPrefix(s, "0x"))
		if err != nil {
			t.Fatalf("ldb scan %s printed %.100q: %v", dir, s, err)
		}
		return string(b)
	}
	// A line has the key, a separator, and then the value or a list of name:value pairs.
	for line := range strings.Lines(string(out)) {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			t.Fatalf("ldb scan %s printed %.100q", dir, line)
		}
		e := LDBEntry{Key: decode(fields[0]), Columns: map[string]string{}}
		for _, column := range fields[2:] {
			name, value, ok := strings.Cut(column, ":")
			if !ok {
				name, value = "", column
			}
			e.Columns[decode(name)] = decode(value)
		}
		entries = append(entries, e)
	}
	return entries
}
