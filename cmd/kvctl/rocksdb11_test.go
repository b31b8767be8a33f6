package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// refusal has the feature that the error must name, for a read-only and for a writable open. An
// empty string means that the open must succeed.
type refusal struct{ readOnly, writable string }

func always(feature string) refusal     { return refusal{feature, feature} }
func ifWritable(feature string) refusal { return refusal{"", feature} }

// rocksDB11Refusals lists the archives that Cambium refuses. NAME also stands for NAME-v6. Every
// other archive must be read exactly and must accept writes.
var rocksDB11Refusals = map[string]refusal{
	"backup":             always("BackupEngine"),
	"like-rocksdict":     always("comparator"),
	"timestamps":         always("comparator"),
	"ttl":                always("DBWithTTL"),
	"txn-2pc":            always("two-phase commit"),
	"x-waldir":           always("wal_dir"),
	"x-waldir-same-name": always("wal_dir"),
	"fifo":               ifWritable("compaction_style"),
	"levels4":            ifWritable("num_levels"),
	"x-write-prepared":   ifWritable("write-prepared"),

	"blob-direct-unflushed": always("enable_blob_direct_write"),
	"custom-compression":    always(`compression manager "Acme"`),
	"plain-table":           {"plain table", "PlainTable"},
	"epoch-order":           ifWritable("epoch numbers"),
}

// eachRocksDB11 runs test on a fresh copy of each of the n archives in a directory of
// testdata/rocksdb. The subtest is named after the archive.
func eachRocksDB11(t *testing.T, set string, n int, test func(t *testing.T, dir, expect string, want refusal)) {
	archives := testenv.RocksDBArchives(t, set+"/*")
	require.Len(t, archives, n)
	for _, archive := range archives {
		name := strings.TrimSuffix(filepath.Base(archive), ".tar.zst")
		t.Run(name, func(t *testing.T) {
			root := testenv.Unpack(t, archive)
			expect, err := os.ReadFile(filepath.Join(root, "expect.txt"))
			require.NoError(t, err)
			test(t, filepath.Join(root, "db"), string(expect), rocksDB11Refusals[strings.TrimSuffix(name, "-v6")])
		})
	}
}

// rocksDB11Sets lists the directories of archives, with the number of archives in each.
var rocksDB11Sets = []struct {
	name     string
	archives int
}{{"11.8", 64}, {"11.8-features", 11}}

// TestRocksDB11 checks that each database of RocksDB 11.8.1 is either read exactly or refused by
// name, and that neither a read nor a refusal changes it. With -v it prints the table of outcomes.
func TestRocksDB11(t *testing.T) {
	for _, set := range rocksDB11Sets {
		t.Run(set.name, func(t *testing.T) {
			var text strings.Builder
			table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
			fmt.Fprintln(table, "database\tkvctl db scan --hex\tOpen")
			eachRocksDB11(t, set.name, set.archives, func(t *testing.T, dir, expect string, want refusal) {
				before := dirState(t, dir)
				read, write := "exact", "opens"
				stdout, stderr, code := kvctl(t, "db", "scan", "--db", dir, "--hex")
				if want.readOnly == "" {
					require.Zero(t, code, stderr)
					requireSameScan(t, expect, stdout)
					requireSameFamilies(t, dir)
				} else {
					require.NotZero(t, code)
					require.Empty(t, stdout)
					requireRefused(t, engine.OpenReadOnly, dir, want.readOnly)
					read = "refused: " + want.readOnly
				}
				if want.writable != "" {
					requireRefused(t, engine.Open, dir, want.writable)
					write = "refused: " + want.writable
				}
				require.Equal(t, before, dirState(t, dir), "the directory changed")
				if want.writable == "" && !testing.Short() {
					db, err := engine.Open(dir, nil)
					require.NoError(t, err)
					require.NoError(t, db.Close())
					stdout, _, _ = kvctl(t, "db", "scan", "--db", dir, "--hex")
					requireSameScan(t, expect, stdout)
					requireSameFamilies(t, dir)
				}
				fmt.Fprintf(table, "%s\t%s\t%s\n", filepath.Base(t.Name()), read, write)
			})
			require.NoError(t, table.Flush())
			t.Logf("%d of %d read exactly\n%s", strings.Count(text.String(), " exact "), set.archives, &text)
		})
	}
}

// requireSameFamilies checks the list of column families, and the scans of all but the default one.
func requireSameFamilies(t *testing.T, dir string) {
	t.Helper()
	scans := testenv.ExpectedScans(t, filepath.Dir(dir))
	stdout, stderr, code := kvctl(t, "db", "families", "--db", dir)
	require.Zero(t, code, stderr)
	require.ElementsMatch(t, slices.Collect(maps.Keys(scans)), strings.Fields(stdout))
	delete(scans, engine.DefaultFamily)
	for family, expect := range scans {
		stdout, stderr, code := kvctl(t, "db", "scan", "--db", dir, "--cf", family, "--hex")
		require.Zero(t, code, stderr)
		requireSameScan(t, expect, stdout)
	}
}

func requireRefused(t *testing.T, open func(string, *engine.Options) (*engine.DB, error), dir, feature string) {
	t.Helper()
	db, err := open(dir, nil)
	if err == nil {
		db.Close()
	}
	require.ErrorIs(t, err, engine.ErrUnsupported)
	require.NotErrorIs(t, err, engine.ErrCorruption)
	require.Contains(t, strings.ReplaceAll(err.Error(), dir, ""), feature)
}

// skipTwin leaves an archive to make acceptance if it differs from another only in its format
// version.
func skipTwin(t *testing.T) {
	if strings.HasSuffix(t.Name(), "-v6") {
		testenv.Acceptance(t)
	}
}

// TestRocksDB11ReadPaths reads the same databases in reverse, by key, and file by file.
func TestRocksDB11ReadPaths(t *testing.T) {
	testenv.Slow(t)
	for _, set := range rocksDB11Sets {
		eachRocksDB11(t, set.name, set.archives, func(t *testing.T, dir, expect string, want refusal) {
			if want.readOnly != "" {
				return
			}
			skipTwin(t)
			stdout, stderr, code := kvctl(t, "db", "scan", "--db", dir, "--hex", "--reverse")
			require.Zero(t, code, stderr)
			requireSameScan(t, reversed(expect), stdout)
			db, err := engine.OpenReadOnly(dir, nil)
			require.NoError(t, err)
			defer db.Close()
			for key, want := range db.All(nil) {
				if got, err := db.Get(key); err != nil || !slices.Equal(want, got) {
					t.Fatalf("get %q: %q, %v, want %q", key, got, err, want)
				}
			}
			require.NoError(t, engine.Check(dir))
			if !strings.HasSuffix(t.Name(), "x-dropped-family") { // wal dump cannot know that it was dropped
				checkFiles(t, dir)
			}
		})
	}
}

// TestWritesToRocksDB11 writes to, compacts and reopens each database that Cambium accepts for
// writing. RocksDB 11.8 must read the result.
func TestWritesToRocksDB11(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	for _, set := range rocksDB11Sets {
		eachRocksDB11(t, set.name, set.archives, func(t *testing.T, dir, expect string, want refusal) {
			// The engine's TestRocksDBRoundTrip covers another order and an empty default family.
			if want.writable == "" && expect != "" && !strings.Contains(t.Name(), "/reverse") {
				skipTwin(t)
				writeAndCompare(t, dir, expect, func(scan string) { requireSameScan(t, scan, ldbScan(t, dir)) })
			}
		})
	}
}
