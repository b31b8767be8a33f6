package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"regexp"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// customOptions supplies the comparator and the merge operator of the family "custom". The other
// families depend on the OPTIONS file.
func customOptions(fs vfs.FS) *engine.Options {
	o := small(fs)
	o.Families = map[string]engine.FamilyOptions{"custom": *workloadOptions("custom")}
	return o
}

// familyFixture is an open database "db" whose families have operands in two levels and in the WAL,
// on top of values in blob files. One family has been dropped.
type familyFixture struct {
	mem  *vfs.Mem
	db   *engine.DB
	want keyValues
}

func newFamilyFixture(t *testing.T, events *engine.Events) *familyFixture {
	x := &familyFixture{mem: vfs.NewMem(), want: keyValues{familyPrefix("custom"): ""}}
	opts := customOptions(x.mem)
	opts.Events = events
	x.db = open(t, "db", opts)
	t.Cleanup(func() { x.db.Close() })
	for _, name := range []string{"lists", "dropped", "reverse"} {
		require.NoError(t, toggleFamily(x.want, name)(x.db))
	}
	for n := range 30 {
		require.NoError(t, writeToFamilies(x.want, n, string(largeValue(n, 0, 100+n%2*400))).apply(x.db, engine.SyncPerWrite))
		switch n {
		case 5, 20, 25:
			flushAndWait(t, x.db)
		case 12:
			compactAndWait(t, x.db)
		case 22:
			require.NoError(t, toggleFamily(x.want, "dropped")(x.db))
		}
	}
	return x
}

// requireContents checks the database in dir, and that each family still accepts operands.
func (x *familyFixture) requireContents(t *testing.T, fs vfs.FS, dir string, except []engine.LostRange) {
	t.Helper()
	requireClean(t, dir, customOptions(fs))
	db := open(t, dir, customOptions(fs))
	defer db.Close()
	got, err := scanContents(db)
	require.NoError(t, err)
	require.Equal(t, familiesIn(x.want), familiesIn(got))
	after, want := maps.Clone(got), maps.Clone(x.want)
	for _, kv := range []keyValues{got, want} {
		maps.DeleteFunc(kv, func(k, _ string) bool { return inLostRange(except, k) })
	}
	require.Empty(t, difference(want, got))

	require.NoError(t, writeToFamilies(after, 100, "new").update(db, engine.SyncPerWrite))
	require.NoError(t, errors.Join(db.Compact(nil, nil), db.Verify(t.Context())))
	got, err = scanContents(db)
	require.NoError(t, err)
	require.Empty(t, difference(after, got))
}

// states returns the files after a kill and after a clean close.
func (x *familyFixture) states(t *testing.T) map[string]*vfs.Mem {
	killed := x.mem.CrashKeepAll()
	require.NoError(t, x.db.Close())
	return map[string]*vfs.Mem{"killed": killed, "closed": x.mem}
}

// TestRepairFamiliesWithDamagedFile damages each file in each way. Only keys in the reported ranges
// may change.
func TestRepairFamiliesWithDamagedFile(t *testing.T) {
	x := newFamilyFixture(t, nil)
	states, n := x.states(t), 0
	for _, state := range slices.Sorted(maps.Keys(states)) {
		patterns := []string{"*.sst", "*.blob", "CURRENT"}
		if state == "closed" { // otherwise damage at the end looks like an interrupted write
			patterns = append(patterns, "*.log", "MANIFEST-*")
		}
		for _, pattern := range patterns {
			for _, name := range filesLike(t, states[state], "db", pattern) {
				for _, harm := range slices.Sorted(maps.Keys(harms)) {
					n++
					if n%shortStep(13) != 0 {
						continue
					}
					t.Run(fmt.Sprint(state, " ", harm, " ", name), func(t *testing.T) {
						for seed := range testenv.Seeds(t, testenv.Size(1, 1, 10)) {
							fs := states[state].CrashKeepAll()
							harmFile(t, fs, name, rand.New(rand.NewPCG(uint64(n), uint64(seed))), harms[harm])
							report, err := engine.Repair("db", customOptions(fs))
							require.NoError(t, err)
							for _, r := range report.Ranges {
								require.True(t, r.Family != "" || pattern == "*.log", "%+v covers all families", r)
							}
							x.requireContents(t, fs, "db", report.Ranges)
						}
					})
				}
			}
		}
	}
}

// TestRepairFamiliesWithoutManifest requires the exact contents, even if the repair has to guess
// the tree. The exception is a guess after a kill, which takes the WAL segments that wait for
// recycling for live ones, and so repeats their operands.
func TestRepairFamiliesWithoutManifest(t *testing.T) {
	x := newFamilyFixture(t, nil)
	for state, files := range x.states(t) {
		for _, lost := range [][]string{{"MANIFEST-*"}, {"MANIFEST-*", "CAMBIUM-MIRROR"}, {"MANIFEST-*", "CAMBIUM-*", "CURRENT"}} {
			t.Run(fmt.Sprint(state, lost), func(t *testing.T) {
				fs := files.CrashKeepAll()
				for _, pattern := range lost {
					for _, name := range filesLike(t, fs, "db", pattern) {
						fileDamage{name, -1, 0}.apply(t, fs)
					}
				}
				before := filesIn(t, fs, "db")
				_, err := engine.Repair("db", small(fs))
				require.ErrorIs(t, err, engine.ErrUnsupported)
				require.ErrorContains(t, err, "test.LongestFirst")
				require.True(t, maps.Equal(before, filesIn(t, fs, "db")), "a refused repair has changed files")

				opts := small(fs) // without the merge operator
				opts.Families = map[string]engine.FamilyOptions{"custom": {Comparator: workloadOptions("custom").Comparator}}
				report, err := engine.Repair("db", opts)
				require.NoError(t, err)
				require.Equal(t, len(lost) > 1, len(report.Ranges) > 0, "%+v", report.Ranges)
				var except []engine.LostRange
				if state == "killed" && len(lost) > 1 {
					except = []engine.LostRange{{Start: []byte("log"), End: []byte("log\x00")}}
				}
				x.requireContents(t, fs, "db", except)
			})
		}
	}
}

// TestRepairIngestedTableOfUnknownFamily loses the only record of which family has ingested a
// table. The repair must name the table in its report, and must not add it to another family.
func TestRepairIngestedTableOfUnknownFamily(t *testing.T) {
	fs := vfs.NewMem()
	db := open(t, "db", small(fs))
	family, err := db.CreateFamily("other", nil)
	require.NoError(t, err)
	w, err := engine.NewTableWriter("external.sst", small(fs))
	require.NoError(t, err)
	require.NoError(t, errors.Join(w.Put([]byte("key"), []byte("value")), w.Close(), family.Ingest("external.sst"), db.Close()))
	table := path.Base(filesLike(t, fs, "db", "*.sst")[0])
	removeAll(t, fs, "MANIFEST-*", mirrorName)
	// RocksDB's OPTIONS files have no comments with a checksum or with the IDs of the families.
	harmFile(t, fs, filesLike(t, fs, "db", "OPTIONS-*")[0], nil, func(_ *rand.Rand, b []byte) []byte {
		return regexp.MustCompile(`.*#cambium.*\n`).ReplaceAll(b, nil)
	})

	report, err := engine.Repair("db", small(fs))
	require.NoError(t, err)
	require.Empty(t, allPairs(t, "db", small(fs)))
	require.True(t, slices.ContainsFunc(report.Ranges, func(r engine.LostRange) bool { return r.File == table }), "%+v", report.Ranges)
	require.Contains(t, report.Moved, table)
}

// TestRepairIngestedTableWithoutOptions also loses the OPTIONS files. Only a file that the repair
// reads after the ingested table shows that there is a second family.
func TestRepairIngestedTableWithoutOptions(t *testing.T) {
	for _, evidence := range []string{"table", "WAL"} {
		t.Run(evidence, func(t *testing.T) {
			mem := vfs.NewMem()
			db := open(t, "db", small(mem))
			defer db.Close()
			family, err := db.CreateFamily("other", nil)
			require.NoError(t, err)
			w, err := engine.NewTableWriter("external.sst", small(mem))
			require.NoError(t, err)
			require.NoError(t, errors.Join(w.Put([]byte("key"), []byte("value")), w.Close(), family.Ingest("external.sst")))
			table := path.Base(filesLike(t, mem, "db", "*.sst")[0])
			require.NoError(t, family.Put([]byte("later"), []byte("value"), nil))
			if evidence == "table" {
				flushAndWait(t, db)
			}
			fs := mem.CrashKeepAll()
			removeAll(t, fs, "MANIFEST-*", mirrorName, "OPTIONS-*")

			report, err := engine.Repair("db", small(fs))
			require.NoError(t, err)
			require.Empty(t, allPairs(t, "db", small(fs)))
			require.True(t, slices.ContainsFunc(report.Ranges, func(r engine.LostRange) bool { return r.File == table }), "%+v", report.Ranges)
			require.Contains(t, report.Moved, table)
			repaired := open(t, "db", small(fs))
			defer repaired.Close()
			got, err := scanContents(repaired)
			require.NoError(t, err)
			require.Equal(t, "value", got[familyPrefix(repaired.Families()[1])+"later"])
		})
	}
}

// TestRepairFamiliesWithShortManifest cuts the manifest at each record, and so also inside atomic
// groups and before a family was created or dropped. The mirror is lost.
func TestRepairFamiliesWithShortManifest(t *testing.T) {
	x := newFamilyFixture(t, nil)
	require.NoError(t, x.db.Close())
	fileDamage{"db/CAMBIUM-MIRROR", -1, 0}.apply(t, x.mem)
	name := filesLike(t, x.mem, "db", "MANIFEST-*")[0]
	offsets := recordOffsets(t, x.mem, name)
	for i := 0; i < len(offsets); i += shortStep(9) {
		t.Run(fmt.Sprint("record ", i), func(t *testing.T) {
			fs := x.mem.CrashKeepAll()
			fileDamage{name, offsets[i], 0}.apply(t, fs)
			require.NoError(t, second(engine.Repair("db", customOptions(fs))))
			x.requireContents(t, fs, "db", nil)
		})
	}
}

// TestInterruptedRepairOfFamilies cuts the power during a repair that has to replace both the
// manifest and the OPTIONS file.
func TestInterruptedRepairOfFamilies(t *testing.T) {
	x := newFamilyFixture(t, nil)
	require.NoError(t, x.db.Close())
	fileDamage{filesLike(t, x.mem, "db", "MANIFEST-*")[0], -1, 0}.apply(t, x.mem)
	fileDamage{filesLike(t, x.mem, "db", "OPTIONS-*")[0], 35, 1}.apply(t, x.mem)
	repair := func(fs vfs.FS) error { return second(engine.Repair("db", customOptions(fs))) }
	for _, fs := range interruptions(t, x.mem, shortStep(7), repair) {
		require.NoError(t, repair(fs))
		x.requireContents(t, fs, "db", nil)
	}
}

// TestDamagedOptionsFile flips each byte of the OPTIONS file. After a repair, the families must
// have either their merge operators or none.
func TestDamagedOptionsFile(t *testing.T) {
	x := newFamilyFixture(t, nil)
	require.NoError(t, x.db.Close())
	name := filesLike(t, x.mem, "db", "OPTIONS-*")[0]
	for at := 0; at < len(contentsOf(t, x.mem, name)); at += testenv.Size(211, 23, 1) {
		fs := x.mem.CrashKeepAll()
		fileDamage{name, int64(at), 1 << (at % 8)}.apply(t, fs)
		if !requireIntactOrCorrupt(t, customOptions(fs), "db", x.want, at) {
			continue
		}
		report, err := engine.Repair("db", customOptions(fs))
		require.NoError(t, err)
		require.Equal(t, []string{path.Base(name)}, report.Moved)
		require.Empty(t, report.Ranges)
		opts := customOptions(fs)
		db, err := engine.Open("db", opts)
		if errors.Is(err, engine.ErrUnsupported) {
			require.ErrorContains(t, err, "has merge operands")
			opts.Families["lists"], opts.Families["reverse"] = *workloadOptions("lists"), *workloadOptions("reverse")
			db, err = engine.Open("db", opts)
		}
		require.NoError(t, err, "offset %d", at)
		require.NoError(t, db.Close())
		x.requireContents(t, fs, "db", nil)
	}
}

func TestCopiesOfFamilies(t *testing.T) {
	x := newFamilyFixture(t, nil)
	restore := func(t *testing.T, fs *vfs.Mem) {
		require.NoError(t, engine.VerifyBackup(t.Context(), "backups", 0, customOptions(fs)))
		require.NoError(t, second(engine.Restore(t.Context(), "backups", 0, "restored", small(fs))))
		x.requireContents(t, fs.CrashLoseUnsynced(), "restored", nil)
	}
	t.Run("backup of WAL data", func(t *testing.T) {
		fs := x.mem.CrashKeepAll()
		before := filesIn(t, fs, "db")
		opts := small(fs) // without the merge operator
		opts.Families = map[string]engine.FamilyOptions{"custom": {Comparator: workloadOptions("custom").Comparator}}
		for id := range 2 {
			info, err := engine.Backup(t.Context(), "db", "backups", opts)
			require.NoError(t, err)
			require.Equal(t, id == 0, info.CopiedBytes > 0)
		}
		require.True(t, maps.Equal(before, filesIn(t, fs, "db")))
		restore(t, fs)
	})
	t.Run("backup", func(t *testing.T) {
		backUp(t, x.db)
		restore(t, x.mem.CrashLoseUnsynced())
	})
	t.Run("checkpoint", func(t *testing.T) {
		require.NoError(t, x.db.Checkpoint("checkpoint"))
		require.NoError(t, x.db.DropFamily("lists"))
		compactAndWait(t, x.db)
		x.requireContents(t, x.mem.CrashLoseUnsynced(), "checkpoint", nil)
	})
}

func TestFamiliesInMetricsAndEvents(t *testing.T) {
	var flushed, compacted, ingested sync.Map
	x := newFamilyFixture(t, &engine.Events{
		Flushed:   func(i engine.FlushInfo) { flushed.Store(i.Family, true) },
		Compacted: func(i engine.CompactionInfo) { compacted.Store(i.Family, true) },
		Ingested:  func(i engine.IngestInfo) { ingested.Store(i.Family, true) },
	})
	require.NoError(t, existingFamily(x.db, "lists").Ingest(makeTable(t, x.mem, "table", "z=v")))
	waitIdle(t, x.db)
	m := x.db.Metrics()
	require.Equal(t, []string{engine.DefaultFamily, "custom", "lists", "reverse"}, x.db.Families())
	require.Len(t, m.Families, 4)
	var memtables, tables int64
	for i, f := range m.Families {
		require.Equal(t, x.db.Families()[i], f.Name)
		require.Positive(t, f.MemtableBytes)
		require.Positive(t, f.TableBytes)
		require.Equal(t, i > 0, f.BlobBytes > 0)
		memtables, tables = memtables+f.MemtableBytes, tables+f.TableBytes
		for events, want := range map[*sync.Map]bool{&flushed: true, &compacted: true, &ingested: f.Name == "lists"} {
			_, ok := events.Load(f.Name)
			require.Equal(t, want, ok, f.Name)
		}
	}
	require.Equal(t, m.Memtables.ActiveBytes, memtables)
	require.Equal(t, m.Space.Tables, tables)
}

// TestVerifyCoversAllFamilies damages each table and blob file under an open database.
func TestVerifyCoversAllFamilies(t *testing.T) {
	x := newFamilyFixture(t, nil)
	compactAndWait(t, x.db)
	require.NoError(t, x.db.Verify(t.Context()))
	names := slices.Concat(filesLike(t, x.mem, "db", "*.sst"), filesLike(t, x.mem, "db", "*.blob"))
	for _, name := range names {
		fileDamage{name, 40, 1}.apply(t, x.mem)
	}
	require.ErrorIs(t, x.db.Verify(t.Context()), engine.ErrCorruption)
	require.Len(t, x.db.Metrics().Corruptions, len(names))
}

// TestOpenRefusesWrongComparatorOrOperator opens a database whose operands are only in the WAL, and
// one whose operands are only in tables.
func TestOpenRefusesWrongComparatorOrOperator(t *testing.T) {
	custom := *workloadOptions("custom")
	otherOrder := &engine.Comparator{Name: "test.Other", Compare: custom.Comparator.Compare}
	type families = map[string]engine.FamilyOptions
	mem, want := vfs.NewMem(), keyValues{familyPrefix("custom"): ""}
	db := open(t, "db", customOptions(mem))
	require.NoError(t, toggleFamily(want, "lists")(db))
	require.NoError(t, writeToFamilies(want, 1, "v").apply(db, engine.SyncPerWrite))
	states := map[string]*vfs.Mem{"WAL": mem.CrashKeepAll(), "tables": mem}
	require.NoError(t, errors.Join(db.Flush(), db.Close()))
	for _, c := range []struct {
		name, named string
		opts        families
	}{
		{"no comparator", "test.LongestFirst", nil},
		{"other comparator", "test.LongestFirst", families{"custom": {Comparator: otherOrder, MergeOperator: custom.MergeOperator}}},
		{"comparator for a bytewise family", "test.Other", families{"custom": custom, "lists": {Comparator: otherOrder}}},
		{"no operator", "test.Append", families{"custom": {Comparator: custom.Comparator}}},
		{"other operator", "test.Append", families{"custom": {Comparator: custom.Comparator, MergeOperator: engine.Uint64Add()}}},
		{"other built-in operator", "StringAppendOperator", families{"custom": custom, "lists": {MergeOperator: engine.Uint64Add()}}},
		{"other delimiter", "delimiter=lists", families{"custom": custom, "lists": {MergeOperator: engine.StringAppend(",")}}},
	} {
		for state, fs := range states {
			t.Run(c.name+" with "+state, func(t *testing.T) {
				before, opts := filesIn(t, fs, "db"), small(fs)
				opts.Families = c.opts
				db, err := engine.Open("db", opts)
				if err == nil {
					db.Close()
				}
				require.True(t, errors.Is(err, engine.ErrUnsupported) || errors.Is(err, engine.ErrInvalidArgument), "%v", err)
				require.ErrorContains(t, err, c.named)
				require.Empty(t, difference(before, filesIn(t, fs, "db")))
			})
		}
	}
	for _, fs := range states {
		(&familyFixture{want: want}).requireContents(t, fs, "db", nil)
	}
}

// The intact start of a damaged manifest or mirror may still have a family that was dropped later.
func TestRepairNeedsNoComparatorOfDroppedFamily(t *testing.T) {
	for _, pattern := range []string{"MANIFEST-*", "CAMBIUM-MIRROR"} {
		for _, lastEdit := range []bool{false, true} {
			fs := vfs.NewMem()
			db := open(t, "db", small(fs))
			require.NoError(t, second(db.CreateFamily("old", &engine.FamilyOptions{Comparator: caseInsensitive})))
			name := filesLike(t, fs, "db", pattern)[0]
			end := int64(len(contentsOf(t, fs, name)))
			require.NoError(t, db.DropFamily("old"))
			put(t, db, "a=1")
			if !lastEdit {
				require.NoError(t, db.Flush())
			}
			require.NoError(t, db.Close())
			fileDamage{name, end + 10, 1}.apply(t, fs)

			report, err := engine.Repair("db", small(fs))
			require.NoError(t, err, "%s, last edit: %v", pattern, lastEdit)
			require.Empty(t, report.Ranges, pattern)
			requireStored(t, "db", fs, "a=1")
		}
	}
}

// If no intact edit has the drop, the OPTIONS file still shows it.
func TestRepairNeedsNoComparatorAfterLostDrop(t *testing.T) {
	fs := vfs.NewMem()
	db := open(t, "db", small(fs))
	old, err := db.CreateFamily("old", &engine.FamilyOptions{Comparator: caseInsensitive})
	require.NoError(t, err)
	require.NoError(t, old.Put([]byte("bbbb"), []byte("2"), nil))
	put(t, db, "a=1")
	require.NoError(t, db.Flush())
	end := int64(len(contentsOf(t, fs, "db/"+mirrorName)))
	require.NoError(t, db.DropFamily("old"))
	require.NoError(t, db.Close())
	fileDamage{"db/" + mirrorName, end + 10, 1}.apply(t, fs)
	removeAll(t, fs, "MANIFEST-*")

	// Without its copy, the OPTIONS file may have lost the family to a truncation.
	unproven := fs.CrashKeepAll()
	removeAll(t, unproven, "CAMBIUM-OPTIONS")
	before := filesLike(t, unproven, "db", "*")
	_, err = engine.Repair("db", small(unproven))
	require.ErrorIs(t, err, engine.ErrUnsupported)
	require.Equal(t, before, filesLike(t, unproven, "db", "*"))

	_, err = engine.Repair("db", small(fs))
	require.NoError(t, err)
	requireStored(t, "db", fs, "a=1")
}

// The mirror shows the new comparator of a family, although one of its tables is missing.
func TestRepairOfRecreatedFamily(t *testing.T) {
	fs := vfs.NewMem()
	db := open(t, "db", small(fs))
	put(t, db, "a=1")
	require.NoError(t, errors.Join(db.Flush(), second(db.CreateFamily("f", nil))))
	name := filesLike(t, fs, "db", "MANIFEST-*")[0]
	end := int64(len(contentsOf(t, fs, name)))
	family := engine.FamilyOptions{Comparator: engine.ReverseBytewise()}
	require.NoError(t, errors.Join(db.DropFamily("f"), second(db.CreateFamily("f", &family))))
	killed := fs.CrashKeepAll()
	require.NoError(t, db.Close())
	fileDamage{name, end + 10, 0}.apply(t, killed)
	require.NoError(t, killed.Remove(filesLike(t, killed, "db", "*.sst")[0]))

	opts := small(killed)
	opts.Families = map[string]engine.FamilyOptions{"f": family}
	require.NoError(t, second(engine.Repair("db", opts)))
	requireClean(t, "db", opts)
}

// Without its first line, the engine's OPTIONS file resembles one from RocksDB.
func TestDamagedOptionsFileIsNotForeign(t *testing.T) {
	x := newFamilyFixture(t, nil)
	require.NoError(t, x.db.Close())
	name := filesLike(t, x.mem, "db", "OPTIONS-*")[0]
	operator := bytes.LastIndex(contentsOf(t, x.mem, name), []byte(" merge_operator="))
	fileDamage{name, 0, 1}.apply(t, x.mem)
	fileDamage{name, int64(operator) + 1, 1}.apply(t, x.mem)
	requireIntactOrCorrupt(t, customOptions(x.mem), "db", x.want, operator)
}

// An open iterator keeps the tables of a dropped family on disk.
func TestRepairIgnoresTablesOfDroppedFamily(t *testing.T) {
	fs := vfs.NewMem()
	db := open(t, "db", small(fs))
	defer db.Close()
	old, err := db.CreateFamily("old", &engine.FamilyOptions{Comparator: caseInsensitive})
	require.NoError(t, err)
	require.NoError(t, old.Put([]byte("key"), []byte("2"), nil))
	put(t, db, "a=1")
	require.NoError(t, db.Flush())
	defer old.NewIterator(nil).Close()
	require.NoError(t, db.DropFamily("old"))
	killed := fs.CrashKeepAll()
	require.Len(t, filesLike(t, killed, "db", "*.sst"), 2)
	require.NoError(t, killed.Remove(filesLike(t, killed, "db", "MANIFEST-*")[0]))

	report, err := engine.Repair("db", small(killed))
	require.NoError(t, err)
	require.Empty(t, report.Ranges)
	requireStored(t, "db", killed, "a=1")
}

// A family whose failed creation is still in the manifest must keep its section in OPTIONS.
func TestFamilyInDoubtKeepsItsSettings(t *testing.T) {
	mem := vfs.NewMem()
	fs := vfs.NewFault(mem)
	db := open(t, "db", small(fs))
	for i := range 40 { // among this many, a dropped family stays in OPTIONS until Close rewrites it
		require.NoError(t, second(db.CreateFamily(fmt.Sprint(i), nil)))
	}
	require.NoError(t, db.DropFamily("0"))
	fault := fs.Add(vfs.Rule{Ops: vfs.OpSync | vfs.OpCreate, Path: "MANIFEST-*", Err: vfs.ErrInjected, Forever: true})
	defer fault.Remove()
	require.ErrorIs(t, second(db.CreateFamily("first", &engine.FamilyOptions{MergeOperator: engine.StringAppend(",")})), vfs.ErrInjected)
	require.ErrorIs(t, second(db.CreateFamily("second", nil)), vfs.ErrInjected)
	_ = db.Close() // may report the fault

	db = open(t, "db", small(mem.CrashKeepAll()))
	defer db.Close()
	require.NoError(t, existingFamily(db, "first").Merge([]byte("k"), []byte("v"), nil))
}

// A failed CreateFamily may leave its section in the OPTIONS file.
func TestRepairIgnoresFailedCreateFamily(t *testing.T) {
	mem := vfs.NewMem()
	fs := vfs.NewFault(mem)
	db := open(t, "db", small(fs))
	defer db.Close()
	require.NoError(t, second(db.CreateFamily("kept", nil)))
	fs.Add(vfs.Rule{Ops: vfs.OpSync, Path: "OPTIONS-*", Err: vfs.ErrInjected})
	require.ErrorIs(t, second(db.CreateFamily("failed", &engine.FamilyOptions{Comparator: caseInsensitive})), vfs.ErrInjected)
	put(t, db, "a=1")
	killed := mem.CrashKeepAll()
	require.NoError(t, killed.Remove(filesLike(t, killed, "db", "MANIFEST-*")[0]))

	report, err := engine.Repair("db", small(killed))
	require.NoError(t, err)
	require.Empty(t, report.Ranges)
	repaired := open(t, "db", small(killed))
	defer repaired.Close()
	require.Equal(t, []string{engine.DefaultFamily, "kept"}, repaired.Families())
}
