package engine_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestKeyOnWhichComparatorPanics passes such a key to every method that takes one.
func TestKeyOnWhichComparatorPanics(t *testing.T) {
	opts := &engine.Options{FS: vfs.NewMem(), Comparator: caseInsensitive, MergeOperator: engine.StringAppend("")}
	db := open(t, "db", opts)
	good, bad := []byte("key"), []byte("k")
	require.NoError(t, db.Put(good, nil, nil))
	seek := func(move func(*engine.Iterator, []byte) bool) error {
		it := db.NewIterator(nil)
		move(it, bad)
		return it.Close()
	}
	w, err := engine.NewTableWriter("table", opts)
	require.NoError(t, err)
	defer w.Abort()
	for i, err := range []error{
		db.Put(bad, nil, nil), db.Delete(bad, nil), db.Merge(bad, nil, nil), db.DeleteRange(bad, nil, nil), db.DeleteRange(nil, bad, nil),
		second(db.CompareAndSwap(bad, nil, good, nil)), second(db.Get(bad)), second(db.MultiGet([][]byte{good, bad})), second(db.Explain(bad)),
		db.Compact(bad, nil), db.NewIterator(&engine.IterOptions{Upper: bad}).Close(),
		seek((*engine.Iterator).SeekGE), seek((*engine.Iterator).SeekLT),
		db.Update(func(tx *engine.Tx) error { return tx.Put(bad, nil) }), w.Put(bad, nil),
	} {
		require.ErrorIs(t, err, engine.ErrInvalidArgument, "call %d", i)
	}
	lenient := *caseInsensitive
	lenient.Compare = bytes.Compare
	w, err = engine.NewTableWriter("lenient", &engine.Options{FS: opts.FS, Comparator: &lenient})
	require.NoError(t, err)
	require.NoError(t, errors.Join(w.Put(bad, nil), w.Put(good, nil), w.Close()))
	require.ErrorIs(t, db.Ingest("lenient"), engine.ErrInvalidArgument)
	require.NoError(t, db.Put([]byte("next"), nil, nil))
	require.NoError(t, db.Close())
	db = open(t, "db", opts)
	require.NoError(t, second(db.Get(good)))
	require.NoError(t, db.Close())
}

// TestShortKeyWithSpareCapacity passes a key that the comparator can slice beyond its length.
func TestShortKeyWithSpareCapacity(t *testing.T) {
	db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Comparator: &engine.Comparator{Name: "test.FourBytes",
		Compare: func(a, b []byte) int { return bytes.Compare(a[:4], b[:4]) }}})
	defer db.Close()
	require.ErrorIs(t, db.Put([]byte("long")[:1], nil, nil), engine.ErrInvalidArgument)
	require.NoError(t, db.Put([]byte("long"), nil, nil))
}

type clockFunc func() time.Time

func (f clockFunc) Now() time.Time { return f() }

// TestPanicAtEveryCallback makes the nth call of the comparator or the clock panic. No call may
// hang or return a wrong result, and the directory must keep all acknowledged writes.
func TestPanicAtEveryCallback(t *testing.T) {
	t.Parallel()
	t.Run("once", func(t *testing.T) { panicAtEveryCallback(t, false) })
	t.Run("from then on", func(t *testing.T) { panicAtEveryCallback(t, true) })
}

func panicAtEveryCallback(t *testing.T, sticky bool) {
	for n, reached := int64(1), true; reached; n += 1 + n/16 {
		var calls atomic.Int64
		maybePanic := func() {
			if call := calls.Add(1); call == n || (sticky && call > n) {
				panic("planted")
			}
		}
		opts := small(vfs.NewMem())
		opts.Comparator = &engine.Comparator{Name: "test.Backward", Compare: func(a, b []byte) int {
			maybePanic()
			return bytes.Compare(b, a)
		}}
		opts.Clock = clockFunc(func() time.Time {
			maybePanic()
			return time.Unix(1_700_000_000, 0)
		})
		acked := writeUntilPanic(t, opts)
		reached = calls.Swap(math.MinInt64) >= n
		db := open(t, "db", opts)
		for _, key := range acked {
			require.NoError(t, second(db.Get(key)), "call %d", n)
		}
		require.NoError(t, db.Verify(t.Context()), "call %d", n)
		require.NoError(t, db.Close())
	}
}

// writeUntilPanic returns the keys whose puts have succeeded.
func writeUntilPanic(t *testing.T, opts *engine.Options) (acked [][]byte) {
	ok := func(err error) bool {
		if err != nil {
			require.ErrorContains(t, err, "planted")
		}
		return err == nil
	}
	for round := range byte(3) {
		db, err := engine.Open("db", opts)
		if !ok(err) {
			continue
		}
		for i := range byte(12) {
			if key := []byte{i * 37, round}; ok(db.Put(key, nil, &engine.WriteOptions{TTL: time.Hour})) {
				acked = append(acked, key)
			}
			switch i { // the deletions affect no key
			case 2, 8:
				ok(db.DeleteRange([]byte{i * 37, 200}, []byte{i * 37, 100}, nil))
				ok(db.Delete([]byte{i}, nil))
				ok(db.Flush())
			case 5:
				ok(db.Compact(nil, nil))
			}
		}
		got := keyValues{}
		complete := ok(scanInto(got, "", db.NewIterator(nil)))
		for _, key := range acked {
			_, found := got[string(key)]
			require.True(t, found || !complete)
			ok(second(db.Get(key)))
		}
		require.NoError(t, db.Close())
	}
	return acked
}

type panickingHandler struct{ slog.Handler }

func (panickingHandler) Enabled(context.Context, slog.Level) bool  { return true }
func (panickingHandler) Handle(context.Context, slog.Record) error { panic("planted") }

func TestPanicsOfEventHandlersAndLoggerAreContained(t *testing.T) {
	db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Logger: slog.New(panickingHandler{}), Events: &engine.Events{
		Flushed:   func(engine.FlushInfo) { panic("planted") },
		Compacted: func(engine.CompactionInfo) { panic("planted") },
	}})
	for range 2 {
		require.NoError(t, db.Put([]byte("k"), nil, nil))
		require.NoError(t, db.Compact(nil, nil))
	}
	require.NoError(t, db.Close())
}

// TestDistinctKeysAreKept checks that a program can neither join nor separate existing keys.
func TestDistinctKeysAreKept(t *testing.T) {
	distinct := *caseInsensitive
	distinct.DistinctKeys = true
	opts := &engine.Options{FS: vfs.NewMem(), Comparator: &distinct}
	want := keyValues{"KEY": "upper", "key": "lower"}
	db := open(t, "db", opts)
	for key, value := range want {
		require.NoError(t, db.Put([]byte(key), []byte(value), nil))
	}
	require.NoError(t, db.Close())
	opts.Comparator = caseInsensitive
	db = open(t, "db", opts)
	defer db.Close()
	got, err := scanContents(db)
	require.NoError(t, err)
	require.Equal(t, want, got)

	require.NoError(t, open(t, "equal", opts).Close())
	opts.Comparator = &distinct
	require.ErrorIs(t, second(engine.Open("equal", opts)), engine.ErrInvalidArgument)
}

// TestEqualKeysSurviveDamagedOptions damages the record of equal keys and removes its copy.
func TestEqualKeysSurviveDamagedOptions(t *testing.T) {
	files := vfs.NewMem()
	opts := &engine.Options{FS: files, Comparator: caseInsensitive}
	db := open(t, "db", opts)
	require.NoError(t, db.Put([]byte("KEY"), []byte("old"), nil))
	require.NoError(t, db.Put([]byte("key"), []byte("new"), nil))
	require.NoError(t, db.Close())
	name := filesLike(t, files, "db", "OPTIONS-*")[0]
	fileDamage{name, int64(bytes.Index(contentsOf(t, files, name), []byte("equal_keys"))), 1}.apply(t, files)
	require.NoError(t, files.Remove("db/CAMBIUM-OPTIONS"))
	require.NoError(t, second(engine.Repair("db", opts)))
	db = open(t, "db", opts)
	defer db.Close()
	got, err := scanContents(db)
	require.NoError(t, err)
	require.Equal(t, keyValues{"key": "new"}, got)
}

// TestDistinctKeysSurviveLostOptions changes the setting after both OPTIONS files have been lost.
func TestDistinctKeysSurviveLostOptions(t *testing.T) {
	for _, distinct := range []bool{false, true} {
		for _, how := range []string{"remove", "truncate"} {
			files, comparator := vfs.NewMem(), *caseInsensitive
			comparator.DistinctKeys = distinct
			opts := &engine.Options{FS: files, Families: map[string]engine.FamilyOptions{"names": {Comparator: &comparator}}}
			original := open(t, "original", opts)
			require.NoError(t, errors.Join(original.Checkpoint("db"), original.Close()))
			if distinct {
				require.NoError(t, open(t, "db", opts).Close()) // the record moves to a new manifest
			}
			for _, name := range filesLike(t, files, "db", "*OPTIONS*") {
				if how == "remove" {
					require.NoError(t, files.Remove(name))
				} else {
					writeFile(t, files, name, contentsOf(t, files, name)[:60])
				}
			}
			comparator.DistinctKeys = !distinct
			require.ErrorIs(t, second(engine.Repair("db", opts)), engine.ErrInvalidArgument, how)
			require.Error(t, second(engine.Open("db", opts)), how)
			comparator.DistinctKeys = distinct
			require.NoError(t, second(engine.Repair("db", opts)), how)
			require.NoError(t, open(t, "db", opts).Close(), how)
		}
	}
}
