package engine_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// loadHundredFamilies creates 100 families, writes values of 1000 bytes, and reads them. The first
// half goes to all families in turn, and the second half fills one family after the other. It
// calls sample regularly.
func loadHundredFamilies(t *testing.T, db *engine.DB, keys int, sample func()) {
	families := make([]*engine.Family, 100)
	for i := range families {
		var err error
		families[i], err = db.CreateFamily(fmt.Sprint("family-", i), nil)
		require.NoError(t, err)
	}
	familyOf := func(i int) *engine.Family {
		if i < keys/2 {
			return families[i%100]
		}
		return families[(i-keys/2)*200/keys]
	}
	key := func(i int) []byte { return fmt.Appendf(nil, "key-%08x", uint32(i)*2654435761) }
	random, value := rand.NewChaCha8([32]byte{}), make([]byte, 1000)
	for i := range keys {
		_, _ = random.Read(value[:500]) // never fails
		require.NoError(t, familyOf(i).Put(key(i), value, nil))
		if i%200 == 0 {
			sample()
		}
	}
	for i := 0; i < keys; i += 5 {
		require.NoError(t, familyOf(i).View(key(i), func([]byte) error { return nil }))
	}
	n := 0
	for _, f := range families {
		for range f.All(nil) {
			n++
		}
	}
	sample()
	require.Equal(t, keys, n)
}

// TestHundredFamiliesShareTheBudget writes more than the budget, and checks the engine's own count
// of its memory. TestHundredFamiliesUnderTheBudget measures the process.
func TestHundredFamiliesShareTheBudget(t *testing.T) {
	db := open(t, "db", &engine.Options{FS: vfs.NewMem(), MemoryBudget: engine.MinMemoryBudget, Sync: engine.SyncNone})
	defer db.Close()
	loadHundredFamilies(t, db, 10_000, func() {
		m := db.Metrics()
		require.LessOrEqual(t, m.Memtables.ActiveBytes+m.Memtables.SealedBytes+m.Cache.Bytes, int64(engine.MinMemoryBudget))
	})
	require.Len(t, db.Metrics().Families, 101)
}

// TestIdleFamilyDoesNotPinTheWAL writes one key to a family, and many memtables to another.
func TestIdleFamilyDoesNotPinTheWAL(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	defer db.Close()
	want := keyValues{}
	require.NoError(t, errors.Join(toggleFamily(want, "idle")(db), toggleFamily(want, "empty")(db)))
	require.NoError(t, existingFamily(db, "idle").Merge([]byte("k"), []byte("once"), nil))
	want[familyPrefix("idle")+"k"] = "once"
	first := filesLike(t, mem, "db", "*.log")
	for round := range 4 {
		putRandom(t, db, want, fmt.Sprint(round), 100, 5000)
		waitIdle(t, db)
		require.Equal(t, 1, db.Metrics().WAL.Segments)
		require.LessOrEqual(t, countFiles(t, mem, "*.log"), 3, "the active segment and two for recycling")
	}
	require.NotContains(t, filesLike(t, mem, "db", "*.log"), first[0])
	require.Empty(t, difference(want, recoverState(t, crashImage{fs: mem.CrashLoseUnsynced()})))
}

// fillFamily writes two overlapping tables with blob files, and leaves more writes in the memtable.
func fillFamily(t *testing.T, db *engine.DB, name string) (f *engine.Family, want keyValues) {
	f, err := db.CreateFamily(name, workloadOptions(name))
	require.NoError(t, err)
	want = keyValues{}
	for round := range 3 {
		if round > 0 {
			require.NoError(t, db.Flush())
		}
		for i := round; i < 5; i++ {
			k := fmt.Sprint("k", i)
			want[k] = string(largeValue(i, round, 10_000))
			require.NoError(t, f.Put([]byte(k), []byte(want[k]), nil))
		}
	}
	return f, want
}

func requireNoDataFiles(t *testing.T, mem *vfs.Mem, db *engine.DB) {
	t.Helper()
	waitIdle(t, db)
	require.Empty(t, filesLike(t, mem, "db", "*.sst"))
	require.Empty(t, filesLike(t, mem, "db", "*.blob"))
}

func TestDroppedFamilyWithOpenReaders(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	defer db.Close()
	f, want := fillFamily(t, db, "lists")
	it, snapshot, tx, b := f.NewIterator(nil), db.NewSnapshot(), db.Begin(), db.NewBatch()
	defer snapshot.Close()
	b.Put([]byte("k"), nil)
	b.In(f).Put([]byte("k"), nil)
	require.NoError(t, errors.Join(second(tx.In(f).Get([]byte("k1"))), tx.Put([]byte("k"), nil)))
	require.NoError(t, f.Compact(nil, nil))
	require.NoError(t, db.DropFamily("lists"))
	require.NoError(t, second(db.CreateFamily("lists", nil)))
	flushAndWait(t, db)

	for i, err := range []error{
		db.Apply(b, nil), tx.Commit(), f.Put([]byte("k"), nil, nil), f.Compact(nil, nil), f.DeleteRange(nil, nil, nil),
		f.Ingest(makeTable(t, mem, "table", "k=v")), second(f.Get([]byte("k1"))), second(snapshot.In(f).Get([]byte("k1"))),
		scanInto(keyValues{}, "", f.NewIterator(nil)), second(f.CompareAndSwap([]byte("k"), nil, nil, nil)),
	} {
		require.ErrorIs(t, err, engine.ErrNoFamily, "call %d", i)
	}
	got := keyValues{}
	require.NoError(t, scanInto(got, "", it))
	require.Empty(t, difference(want, got))
	requireNoDataFiles(t, mem, db)
	require.Equal(t, keyValues{familyPrefix("lists"): ""}, recoverState(t, crashImage{fs: mem.CrashLoseUnsynced()}))
}

// TestDroppedFamilyWithRunningWork drops a family while background work is blocked in the middle of
// writing one of its tables.
func TestDroppedFamilyWithRunningWork(t *testing.T) {
	for _, work := range []string{"flush", "compaction", "ingest"} {
		t.Run(work, func(t *testing.T) {
			mem := vfs.NewMem()
			fault := vfs.NewFault(mem)
			opts := small(fault)
			opts.Events = &engine.Events{BackgroundError: func(err error) { t.Error(err) }}
			db := open(t, "db", opts)
			defer db.Close()
			f, _ := fillFamily(t, db, "lists")
			run, want, ops := db.Flush, error(nil), vfs.OpSync
			table := makeTable(t, mem, "table", "z=v")
			switch work {
			case "compaction":
				require.NoError(t, db.Flush())
				run, want = func() error { return f.Compact(nil, nil) }, engine.ErrNoFamily
			case "ingest":
				run, want, ops = func() error { return f.Ingest(table) }, engine.ErrNoFamily, vfs.OpLink|vfs.OpCreate
			}
			waitIdle(t, db)
			g := blockOps(fault, vfs.Rule{Ops: ops, Path: "0*.sst"})
			defer g.release()
			done := make(chan error, 1)
			go func() { done <- run() }()
			<-g.reached
			require.NoError(t, db.DropFamily("lists"))
			g.release()
			require.ErrorIs(t, <-done, want)
			requireNoDataFiles(t, mem, db)
			require.NoError(t, db.Close())
			requireClean(t, "db", small(mem))
		})
	}
}

// repeatUntil calls each function in a loop of its own, until stop is called. stop returns the
// first error.
func repeatUntil(fns ...func() error) (stop func() error) {
	var g errgroup.Group
	var stopped atomic.Bool
	for _, fn := range fns {
		g.Go(func() (err error) {
			for err == nil && !stopped.Load() {
				err = fn()
			}
			return err
		})
	}
	return sync.OnceValue(func() error {
		stopped.Store(true)
		return g.Wait()
	})
}

// TestDroppedFamilyWithConcurrentUse creates and drops a family while other goroutines use it in
// every way. A batch that also counts in the default family must count only if it succeeds.
func TestDroppedFamilyWithConcurrentUse(t *testing.T) {
	mem := vfs.NewMem()
	opts := small(mem)
	opts.MergeOperator = engine.Uint64Add()
	opts.Events = &engine.Events{BackgroundError: func(err error) { t.Error(err) }}
	opts.FastMaintenance()
	db := open(t, "db", opts)
	defer db.Close()
	var current atomic.Pointer[engine.Family]
	current.Store(existingFamily(db, engine.DefaultFamily))
	var applied, copies atomic.Int64
	use := func(fn func(f *engine.Family) error) func() error {
		return func() error {
			if err := fn(current.Load()); !errors.Is(err, engine.ErrNoFamily) {
				return err
			}
			return db.Sync() // yields to the goroutine that creates the next family
		}
	}
	progress := make(chan struct{})
	write := use(func(f *engine.Family) error {
		b := db.NewBatch()
		b.Merge([]byte("count"), numberBytes(1))
		b.In(f).Put(fmt.Append(nil, applied.Load()%20), make([]byte, 9000))
		err := db.Apply(b, nil)
		if err == nil {
			applied.Add(1)
		}
		select {
		case progress <- struct{}{}:
		default:
		}
		return err
	})
	stop := repeatUntil(write, write,
		use(func(f *engine.Family) error { return scanInto(keyValues{}, "", f.NewIterator(nil)) }),
		use(func(f *engine.Family) error { return f.Compact(nil, nil) }),
		func() error {
			db.Metrics()
			return db.Verify(t.Context())
		},
		func() error {
			dir := fmt.Sprint("copy", copies.Add(1))
			if err := db.Checkpoint(dir); err != nil {
				return err
			}
			report, err := engine.CheckWith(t.Context(), dir, small(mem), nil)
			if err != nil {
				return err
			}
			return errors.Join(report.Problems...)
		})
	defer stop()
	for round := range testenv.Size(3, 30, 500) {
		f, err := db.CreateFamily("lists", workloadOptions("lists"))
		require.NoError(t, err)
		current.Store(f)
		for range 1 + round%4 {
			<-progress
		}
		require.NoError(t, db.DropFamily("lists"))
	}
	require.NoError(t, stop())
	n, err := numberAt(db.Get, []byte("count"))
	require.NoError(t, err)
	require.Equal(t, applied.Load(), n)
	require.NoError(t, errors.Join(db.DeleteRange(nil, nil, nil), db.Compact(nil, nil)))
	requireNoDataFiles(t, mem, db)
}

// TestConcurrentMergesAreCountedOnce merges into two families with each batch, while flushes and
// compactions run, and optionally while the WAL keeps failing. Every read must count each
// acknowledged operand exactly once, and no failed one.
func TestConcurrentMergesAreCountedOnce(t *testing.T) {
	for _, failing := range []bool{false, true} {
		t.Run(fmt.Sprint("failing WAL ", failing), func(t *testing.T) { countConcurrentMerges(t, failing) })
	}
}

func countConcurrentMerges(t *testing.T, failing bool) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem)
	opts := small(fault)
	opts.FastRetries()
	opts.MergeOperator = engine.Uint64Add()
	opts.Families = map[string]engine.FamilyOptions{"slow": {MergeOperator: &engine.MergeOperator{Name: "test.Add", Merge: engine.Uint64Add().Merge}}}
	db := open(t, "db", opts)
	defer db.Close()
	syncs := 0
	if failing {
		fault.Add(vfs.Rule{Ops: vfs.OpSync, Path: "*.log", Err: vfs.ErrInjected, Forever: true, Match: func(vfs.Op, string) bool {
			syncs++
			return syncs%23 == 0
		}})
	}
	tolerate := func(err error) error {
		if errors.Is(err, vfs.ErrInjected) {
			return nil
		}
		return err
	}
	slow, key := existingFamily(db, "slow"), []byte("count")
	var acked, running atomic.Int64 // running includes acked
	read := func() error {
		least, s := acked.Load(), db.NewSnapshot()
		defer s.Close()
		most, scanned := running.Load(), keyValues{}
		n, err := numberAt(s.Get, key)
		latest, latestErr := numberAt(slow.Get, key)
		if err = errors.Join(err, latestErr, scanInto(scanned, "", s.In(slow).NewIterator(nil))); err != nil {
			return err
		}
		if n < least || n > most || latest < n || latest > running.Load() || (n > 0 && scanned["count"] != string(numberBytes(n))) {
			return fmt.Errorf("read %d, %x and then %d, want %d to %d", n, scanned["count"], latest, least, most)
		}
		return nil
	}
	stop := repeatUntil(read, func() error { return tolerate(db.Flush()) }, func() error { return tolerate(db.Compact(nil, nil)) })
	defer stop()
	var writers errgroup.Group
	for range 4 {
		writers.Go(func() error {
			b := db.NewBatch()
			b.Merge(key, numberBytes(1))
			b.In(slow).Merge(key, numberBytes(1))
			b.Put([]byte("filler"), []byte(strings.Repeat("x", 200)))
			for left := testenv.Size(50, 1000, 20_000); left > 0; {
				running.Add(1)
				if err := db.Apply(b, nil); err == nil {
					acked.Add(1)
					left--
				} else {
					running.Add(-1)
					if tolerate(err) != nil {
						return err
					}
				}
			}
			return nil
		})
	}
	require.NoError(t, errors.Join(writers.Wait(), stop(), read()))
	t.Logf("%d merges, %+v", acked.Load(), db.Metrics().Compaction)
	fault.Clear()
	require.NoError(t, db.Close())
	db = open(t, "db", opts)
	defer db.Close()
	slow = existingFamily(db, "slow")
	require.NoError(t, read())
}

// TestReadOnlyOpenDuringFamilyChange replaces a family by one with another merge operator, after a
// reader has read the OPTIONS file and before it reads the manifest.
func TestReadOnlyOpenDuringFamilyChange(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	defer db.Close()
	require.NoError(t, second(db.CreateFamily("lists", workloadOptions("old"))))
	fault, want := vfs.NewFault(mem), keyValues{}
	change := sync.OnceFunc(func() {
		require.NoError(t, errors.Join(db.DropFamily("lists"), toggleFamily(want, "lists")(db)))
		for n := range 2 {
			require.NoError(t, writeToFamilies(want, n, "v").apply(db, engine.SyncPerWrite))
		}
	})
	fault.Add(vfs.Rule{Ops: vfs.OpOpen, Path: "MANIFEST-*", Match: func(vfs.Op, string) bool {
		change()
		return false
	}})
	reader, err := engine.OpenReadOnly("db", small(fault))
	require.NoError(t, err)
	defer reader.Close()
	got, err := scanContents(reader)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

// TestCloseDuringFamilyChanges closes the database while goroutines create, write and drop their
// own families. The next Open must find exactly the acknowledged changes.
func TestCloseDuringFamilyChanges(t *testing.T) {
	for round := range testenv.Size(3, 50, 2000) {
		mem := vfs.NewMem()
		db := open(t, "db", small(mem))
		var g errgroup.Group
		var models [3]keyValues
		var progress sync.WaitGroup
		for i := range models {
			progress.Add(1)
			g.Go(func() error {
				started := sync.OnceFunc(progress.Done)
				defer started()
				models[i] = keyValues{}
				for n := 0; ; n++ {
					if n == round%13 {
						started()
					}
					if err := changeOwnFamily(db, &models[i], fmt.Sprint("family", i), n); err != nil {
						return err
					}
				}
			})
		}
		progress.Wait()
		require.NoError(t, db.Close())
		require.ErrorIs(t, g.Wait(), engine.ErrClosed)
		got := recoverState(t, crashImage{fs: mem.CrashLoseUnsynced()})
		for i, want := range models {
			name := fmt.Sprint("family", i)
			require.Equal(t, len(familiesIn(want)) > 0, slices.Contains(familiesIn(got), name))
			require.Equal(t, keysOfFamily(want, name), keysOfFamily(got, name))
		}
	}
}

// changeOwnFamily runs step n of a cycle that creates a family, merges into it and drops it. It
// updates the model only on success.
func changeOwnFamily(db *engine.DB, model *keyValues, name string, n int) (err error) {
	next := maps.Clone(*model)
	if n%5 == 0 || n%5 == 4 {
		err = toggleFamily(next, name)(db)
	} else {
		w := writeToFamilies(next, n, strings.Repeat("v", 8000))
		err = w.update(db, engine.SyncNone)
	}
	if err == nil {
		*model = next
	}
	return err
}
