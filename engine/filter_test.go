package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// dropsMarked drops the values that end in an exclamation mark.
func dropsMarked(_, value []byte) bool { return bytes.HasSuffix(value, []byte("!")) }

func openWithFilter(t *testing.T, filter engine.CompactionFilter) (*engine.DB, *engine.Options) {
	opts := &engine.Options{FS: vfs.NewMem(), MergeOperator: engine.StringAppend(","), MinBlobSize: 300, CompactionFilter: &filter}
	db := open(t, "db", opts)
	t.Cleanup(func() { db.Close() })
	return db, opts
}

func TestFilterExposesNoOlderValue(t *testing.T) {
	db, opts := openWithFilter(t, engine.CompactionFilter{Drop: dropsMarked})
	put(t, db, "a=old b=old")
	require.NoError(t, db.Compact(nil, nil))
	snapshot := db.NewSnapshot()
	put(t, db, "a=new! c=new!")
	require.NoError(t, db.Flush())
	require.Equal(t, "a=new! b=old c=new!", content(t, db, nil), "a flush does not filter")

	require.NoError(t, db.Compact(nil, nil))
	require.Equal(t, "b=old", content(t, db, nil))
	require.Equal(t, "a=old b=old", content(t, db, snapshot))
	require.NoError(t, errors.Join(snapshot.Close(), db.Compact(nil, nil), db.Close()))
	require.Equal(t, map[string]string{"b": "old"}, allPairs(t, "db", opts))
}

func TestFilterAndReaders(t *testing.T) {
	var db *engine.DB
	var late *engine.Snapshot
	var once sync.Once
	db, opts := openWithFilter(t, engine.CompactionFilter{Drop: func(key, value []byte) bool {
		once.Do(func() { late = db.NewSnapshot() })
		return dropsMarked(key, value)
	}})
	put(t, db, "a=1!")
	early := db.NewSnapshot()
	put(t, db, "b=1 z=1!")
	tx, it := db.Begin(), db.NewIterator(nil)
	require.NoError(t, db.Compact(nil, nil))

	require.Equal(t, "a=1! b=1", content(t, db, nil), "only the earlier snapshot keeps a value")
	require.Equal(t, "a=1!", content(t, db, early))
	require.Equal(t, "a=1! b=1 z=1!", content(t, db, late))
	require.True(t, it.Last())
	require.Equal(t, "z", string(it.Key()))
	require.NoError(t, second(tx.Get([]byte("z"))))
	require.NoError(t, tx.DeleteRange([]byte("c"), nil))
	require.ErrorIs(t, second(tx.Get([]byte("z"))), engine.ErrNotFound)
	require.NoError(t, errors.Join(tx.Commit(), it.Close(), early.Close(), late.Close(), db.Compact(nil, nil)))
	require.Equal(t, "b=1", content(t, db, nil))
	require.Len(t, filesLike(t, opts.FS, "db", "*.sst"), 1, "the readers have released the old files")
}

func TestFilterAndOperands(t *testing.T) {
	var seen sync.Map
	db, _ := openWithFilter(t, engine.CompactionFilter{Drop: func(key, value []byte) bool {
		seen.Store(fmt.Sprintf("%s=%s", key, value), true)
		return dropsMarked(key, value)
	}})
	merge := func(key string, operands ...string) {
		for _, operand := range operands {
			require.NoError(t, db.Merge([]byte(key), []byte(operand), nil))
		}
	}
	put(t, db, "folded=1!")
	require.NoError(t, db.Put([]byte("ttl"), []byte("1!"), &engine.WriteOptions{TTL: time.Hour}))
	merge("folded", "2")
	merge("ttl", "2")
	merge("dropped", "1", "2!")
	require.NoError(t, db.Compact(nil, nil))
	require.Equal(t, "folded=1!,2 ttl=2", content(t, db, nil))
	_, sawOperand := seen.Load("dropped=2!")
	require.False(t, sawOperand)
}

// A transaction keeps a compaction from merging an operand with the value that it sees.
func TestFilterAndOperandsAroundTransaction(t *testing.T) {
	for keysOnly, want := range map[bool]string{false: "k=1,2", true: ""} {
		db, _ := openWithFilter(t, engine.CompactionFilter{KeysOnly: keysOnly, Drop: func(_, _ []byte) bool { return true }})
		put(t, db, "k=1")
		tx := db.Begin()
		require.NoError(t, db.Merge([]byte("k"), []byte("2"), nil))
		require.NoError(t, db.Compact(nil, nil))
		require.Equal(t, want, content(t, db, nil))
		require.NoError(t, second(tx.Get([]byte("k"))))
		tx.Rollback()
	}
}

func TestFilterKeepsExpiringBaseBelowOperands(t *testing.T) {
	db, _ := openWithFilter(t, engine.CompactionFilter{Drop: func(_, _ []byte) bool { return true }})
	require.NoError(t, db.Put([]byte("k"), []byte("1"), &engine.WriteOptions{TTL: time.Hour}))
	require.NoError(t, db.Merge([]byte("k"), []byte("2"), nil))
	tx := db.Begin()
	defer tx.Rollback()
	require.NoError(t, db.Merge([]byte("k"), []byte("3"), nil))
	require.NoError(t, db.Compact(nil, nil))
	require.Equal(t, "k=1,2,3", content(t, db, nil))
}

func TestFilterKeepsEvidenceOfConflict(t *testing.T) {
	db, _ := openWithFilter(t, engine.CompactionFilter{Drop: func(_, _ []byte) bool { return true }})
	put(t, db, "job=1")
	tx := db.Begin()
	require.NoError(t, second(tx.Get([]byte("job"))))
	require.NoError(t, db.Delete([]byte("job"), nil))
	for range 2 {
		require.NoError(t, db.Compact(nil, nil))
		require.NoError(t, db.WaitIdle(t.Context()))
	}
	require.NoError(t, tx.Put([]byte("owner"), []byte("tx")))
	require.ErrorIs(t, tx.Commit(), engine.ErrConflict)
}

// The compactions within Open must not use a rule that the program has yet to load.
func TestFilterIsIdleDuringOpen(t *testing.T) {
	var calls atomic.Int32
	compactions := 0
	opts := &engine.Options{FS: vfs.NewMem(),
		CompactionFilter: &engine.CompactionFilter{Drop: func(_, _ []byte) bool { return calls.Add(1) < 0 }},
		Events: &engine.Events{Compacted: func(engine.CompactionInfo) {
			if bytes.Contains(debug.Stack(), []byte("engine.Open(")) {
				compactions++
				require.Zero(t, calls.Load())
			}
		}}}
	for range 30 {
		calls.Store(0)
		db := open(t, "db", opts)
		db.PauseCompactions() // leaves the small tables to the next Open
		put(t, db, "k=1")
		require.NoError(t, db.Close())
	}
	require.Positive(t, compactions)
}

// A read caches the result of many operands, which must not outlive the value below them.
func TestFilterInvalidatesMergeResults(t *testing.T) {
	db, _ := openWithFilter(t, engine.CompactionFilter{Drop: dropsMarked})
	put(t, db, "k=1!")
	require.NoError(t, db.Flush())
	for range 20 {
		require.NoError(t, db.Merge([]byte("k"), []byte("x"), nil))
	}
	require.Equal(t, "k=1!"+strings.Repeat(",x", 20), content(t, db, nil))
	require.NoError(t, db.Purge()) // leaves the operands in the memtable
	require.Equal(t, "k=x"+strings.Repeat(",x", 19), content(t, db, nil))
}

func TestFilterAndBlobValues(t *testing.T) {
	large := strings.Repeat("v", 400)
	t.Run("values", func(t *testing.T) {
		db, opts := openWithFilter(t, engine.CompactionFilter{Drop: dropsMarked})
		put(t, db, "a="+large+"! b="+large)
		require.NoError(t, db.Compact(nil, nil))
		require.Equal(t, "b="+large, content(t, db, nil))

		put(t, db, "b="+large+"!")
		require.NoError(t, db.Compact(nil, nil))
		require.Empty(t, filesLike(t, opts.FS, "db", "*.blob"))
	})
	t.Run("keys only", func(t *testing.T) {
		db, opts := openWithFilter(t, engine.CompactionFilter{KeysOnly: true, Drop: func(key, value []byte) bool { return value == nil && key[0] == 'a' }})
		put(t, db, "a1="+large+" a2=small b="+large)
		require.NoError(t, db.Flush())
		fileDamage{filesLike(t, opts.FS, "db", "*.blob")[0], 66, 0xff}.apply(t, opts.FS) // a read would keep a1
		require.NoError(t, db.Compact([]byte("a"), nil))
		require.Equal(t, "b="+large, content(t, db, nil))
	})
	t.Run("damaged", func(t *testing.T) {
		db, opts := openWithFilter(t, engine.CompactionFilter{Drop: dropsMarked})
		put(t, db, "a="+large+"! b=!")
		require.NoError(t, db.Flush())
		fileDamage{filesLike(t, opts.FS, "db", "*.blob")[0], 66, 0xff}.apply(t, opts.FS)
		require.NoError(t, db.Compact([]byte("a"), nil))
		require.ErrorIs(t, second(db.Get([]byte("a"))), engine.ErrCorruption)
		require.ErrorIs(t, second(db.Get([]byte("b"))), engine.ErrNotFound)
	})
}

func TestFilterThatPanics(t *testing.T) {
	var reports atomic.Int32
	filter := &engine.CompactionFilter{Drop: func(_, value []byte) bool { return value[1] == '!' }}
	db := open(t, "db", &engine.Options{FS: vfs.NewMem(), CompactionFilter: filter,
		Families: map[string]engine.FamilyOptions{"other": {CompactionFilter: filter}},
		Events:   &engine.Events{BackgroundError: func(error) { reports.Add(1) }}})
	defer db.Close()
	other := existingFamily(db, "other")
	put(t, db, "a=1 b=1! c=1")
	require.NoError(t, other.Put([]byte("b"), []byte("1!"), nil))

	err := db.Compact(nil, nil)
	require.ErrorIs(t, err, engine.ErrInvalidArgument)
	require.ErrorContains(t, err, `panicked for key "a", which is kept: runtime error: index out of range`)
	require.Equal(t, "a=1 c=1", content(t, db, nil))
	require.ErrorIs(t, second(other.Get([]byte("b"))), engine.ErrNotFound)
	require.EqualValues(t, 1, reports.Load())

	put(t, db, "a=22 c=22")
	require.NoError(t, db.Compact(nil, nil))
	require.ErrorIs(t, second(db.CreateFamily("bad", &engine.FamilyOptions{CompactionFilter: &engine.CompactionFilter{}})), engine.ErrInvalidArgument)
}

func TestFilterFreesFullDisk(t *testing.T) {
	var active atomic.Bool
	v := newVolume(t, 1000, engine.Options{CompactionFilter: &engine.CompactionFilter{Drop: func(_, value []byte) bool {
		return active.Load() && value[0]%2 == 0
	}}})
	capacity := v.fill(volumeBytes)
	active.Store(true)
	require.NoError(t, v.db.Compact(nil, nil))
	active.Store(false)
	require.NoError(t, v.db.WaitIdle(t.Context()))
	for i := range v.live {
		v.live[i] = v.value(i)[0]%2 != 0
	}
	v.check()
	require.Greater(t, v.fill(volumeBytes), capacity/4)
}
