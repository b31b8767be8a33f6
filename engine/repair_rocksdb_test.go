package engine_test

import (
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
	"github.com/cambiumdb/cambium/sstable"
)

func TestRocksDBOpensRepairedDatabase(t *testing.T) {
	testenv.EachRocksDB(t, func(t *testing.T) {
		o := newOutage(t, 4, dataset.Generate(80, 4))
		for _, guess := range []bool{false, true} {
			fs := o.closed.CrashKeepAll()
			for name := range o.tables {
				harmFile(t, fs, "db/"+name, nil, func(_ *rand.Rand, b []byte) []byte { return b[:len(b)-1] })
			}
			harmFile(t, fs, "db/"+o.pick("*.blob"), o.rng, harms["flip"])
			harmFile(t, fs, "db/"+o.pick("*.log"), o.rng, harms["truncate"])
			if guess {
				removeAll(t, fs, "MANIFEST-*", mirrorName)
			}
			dir, opts := onDisk(t, fs, "db"), o.options(nil)
			_, err := engine.Repair(dir, opts)
			require.NoError(t, err)
			want := allPairs(t, dir, opts)
			run(t, "ldb", "--db="+dir, "compact")
			require.NoError(t, engine.Check(dir))
			require.True(t, maps.Equal(want, allPairs(t, dir, opts)), "RocksDB sees other contents")
		}
	})
}

// TestRepairAndBackUpRocksDB damages, repairs and restores the databases that RocksDB wrote.
func TestRepairAndBackUpRocksDB(t *testing.T) {
	testenv.Acceptance(t)
	for _, archive := range testenv.RocksDBArchives(t, "*/*") {
		t.Run(filepath.Base(filepath.Dir(archive))+"/"+filepath.Base(archive), func(t *testing.T) {
			dir, disk, base := filepath.Join(testenv.Unpack(t, archive), "db"), vfs.OS(nil), vfs.NewMem()
			if _, err := os.Stat(dir); err != nil {
				t.Skip("the archive has no single database directory")
			}
			files := filesIn(t, disk, dir)
			for name, content := range files {
				require.NoError(t, base.MkdirAll(path.Dir("db/"+name)))
				writeFile(t, base, "db/"+name, []byte(content))
			}
			report, err := engine.Repair("db", &engine.Options{FS: base})
			require.True(t, maps.Equal(files, filesIn(t, base, "db")), "an undamaged directory was changed")
			if errors.Is(err, engine.ErrUnsupported) {
				return
			}
			require.NoError(t, err)
			require.Zero(t, *report)
			opts := &engine.Options{FS: base}
			want := allPairs(t, "db", opts)
			require.NoError(t, second(engine.Backup(t.Context(), "db", "backups", opts)))
			require.True(t, maps.Equal(want, restored(t, base, 0)))

			rng := rand.New(rand.NewPCG(1, 0))
			names := slices.Sorted(maps.Keys(files))
			for _, c := range []struct{ pattern, how string }{
				{"CURRENT", "remove"}, {"MANIFEST-*", "remove"}, {"MANIFEST-*", "flip"},
				{"*.sst", "flip"}, {"*.sst", "flip end"}, {"*.sst", "truncate"}, {"*.blob", "flip"},
			} {
				i := slices.IndexFunc(names, func(name string) bool {
					ok, _ := path.Match(c.pattern, name)
					return ok
				})
				if i < 0 {
					continue
				}
				opts.FS = base.CrashKeepAll()
				harmFile(t, opts.FS, "db/"+names[i], rng, harms[c.how])
				report, err := engine.Repair("db", opts)
				if strings.HasPrefix(filepath.Base(archive), "x-write-prepared.") { // Open refuses it too
					require.ErrorIs(t, err, engine.ErrUnsupported, c)
					continue
				}
				require.NoError(t, err, c)
				got, wrong := allPairs(t, "db", opts), 0
				leftOut := keysOfUnknownFamily(t, base, report)
				for _, key := range slices.Concat(slices.Collect(maps.Keys(want)), slices.Collect(maps.Keys(got))) {
					if got[key] != want[key] {
						if !leftOut[key] {
							wrong++
						}
						if !slices.ContainsFunc(report.Ranges, func(l engine.LostRange) bool { return l.Contains([]byte(key)) }) {
							t.Errorf("%v: key %q lies in no range", c, key)
							break
						}
					}
				}
				if c.how == "remove" {
					require.Zero(t, wrong, c)
					require.Equal(t, c.pattern == "CURRENT", len(report.Ranges) == 0, c)
				}
			}
		})
	}
}

// keysOfUnknownFamily returns the keys of the tables that a repair reports as left out. It checks
// that each of these tables in fs records no column family.
func keysOfUnknownFamily(t *testing.T, fs vfs.FS, report *engine.RepairReport) map[string]bool {
	keys := map[string]bool{}
	for _, lost := range report.Ranges {
		if !strings.Contains(lost.Reason, "left out") {
			continue
		}
		f, err := fs.Open("db/"+lost.File, vfs.Buffered)
		require.NoError(t, err)
		r, err := sstable.Open(f, sstable.ReaderOptions{Name: lost.File})
		require.NoError(t, err)
		require.Empty(t, r.Properties().ColumnFamilyName, lost.File)
		it := r.NewIterator(sstable.IterOptions{})
		for ok := it.First(); ok; ok = it.Next() {
			keys[string(it.Key().User)] = true
		}
		require.NoError(t, errors.Join(it.Err(), it.Close(), r.Close()))
	}
	return keys
}

// TestRepairWithObsoleteRocksDBTables puts the inputs of RocksDB's compaction back beside its
// output, as after a crash, and removes the manifest.
func TestRepairWithObsoleteRocksDBTables(t *testing.T) {
	testenv.EachRocksDB(t, func(t *testing.T) {
		dir, disk, opts := t.TempDir(), vfs.OS(nil), &engine.Options{MergeOperator: engine.StringAppend(",")}
		db := open(t, dir, opts)
		require.NoError(t, errors.Join(db.Put([]byte("k"), []byte("base"), nil), db.Flush()))
		require.NoError(t, errors.Join(db.Merge([]byte("k"), []byte("a"), nil), db.Flush(), db.Close()))
		inputs := filesIn(t, disk, dir)
		maps.DeleteFunc(inputs, func(name, _ string) bool { return !strings.HasSuffix(name, ".sst") })
		run(t, "ldb", "--db="+dir, "compact")
		compacted := filesIn(t, disk, dir)
		damaged := func(obsolete map[string]string, lost ...string) *engine.Options {
			fs := vfs.NewMem()
			require.NoError(t, fs.MkdirAll("db"))
			files := maps.Clone(compacted)
			maps.Copy(files, obsolete)
			for name, content := range files {
				writeFile(t, fs, "db/"+name, []byte(content))
			}
			removeAll(t, fs, append(lost, "MANIFEST-*", mirrorName)...)
			return &engine.Options{FS: fs, MergeOperator: opts.MergeOperator}
		}
		// RocksDB may start a new LOG file in the middle of a compaction.
		rotated, cut := maps.Clone(inputs), strings.LastIndex(compacted["LOG"], `"compaction_started"`)
		cut += strings.Index(compacted["LOG"][cut:], "\n") + 1
		rotated["LOG.old.9999999999999999"], rotated["LOG"] = compacted["LOG"][:cut], compacted["LOG"][cut:]
		for name, o := range map[string]*engine.Options{"LOG": damaged(inputs), "rotated LOG": damaged(rotated), "no obsolete table": damaged(nil, "LOG*")} {
			require.NoError(t, second(engine.Repair("db", o)), name)
			require.EqualValues(t, map[string]string{"k": "base,a"}, allPairs(t, "db", o), name)
		}

		require.ErrorIs(t, second(engine.Repair("db", damaged(rotated, "LOG.old.*"))), engine.ErrUnsupported)
		o := damaged(inputs, "LOG*")
		before := filesIn(t, o.FS, "db")
		_, err := engine.Repair("db", o)
		require.ErrorIs(t, err, engine.ErrUnsupported)
		require.ErrorContains(t, err, "--assume-clean-close")
		require.Equal(t, before, filesIn(t, o.FS, "db"))
		report, err := engine.RepairWith(t.Context(), "db", o, engine.RepairOptions{AssumeCleanClose: true})
		require.NoError(t, err)
		require.True(t, report.Ranges[0].Contains([]byte("k")))
	})
}
