package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// edgeKeys are the smallest and the largest keys, in order.
var edgeKeys = []string{"", "\x00", "\x00\x00", "a", "\xff", "\xff\x00", "\xff\xff", strings.Repeat("\xff", 40)}

type edgeValue struct {
	bytes  []byte
	expiry time.Time
}

// pointReader has the read methods that DB and Snapshot share.
type pointReader interface {
	Get([]byte) ([]byte, error)
	View([]byte, func([]byte) error) error
	MultiGet([][]byte) ([][]byte, error)
	Has([]byte) (bool, error)
	ValueSize([]byte) (int, error)
	Expiry([]byte) (time.Time, error)
	NewIterator(*engine.IterOptions) *engine.Iterator
}

// nilIfEmpty returns the bytes of s. It returns the empty key as nil.
func nilIfEmpty(s string) []byte { return append([]byte(nil), s...) }

// requireEdges compares every read path of r with want. The comparisons tell nil from empty.
func requireEdges(t *testing.T, r pointReader, want map[string]edgeValue) {
	t.Helper()
	keys := slices.Sorted(maps.Keys(want))
	for _, k := range edgeKeys {
		key := nilIfEmpty(k)
		v, present := want[k]
		var viewed []byte
		got, getErr := r.Get(key)
		viewErr := r.View(key, func(b []byte) error {
			viewed = bytes.Clone(b)
			return nil
		})
		size, sizeErr := r.ValueSize(key)
		expiry, expiryErr := r.Expiry(key)
		for _, err := range []error{getErr, viewErr, sizeErr, expiryErr} {
			require.True(t, (present && err == nil) || (!present && errors.Is(err, engine.ErrNotFound)), "%q: %v", k, err)
		}
		has, hasErr := r.Has(key)
		multi, multiErr := r.MultiGet([][]byte{key})
		require.NoError(t, errors.Join(hasErr, multiErr))
		require.Equal(t, [][]byte{v.bytes, v.bytes, v.bytes}, [][]byte{got, viewed, multi[0]}, "%q", k)
		require.Equal(t, []any{present, len(v.bytes), v.expiry}, []any{has, size, expiry}, "%q", k)

		i, _ := slices.BinarySearch(keys, k)
		requireScan(t, r, engine.IterOptions{Lower: key}, keys[i:], want)
		requireScan(t, r, engine.IterOptions{Upper: []byte(k), KeysOnly: true}, keys[:i], want)
		it := r.NewIterator(nil)
		require.Equal(t, i < len(keys), it.SeekGE(key), "%q", k)
		require.Equal(t, i > 0, it.Prev(), "%q", k)
		require.Equal(t, i > 0, it.SeekLT(key), "%q", k)
		require.True(t, i == len(keys) || (it.Next() && string(it.Key()) == keys[i]), "%q", k)
		require.NoError(t, it.Close())
	}
}

// requireScan checks that an iterator with o returns keys, in both directions.
func requireScan(t *testing.T, r pointReader, o engine.IterOptions, keys []string, want map[string]edgeValue) {
	t.Helper()
	it := r.NewIterator(&o)
	at := func(ok bool, k string) {
		v := want[k]
		value := it.Value() != nil && bytes.Equal(it.Value(), v.bytes)
		if o.KeysOnly {
			value = it.Value() == nil
		}
		if !ok || it.Key() == nil || string(it.Key()) != k || !value || it.ValueSize() != len(v.bytes) || !it.Expiry().Equal(v.expiry) {
			t.Fatalf("%+v: got %#v = %#v (%d bytes, %v), want %q = %v: %v", o, it.Key(), it.Value(), it.ValueSize(), it.Expiry(), k, v, it.Err())
		}
	}
	for _, k := range keys {
		at(it.Next(), k)
	}
	require.False(t, it.Next())
	for _, k := range slices.Backward(keys) {
		at(it.Prev(), k)
	}
	require.False(t, it.Prev())
	require.NoError(t, it.Close())
}

// writeEdges applies one random write to db and to want.
func writeEdges(t *testing.T, db *engine.DB, fs vfs.FS, rng *rand.Rand, want map[string]edgeValue) {
	k := edgeKeys[rng.IntN(1+rng.IntN(len(edgeKeys)))]
	key := nilIfEmpty(k)
	v := edgeValue{bytes: bytes.Repeat([]byte{byte(rng.Uint32())}, []int{0, 0, 1, 400, 5000}[rng.IntN(5)])}
	deleteRange := func(hi []byte) {
		maps.DeleteFunc(want, func(x string, _ edgeValue) bool { return x >= k && (hi == nil || x < string(hi)) })
	}
	hi := []byte(max(k, edgeKeys[rng.IntN(len(edgeKeys))]))
	switch rng.IntN(10) {
	case 0:
		require.NoError(t, db.Delete(key, nil))
		delete(want, k)
	case 1:
		require.NoError(t, db.DeleteRange(key, hi, nil))
		deleteRange(hi)
	case 2:
		b := db.NewBatch()
		b.Put([]byte(edgeKeys[len(edgeKeys)-1]), nil)
		b.DeleteRange(key, nil)
		b.Put(hi, v.bytes)
		require.NoError(t, db.Apply(b, nil))
		deleteRange(nil)
		want[string(hi)] = v
	case 3:
		w, err := engine.NewTableWriter("edges.sst", &engine.Options{FS: fs})
		require.NoError(t, err)
		require.NoError(t, errors.Join(w.DeleteRange(key, hi), w.Put(key, v.bytes), w.Close(), db.Ingest("edges.sst")))
		deleteRange(hi)
		want[k] = v
	case 4:
		old := [][]byte{nil, {}}[rng.IntN(2)]
		swapped, err := db.CompareAndSwap(key, old, v.bytes, nil)
		require.NoError(t, err)
		have, present := want[k]
		require.Equal(t, present == (old != nil) && len(have.bytes) == 0, swapped)
		if swapped {
			want[k] = v
		}
	case 5, 6:
		v.expiry = time.UnixMilli(1<<43 + rng.Int64N(1000))
		b := db.NewBatch()
		b.PutExpiring(key, v.bytes, v.expiry)
		require.NoError(t, db.Apply(b, nil))
		want[k] = v
	default:
		require.NoError(t, db.Put(key, nilIfEmpty(string(v.bytes)), nil))
		want[k] = v
	}
}

// TestEdgeKeysAndEmptyValues runs a random history of the smallest and largest keys through
// memtables, the WAL, tables and blob files.
func TestEdgeKeysAndEmptyValues(t *testing.T) {
	steps := 600
	if testing.Short() {
		steps = 100
	}
	fs := vfs.NewMem()
	db := open(t, "db", small(fs))
	rng := rand.New(rand.NewPCG(36, 4))
	want, old := map[string]edgeValue{}, map[string]edgeValue{}
	snap := db.NewSnapshot()
	for range steps {
		writeEdges(t, db, fs, rng, want)
		switch rng.IntN(12) {
		case 0, 1:
			require.NoError(t, db.Flush())
		case 2:
			require.NoError(t, db.Compact(nil, [][]byte{nil, {0}}[rng.IntN(2)]))
		case 3:
			requireEdges(t, snap, old)
			require.NoError(t, errors.Join(snap.Close(), db.Close()))
			requireClean(t, "db", small(fs))
			db = open(t, "db", small(fs))
			snap, old = db.NewSnapshot(), maps.Clone(want)
		}
		requireEdges(t, db, want)
		x, err := db.Explain(nil)
		require.NoError(t, err)
		require.Equal(t, want[""].bytes != nil, x.Found)
	}
	require.NoError(t, errors.Join(snap.Close(), db.Close()))
}

// TestRocksDBReadsEdges checks that RocksDB reads the empty key, open-ended ranges and blob records
// that carry their length, and that this engine reads them after RocksDB has rewritten them.
func TestRocksDBReadsEdges(t *testing.T) { testenv.EachRocksDB(t, testRocksDBReadsEdges) }

func testRocksDBReadsEdges(t *testing.T) {
	dir := t.TempDir()
	db := open(t, dir, &engine.Options{MinBlobSize: 300})
	large := bytes.Repeat([]byte("compressible"), 100)
	put(t, db, "a=1 b=2 \xff\xff=3")
	require.NoError(t, errors.Join(db.Flush(), db.DeleteRange(nil, []byte("b"), nil), db.Put(nil, large, nil), db.Flush()))
	require.NoError(t, errors.Join(db.DeleteRange([]byte("c"), nil, nil), db.Put([]byte("\xff"), nil, nil), db.Close()))
	require.Equal(t, 3, compareWithRocksDB(t, dir))
	require.Equal(t, string(large)+"\n", run(t, "ldb", "--db="+dir, "get", ""), "a get goes through the filter")

	run(t, "ldb", "--db="+dir, "compact")
	db = open(t, dir, nil)
	defer db.Close()
	require.Equal(t, "="+string(large)+" b=2 \xff=", content(t, db, nil))
	size, err := db.ValueSize(nil)
	require.NoError(t, err)
	require.Len(t, large, size)
}

// TestOpenRangeCoversLongKeys deletes keys that are longer than the current limit, wherever they
// are stored.
func TestOpenRangeCoversLongKeys(t *testing.T) {
	long := bytes.Repeat([]byte{0xff}, engine.LimitKeyBytes)
	for _, compact := range []bool{false, true} {
		fs := vfs.NewMem()
		db := open(t, "db", &engine.Options{FS: fs, MaxKeyBytes: len(long)})
		put(t, db, "a=1 b=1")
		require.NoError(t, db.Put(long, nil, nil))
		if compact {
			require.NoError(t, db.Compact(nil, nil))
		}
		require.NoError(t, db.Close())
		db = open(t, "db", &engine.Options{FS: fs, MaxKeyBytes: 1})
		require.NoError(t, db.DeleteRange([]byte("b"), nil, nil))
		put(t, db, "c=2")
		crashed := open(t, "db", &engine.Options{FS: fs.CrashLoseUnsynced()})
		for _, db := range []*engine.DB{db, crashed} {
			require.Equal(t, "a=1 c=2", content(t, db, nil))
			require.NoError(t, db.Close())
		}
	}
}

func TestOpenRangeKeepsBoundsShort(t *testing.T) {
	db := open(t, "db", small(vfs.NewMem()))
	defer db.Close()
	snap := db.NewSnapshot() // keeps the tombstones
	defer snap.Close()
	for range 5 {
		put(t, db, "a-long-key=1")
		require.NoError(t, errors.Join(db.DeleteRange(nil, nil, nil), db.Flush()))
	}
	db.CurrentVersion(func(v *manifest.Version) {
		tables := slices.Concat(v.Levels[:]...)
		require.NotEmpty(t, tables)
		for _, table := range tables {
			require.Equal(t, "\xff", string(table.Largest.User))
		}
	})
}

// TestOpenRangeIsOrderedWithWrites races ever larger keys with batches that delete everything. A
// key that survives must have been written after the last deletion, and so must all larger keys.
func TestOpenRangeIsOrderedWithWrites(t *testing.T) {
	db := open(t, "db", &engine.Options{FS: vfs.NewMem(), Sync: engine.SyncNone})
	defer db.Close()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for n := range 500 {
			b := db.NewBatch()
			b.Put(bytes.Repeat([]byte{0xff}, n+1), nil)
			b.Put(fmt.Appendf(nil, "%03d", n), nil)
			if err := db.Apply(b, nil); err != nil {
				t.Error(err)
			}
		}
	})
	b := db.NewBatch()
	b.DeleteRange(nil, nil)
	for range 100 {
		require.NoError(t, db.Apply(b, nil))
		balance := 0
		for key := range db.All(nil) {
			balance++
			if key[0] == 0xff {
				balance -= 2
			}
		}
		require.Zero(t, balance, "a deletion removed only one key of a batch")
	}
}

func TestEmptyRangeWritesNothing(t *testing.T) {
	db := open(t, "db", small(vfs.NewMem()))
	defer db.Close()
	put(t, db, "=0 a=1")
	before := db.Metrics().VisibleSeq
	for _, r := range [][2][]byte{{nil, {}}, {{}, {}}, {[]byte("a"), []byte("a")}} {
		require.NoError(t, errors.Join(db.DeleteRange(r[0], r[1], nil), db.Compact(r[0], r[1])))
	}
	require.Equal(t, before, db.Metrics().VisibleSeq)
	require.Equal(t, "=0 a=1", content(t, db, nil))
}
