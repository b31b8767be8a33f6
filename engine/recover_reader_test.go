package engine_test

import (
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// openOvertaken opens a reader, and calls write between its reads of the manifest and the WAL.
func openOvertaken(t *testing.T, fs vfs.FS, write func()) *engine.DB {
	fault := vfs.NewFault(fs)
	fault.Add(vfs.Rule{Ops: vfs.OpOpen, Path: "CAMBIUM-BACKLOG", Match: func(vfs.Op, string) bool {
		write()
		return false
	}})
	reader, err := engine.OpenReadOnly("db", &engine.Options{FS: fault})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, reader.Close()) })
	return reader
}

// A reader stops before an ingest that its manifest lacks, even if that retries a failed one.
func TestOpenReadOnlyStopsAtLaterIngest(t *testing.T) {
	for name, retry := range map[string]bool{"first attempt": false, "retry": true} {
		t.Run(name, func(t *testing.T) {
			mem := vfs.NewMem()
			fault := vfs.NewFault(mem)
			db := open(t, "db", &engine.Options{FS: fault})
			defer db.Close()
			table := makeTable(t, mem, "new.sst", "b=2")
			put(t, db, "a=1")
			if retry {
				fault.Add(vfs.Rule{Ops: vfs.OpSync, Path: "MANIFEST-*", Err: vfs.ErrInjected})
				require.Error(t, db.Ingest(table))
			}
			reader := openOvertaken(t, mem, func() {
				require.NoError(t, db.Ingest(table))
				put(t, db, "c=3")
			})
			require.Equal(t, "a=1", content(t, reader, nil))
		})
	}
}

func TestOpenReadOnlyDuringDropFamily(t *testing.T) {
	for name, staleOptions := range map[string]bool{"OPTIONS is updated": false, "OPTIONS is stale": true} {
		t.Run(name, func(t *testing.T) {
			mem := vfs.NewMem()
			fault := vfs.NewFault(mem)
			db := open(t, "db", &engine.Options{FS: fault})
			defer db.Close()
			require.NoError(t, second(db.CreateFamily("old", nil)))
			if staleOptions {
				fault.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "*.dbtmp", Err: vfs.ErrInjected})
			}
			reader := openOvertaken(t, mem, sync.OnceFunc(func() {
				require.NoError(t, db.DropFamily("old"))
				put(t, db, "old=dropped")
			}))
			require.Equal(t, "old=dropped", content(t, reader, nil))
			require.Equal(t, []string{engine.DefaultFamily}, reader.Families())
		})
	}
}

// The reader finds the family in the OPTIONS file, but not yet in the manifest.
func TestOpenReadOnlyDuringCreateFamily(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	db := open(t, "db", &engine.Options{FS: fault})
	defer db.Close()
	paused, resume, created := make(chan struct{}), make(chan struct{}), make(chan error)
	fault.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "MANIFEST-*", Delay: 1})
	fault.SetSleep(func(time.Duration) {
		close(paused)
		<-resume
	})
	go func() { created <- second(db.CreateFamily("new", nil)) }()
	<-paused
	reader := openOvertaken(t, mem, sync.OnceFunc(func() {
		close(resume)
		require.NoError(t, <-created)
		put(t, db, "new=created")
	}))
	require.Equal(t, "new=created", content(t, reader, nil))
	require.Equal(t, db.Families(), reader.Families())
}

// The writer replaces a failed WAL, but cannot remove the segments that the reader starts with.
func TestOpenReadOnlyDuringWALReplacement(t *testing.T) {
	for _, keepsAll := range []bool{false, true} {
		mem := vfs.NewMem()
		fault := vfs.NewFault(mem)
		db := open(t, "db", small(fault))
		require.NoError(t, db.Put([]byte("large"), make([]byte, 70_000), nil)) // fills the first segment
		require.NoError(t, db.Delete([]byte("large"), nil))
		put(t, db, "a=1")
		failed := slices.Max(filesLike(t, mem, "db", "*.log"))
		reader := openOvertaken(t, mem, sync.OnceFunc(func() {
			fault.Add(vfs.Rule{Ops: vfs.OpRemove, Path: "*.log", Forever: keepsAll, Err: vfs.ErrInjected})
			fault.Add(vfs.Rule{Ops: vfs.OpSync, Path: "*.log", Err: vfs.ErrInjected})
			require.Error(t, db.Put([]byte("failed"), nil, nil))
			require.Eventually(t, func() bool {
				if keepsAll {
					return db.Put([]byte("a"), []byte("2"), nil) == nil
				}
				return second(mem.Stat(failed)) != nil // the new segment has no header yet
			}, time.Minute, time.Millisecond)
		}))
		require.Equal(t, content(t, db, nil), content(t, reader, nil))
		require.NoError(t, db.Close())
	}
}

// If a writer changes the database during every attempt, a reader reports only real corruption.
func TestOpenReadOnlyBesideFasterWriter(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem).NoSurveys())
	defer db.Close()
	openDuring := func(ops vfs.Op, pattern string, change func() error) error {
		fault := vfs.NewFault(mem)
		fault.Add(vfs.Rule{Ops: ops, Path: pattern, Match: func(vfs.Op, string) bool {
			put(t, db, "a=1")
			require.NoError(t, change())
			return false
		}})
		return second(engine.OpenReadOnly("db", &engine.Options{FS: fault}))
	}
	compact := func() error { return db.Compact(nil, nil) }
	put(t, db, "a=1")
	require.NoError(t, compact())
	err := openDuring(vfs.OpStat, "*.sst", compact)
	require.True(t, engine.AsksForRetry(err), "%v", err)

	db.PauseCompactions()
	require.NoError(t, mem.Remove("db/"+db.LiveFiles()[0]))
	require.ErrorIs(t, openDuring(vfs.OpList, "", db.Flush), engine.ErrCorruption)
}

// The writer reclaims a value of each attempt's state, which looks like damage to the reader.
func TestCheckAndBackupBesideFasterWriter(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", &engine.Options{FS: mem})
	defer db.Close()
	other, err := db.CreateFamily("other", nil)
	require.NoError(t, err)
	require.NoError(t, other.Put([]byte("a"), []byte("1"), nil))
	require.NoError(t, db.Flush())
	firstTable := matching(t, mem, "db", "*.sst")[0]
	w := newOverwriter(db, 200, 17_000)
	w.all(t)
	compactAndWait(t, db)
	overwritten := 0
	reclaim := func() {
		w.put(t, overwritten)
		overwritten++
		compactAndWait(t, db)
	}
	reclaim() // a check reads a blob file with holes after the tables

	check := func() (*engine.CheckReport, error) {
		return engine.CheckWith(t.Context(), "db", small(mem), func(_ string, done, _ int) {
			if done == 1 {
				reclaim()
			}
		})
	}
	report, err := check()
	require.True(t, engine.AsksForRetry(err), "%v, %v", report, err)
	require.NotContains(t, err.Error(), "repair")

	fault := vfs.NewFault(mem)
	fault.Add(vfs.Rule{Ops: vfs.OpCreate, Path: "*.copy", Match: func(vfs.Op, string) bool {
		reclaim()
		return false
	}})
	_, err = engine.Backup(t.Context(), "db", "backups", small(fault))
	require.True(t, engine.AsksForRetry(err), "%v", err)

	flipByte(t, mem, firstTable, func(int64) int64 { return 1 })
	report, err = check()
	require.NoError(t, err, "damage that every attempt finds is real")
	require.Len(t, report.Problems, 1)
	require.ErrorContains(t, report.Problems[0], firstTable)
}

// Open checks the tables in parallel. Its error must not vary, or a reader would blame a writer.
func TestOpenReadOnlyNamesFirstMissingTable(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem).NoSurveys())
	db.PauseCompactions()
	for range 2 {
		put(t, db, "a=1")
		require.NoError(t, db.Flush())
	}
	defer db.Close()
	tables := matching(t, mem, "db", "*.sst")
	for _, name := range tables {
		require.NoError(t, mem.Remove("db/"+name))
	}
	var failures []string
	for _, slow := range tables {
		fault := vfs.NewFault(mem)
		fault.Add(vfs.Rule{Ops: vfs.OpOpen | vfs.OpStat, Path: slow, Delay: time.Millisecond, Forever: true})
		_, err := engine.OpenReadOnly("db", small(fault))
		require.ErrorIs(t, err, engine.ErrCorruption)
		failures = append(failures, err.Error())
	}
	require.Equal(t, failures[0], failures[1])
}

// A bad sector in a file whose damage is tolerated must be tolerated too.
func TestBadSectorInExpendableFile(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	put(t, db, "a=1")
	require.NoError(t, db.Close())
	for _, name := range append(matching(t, mem, "db", "CAMBIUM-*"), "IDENTITY") {
		fault := vfs.NewFault(mem)
		fault.Add(vfs.Rule{Ops: vfs.OpRead, Path: name, Err: syscall.EIO, Forever: true})
		for _, openDB := range []func(string, *engine.Options) (*engine.DB, error){engine.OpenReadOnly, engine.Open} {
			db, err := openDB("db", small(fault))
			require.NoError(t, err, name)
			value, err := db.Get([]byte("a"))
			require.NoError(t, err, name)
			require.Equal(t, "1", string(value))
			require.NoError(t, db.Close())
		}
	}
}
