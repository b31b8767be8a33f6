package engine

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// moveCounter counts the steps and seeks of an iterator. It fails from move number failAt on, if
// that is not 0.
type moveCounter struct {
	iterator.Iterator
	moves  *int
	failAt int
	err    error
}

var errMove = errors.New("injected iterator error")

func (c *moveCounter) count(ok bool) bool {
	*c.moves++
	if *c.moves == c.failAt {
		c.err = errMove
		return false
	}
	c.err = nil
	return ok
}

func (c *moveCounter) First() bool            { return c.count(c.Iterator.First()) }
func (c *moveCounter) Last() bool             { return c.count(c.Iterator.Last()) }
func (c *moveCounter) Next() bool             { return c.count(c.Iterator.Next()) }
func (c *moveCounter) Prev() bool             { return c.count(c.Iterator.Prev()) }
func (c *moveCounter) SeekGE(k ikey.Key) bool { return c.count(c.Iterator.SeekGE(k)) }
func (c *moveCounter) SeekLT(k ikey.Key) bool { return c.count(c.Iterator.SeekLT(k)) }
func (c *moveCounter) Err() error             { return errors.Join(c.err, c.Iterator.Err()) }

// countedScan returns the keys of a full scan in ascending order, and the number of steps and seeks
// that the scan made in all sorted runs. Move number failAt fails.
func countedScan(db *DB, snap *Snapshot, backward bool, failAt int) (pairs []string, moves int, err error) {
	it := db.NewIterator(&IterOptions{Snapshot: snap})
	it.merged.Close()
	it.rangeDels = nil
	runs := it.openRuns()
	for i := range runs {
		runs[i] = &moveCounter{Iterator: runs[i], moves: &moves, failAt: failAt}
	}
	it.merged = iterator.NewMerging(it.order, runs...)
	step := it.Next
	if backward {
		step = it.Prev
	}
	for step() {
		pairs = append(pairs, fmt.Sprintf("%s=%s", it.Key(), it.Value()))
	}
	if backward {
		slices.Reverse(pairs)
	}
	return pairs, moves, it.Close()
}

// skipDB is a database with shorthands for writing many entries.
type skipDB struct {
	*DB
	t *testing.T
}

func openSkipDB(t *testing.T, o Options) skipDB {
	if o.FS == nil {
		o.FS = vfs.NewMem()
	}
	o.Sync, o.Compression = SyncNone, NoCompression
	db, err := Open("db", &o)
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	return skipDB{db, t}
}

// each applies one batch, to which add contributes for each i in [0, n).
func (db skipDB) each(n int, add func(b *Batch, i int)) {
	b := db.NewBatch()
	for i := range n {
		add(b, i)
	}
	require.NoError(db.t, db.Apply(b, nil))
}

func (db skipDB) put(key, value string) {
	require.NoError(db.t, db.Put([]byte(key), []byte(value), nil))
}

func (db skipDB) flushIf(flush bool) {
	if flush {
		require.NoError(db.t, db.Flush())
	}
}

func (db skipDB) snapshot() *Snapshot {
	s := db.NewSnapshot()
	db.t.Cleanup(func() { s.Close() })
	return s
}

// requireCheapScans checks the result of a scan in each direction, and that it makes few moves. An
// error in any of those moves must be reported.
func (db skipDB) requireCheapScans(snap *Snapshot, want ...string) {
	db.t.Helper()
	for _, backward := range []bool{false, true} {
		db.defaultFamily.spanCache.Clear()
		got, moves, err := countedScan(db.DB, snap, backward, 0)
		require.NoError(db.t, err)
		require.Equal(db.t, want, got)
		require.Less(db.t, moves, 120, "backward: %v", backward)
		for failAt := 1; failAt <= moves; failAt++ {
			db.defaultFamily.spanCache.Clear()
			got, made, err := countedScan(db.DB, snap, backward, failAt)
			require.Subset(db.t, want, got)
			require.Equal(db.t, made >= failAt, errors.Is(err, errMove), "move %d, backward: %v", failAt, backward)
		}
	}
}

// TestScanSeeksPastRangeTombstones places the deleted keys and the tombstones in the same or in
// different memtables and tables.
func TestScanSeeksPastRangeTombstones(t *testing.T) {
	const n = 1000
	for name, bounds := range map[string]func(i int) (start, end int){
		"identical": func(int) (int, int) { return 0, n },
		"adjacent":  func(i int) (int, int) { return i, i + 1 },
		"shrinking": func(i int) (int, int) { return i / 2, n - i/2 },
	} {
		for _, flush := range [][2]bool{{false, false}, {true, false}, {false, true}, {true, true}} {
			t.Run(fmt.Sprint(name, flush), func(t *testing.T) {
				db := openSkipDB(t, Options{})
				db.each(n, func(b *Batch, i int) { b.Put(item(i), nil) })
				db.snapshot() // keeps the keys and the tombstones in the tables
				db.flushIf(flush[0])
				db.each(n, func(b *Batch, i int) {
					start, end := bounds(i)
					b.DeleteRange(item(start), item(end))
				})
				db.put("a", "1")
				db.put("z", "1")
				snap := db.snapshot()
				db.put("z", "2")
				db.flushIf(flush[1])
				db.requireCheapScans(nil, "a=1", "z=2")
				db.requireCheapScans(snap, "a=1", "z=1")
			})
		}
	}
}

func TestScanSeeksPastVersions(t *testing.T) {
	for _, flush := range []bool{false, true} {
		db := openSkipDB(t, Options{})
		db.put("a", "")
		db.put("z", "")
		snaps := []*Snapshot{db.snapshot()}
		for i := range 500 {
			db.put("hot", fmt.Sprint(i))
			snaps = append(snaps, db.snapshot()) // keeps the version in the table
		}
		db.flushIf(flush)
		db.requireCheapScans(nil, "a=", "hot=499", "z=")
		db.requireCheapScans(snaps[0], "a=", "z=")
		db.requireCheapScans(snaps[1], "a=", "hot=0", "z=")
		db.requireCheapScans(snaps[250], "a=", "hot=249", "z=")
	}
}

// TestScanRemembersDeadKeys covers the dead keys that no range tombstone lets a scan seek past.
// Only the first scan may step over them.
func TestScanRemembersDeadKeys(t *testing.T) {
	const n = 1000
	for name, kill := range map[string]func(db skipDB) *Snapshot{
		"point tombstones": func(db skipDB) *Snapshot {
			db.each(n, func(b *Batch, i int) { b.Delete(item(i)) })
			return nil
		},
		"a put into the range": func(db skipDB) *Snapshot {
			require.NoError(t, db.DeleteRange(item(0), item(n), nil))
			db.put(string(item(7)), "")
			require.NoError(t, db.Delete(item(7), nil))
			return nil
		},
		"a snapshot of keys that were rewritten": func(db skipDB) *Snapshot {
			db.each(n, func(b *Batch, i int) { b.Delete(item(i)) })
			defer db.flushIf(true)
			defer db.each(2*n, func(b *Batch, i int) { b.Put(item(i), nil) })
			return db.snapshot()
		},
	} {
		for _, backward := range []bool{false, true} {
			db := openSkipDB(t, Options{})
			db.put("a", "")
			db.each(n, func(b *Batch, i int) { b.Put(item(i), nil) })
			db.snapshot()
			snap := kill(db)
			for scan := range 3 {
				got, moves, err := countedScan(db.DB, snap, backward != (scan == 2), 0)
				require.NoError(t, err)
				require.Equal(t, []string{"a="}, got)
				require.Equal(t, scan > 0, moves < 50, "%s: scan %d made %d moves", name, scan, moves)
				db.put("a", "")
			}
		}
	}
}

// allocated returns the bytes that the process allocates while fn runs.
func allocated(fn func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	fn()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// TestOverlappingRangeDeletesCost takes overlapping range deletes through their life, with a read
// and a snapshot after each one. Splitting them at each other's bounds would allocate at least
// 8*n bytes for each.
func TestOverlappingRangeDeletesCost(t *testing.T) {
	const n = 4000
	fixed := rangeDeleteCosts(t, 1) // such as memtable arenas, which some builds put on the heap
	for step, bytes := range rangeDeleteCosts(t, n) {
		require.Less(t, bytes, fixed[step]+6000*n, "bytes allocated to %s", step)
	}
}

// rangeDeleteCosts returns the bytes that each step in the life of n range deletes allocates.
func rangeDeleteCosts(t *testing.T, n int) map[string]uint64 {
	fs := NewMemFS() // keeps no old versions of pages
	r := rand.New(rand.NewPCG(1, 1))
	db := openSkipDB(t, Options{FS: fs})
	costs := map[string]uint64{}
	measure := func(step string, fn func()) { costs[step] = allocated(fn) }
	seek := func() {
		it := db.NewIterator(nil)
		it.SeekGE(item(r.IntN(n)))
		if it.Close() != nil {
			t.Fatal(it.Err())
		}
	}
	write := func() {
		for range n {
			require.NoError(t, db.DeleteRange(item(r.IntN(n)), item(n+r.IntN(n)), nil))
			db.snapshot()
			seek()
		}
	}
	db.put(string(item(2*n)), "")
	measure("write", write)
	require.Greater(t, db.mem.Bytes(), int64(100*n), "tombstones count toward the memtable's size")
	measure("flush", func() { db.flushIf(true) })
	measure("write over a table", write)
	measure("ingest", func() {
		w, err := NewTableWriter("in.sst", &Options{FS: fs})
		require.NoError(t, err)
		for i := range n {
			require.NoError(t, w.DeleteRange(item(i), item(n+r.IntN(n))))
		}
		require.NoError(t, errors.Join(w.Close(), db.Ingest("in.sst")))
		seek()
	})
	measure("flush and compact", func() { require.NoError(t, db.Compact(nil, nil)) })
	write()
	require.NoError(t, db.Close())
	for _, readOnly := range []bool{true, false} {
		open := Open
		if readOnly {
			open = OpenReadOnly
		}
		measure(fmt.Sprint("replay with readOnly=", readOnly), func() {
			var err error
			db.DB, err = open("db", &Options{FS: fs})
			require.NoError(t, err)
			seek()
		})
		require.NoError(t, db.Close())
	}
	return costs
}

// TestSeekOpensFewTables checks that a seek loads only the range tombstones around its result.
func TestSeekOpensFewTables(t *testing.T) {
	fs := &openCounter{FS: vfs.NewMem()}
	db := openSkipDB(t, Options{FS: fs})
	db.snapshot()
	var paths []string
	for i := range 30 {
		paths = append(paths, fmt.Sprint("table", i))
		w, err := NewTableWriter(paths[i], &Options{FS: fs})
		require.NoError(t, err)
		require.NoError(t, w.DeleteRange(item(2*i), item(2*i+1)))
		if i%10 == 9 {
			require.NoError(t, w.Put(item(2*i), nil))
		}
		require.NoError(t, w.Close())
	}
	require.NoError(t, db.Ingest(paths...))
	require.NoError(t, db.Close())
	ro, err := OpenReadOnly("db", &Options{FS: fs})
	require.NoError(t, err)
	defer ro.Close()
	it := ro.NewIterator(nil)
	defer it.Close()
	for _, level := range it.readState.version.Levels {
		for _, table := range level {
			ro.tables.Drop(table.Num)
		}
	}
	fs.opens.Store(0)
	require.True(t, it.First())
	require.Equal(t, item(18), it.Key())
	require.Equal(t, int32(1), fs.opens.Load())
}

type openCounter struct {
	vfs.FS
	opens atomic.Int32
}

func (fs *openCounter) Open(name string, mode vfs.Mode) (vfs.File, error) {
	fs.opens.Add(1)
	return fs.FS.Open(name, mode)
}

// TestRangeDelCursorAtTableBounds checks a level in which adjacent tables share a user key, as old
// versions of RocksDB wrote them. Only the first table covers that key.
func TestRangeDelCursorAtTableBounds(t *testing.T) {
	db := openSkipDB(t, Options{})
	db.snapshot()
	for _, bounds := range []string{"az", "xz"} {
		require.NoError(t, db.DeleteRange([]byte(bounds[:1]), []byte(bounds[1:]), nil))
		db.flushIf(true)
	}
	it := db.NewIterator(nil)
	defer it.Close()
	tables := slices.Concat(it.readState.version.Levels[:]...)
	require.Len(t, tables, 2)
	narrowed := func(t *manifest.Table, smallest, largest ikey.Key) *manifest.Table {
		db.tables.Drop(t.Num)
		return &manifest.Table{Num: t.Num, Size: t.Size, Smallest: smallest, Largest: largest}
	}
	m := []byte("m")
	c := rangeDelCursor{tables: []*manifest.Table{
		narrowed(tables[1], tables[1].Smallest, ikey.Make(m, 9, ikey.KindSet)),
		narrowed(tables[0], ikey.Make(m, 8, ikey.KindSet), tables[0].Largest),
	}}
	want := map[string]uint64{"a": 1, "m": 1, "x": 2}
	keys := []string{"", "a", "m", "m\x00", "x", "z"}
	for _, from := range keys {
		for _, to := range keys {
			for _, key := range []string{from, to} {
				seq, _, err := c.cover(it, []byte(key))
				require.NoError(t, err)
				require.Equal(t, want[key], seq, "%q, then %q", from, to)
			}
		}
	}
}

// TestSkippingModel compares iterators with a flat model, over histories with long stretches of
// deleted keys, of versions and of merge operands, in both built-in orders.
func TestSkippingModel(t *testing.T) {
	seeds := uint64(24)
	if testing.Short() {
		seeds = 3
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runSkippingModel(t, seed) })
	}
}

func runSkippingModel(t *testing.T, seed uint64) {
	const keys = 200
	r := rand.New(rand.NewPCG(seed, 1))
	o := Options{MemoryBudget: MinMemoryBudget, MemtableSize: 64 << 10, MinBlobSize: -1, MergeOperator: StringAppend("")}
	keyAt := item // the key with the given index in the database's order
	if seed%4 >= 2 {
		o.Comparator, keyAt = ReverseBytewise(), func(i int) []byte { return item(keys - i) }
	}
	o.tuning.skipsBeforeLookup = []int{1, 2, 8}[seed%3]
	db := openSkipDB(t, o)
	type view struct {
		snap  *Snapshot
		state map[string]string
	}
	state := map[string]string{}
	views := []view{{nil, state}}
	for op := range 120 {
		lo := r.IntN(keys)
		n := 1 + r.IntN(1+r.IntN(keys-lo))
		deleteRange := func(lo, hi int) {
			for i := lo; i < hi; i++ {
				delete(state, string(keyAt(i)))
			}
		}
		switch choice := r.IntN(23); {
		case choice < 5: // many keys, or many versions of one key
			stride := min(choice, 1)
			db.each(n, func(b *Batch, i int) {
				key, value := keyAt(lo+i*stride), fmt.Sprintf("%0*d", 1+int(seed%2)*500, op*keys+i)
				b.Put(key, []byte(value))
				state[string(key)] = value
			})
		case choice < 9:
			require.NoError(t, db.DeleteRange(keyAt(lo), keyAt(lo+n), nil))
			deleteRange(lo, lo+n)
		case choice < 11:
			db.each(n, func(b *Batch, i int) { b.DeleteRange(keyAt(lo+i), keyAt(lo+i+1)) })
			deleteRange(lo, lo+n)
		case choice < 13:
			db.each(n, func(b *Batch, i int) { b.Delete(keyAt(lo + i)) })
			deleteRange(lo, lo+n)
		case choice < 15:
			views = append(views, view{db.snapshot(), maps.Clone(state)})
		case choice < 17:
			db.flushIf(true)
		case choice < 18:
			require.NoError(t, db.Compact(keyAt(lo), keyAt(lo+n)))
		case choice < 21: // operands for many keys, or many operands for one key
			stride := min(choice-18, 1)
			db.each(n, func(b *Batch, i int) {
				key, operand := keyAt(lo+i*stride), fmt.Sprint(op*keys+i)
				b.Merge(key, []byte(operand))
				state[string(key)] += operand
			})
		default:
			w, err := NewTableWriter(fmt.Sprint("table", op), &Options{FS: db.fs, Comparator: o.Comparator})
			require.NoError(t, err)
			key := keyAt(lo + r.IntN(n+1))
			require.NoError(t,
				errors.Join(w.DeleteRange(keyAt(lo), keyAt(lo+n)), w.Put(key, []byte("ingested")), w.Close(), db.Ingest(fmt.Sprint("table", op))))
			deleteRange(lo, lo+n)
			state[string(key)] = "ingested"
		}
		for _, v := range []view{views[0], views[r.IntN(len(views))]} {
			checkRandomMoves(t, r, db.NewIterator(&IterOptions{Snapshot: v.snap}), v.state, keys)
		}
		if op%4 == 0 {
			checkOwnWrites(t, r, db.Begin(), maps.Clone(state), keys, keyAt)
		}
	}
}

// checkOwnWrites checks iterators of tx after each of two rounds of its writes, and ends tx.
func checkOwnWrites(t *testing.T, r *rand.Rand, tx *Tx, state map[string]string, keys int, keyAt func(int) []byte) {
	defer tx.Rollback()
	write := func() {
		for range 3 {
			lo, kind, stride := r.IntN(keys), r.IntN(4), r.IntN(2)
			for i := range 1 + r.IntN(min(keys-lo, 40)) {
				key := keyAt(lo + i*stride)
				switch kind {
				case 0:
					state[string(key)] = fmt.Sprint(i)
					require.NoError(t, tx.Put(key, []byte(fmt.Sprint(i))))
				case 1:
					state[string(key)] += fmt.Sprint(i)
					require.NoError(t, tx.Merge(key, []byte(fmt.Sprint(i))))
				case 2:
					delete(state, string(key))
					require.NoError(t, tx.Delete(key))
				default:
					delete(state, string(key))
					require.NoError(t, tx.DeleteRange(key, keyAt(lo+i*stride+1)))
				}
			}
		}
	}
	write()
	before, stateBefore := tx.NewIterator(nil), maps.Clone(state)
	write()
	checkRandomMoves(t, r, tx.NewIterator(nil), state, keys)
	checkRandomMoves(t, r, before, stateBefore, keys)
}

// checkRandomMoves seeks to random keys below item(keys), steps in both directions, and closes it.
func checkRandomMoves(t *testing.T, r *rand.Rand, it *Iterator, state map[string]string, keys int) {
	compare := func(a, b string) int { return it.order.Compare([]byte(a), []byte(b)) }
	live := slices.SortedFunc(maps.Keys(state), compare)
	for range 4 {
		target := item(r.IntN(keys))
		at, _ := slices.BinarySearchFunc(live, string(target), compare)
		if r.IntN(2) == 0 {
			it.SeekGE(target)
		} else {
			it.SeekLT(target)
			at--
		}
		for step, forward := 0, false; step < 30; step++ {
			valid := at >= 0 && at < len(live)
			if it.Valid() != valid || (valid && (string(it.Key()) != live[at] || string(it.Value()) != state[live[at]])) {
				t.Fatalf("step %d from %s: on key %q (error %v), want index %d of %q", step, target, it.Key(), it.Err(), at, live)
			}
			if forward = forward != (r.IntN(12) == 0 || !valid); forward {
				it.Next()
				at = min(at+1, len(live))
			} else {
				it.Prev()
				at = max(at-1, -1)
			}
		}
	}
	require.NoError(t, it.Close())
}
