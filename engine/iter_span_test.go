package engine

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/invariants"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

func item(i int) []byte { return fmt.Appendf(nil, "item%06d", i) }

func openSpanTestDB(t *testing.T, clock Clock) *DB {
	t.Helper()
	db, err := Open("db", FlushOften(Options{FS: vfs.NewMem(), MemoryBudget: MinMemoryBudget, MemtableSize: 256 << 10, Sync: SyncNone, Clock: clock}))
	require.NoError(t, err)
	return db
}

// head returns the first key, or "" if there is none, and the number of dead keys stepped over to
// reach it.
func head(t *testing.T, db *DB, opts *IterOptions) (key string, skipped int) {
	t.Helper()
	it := db.NewIterator(opts)
	defer it.Close()
	if it.First() {
		key = string(it.Key())
	}
	require.NoError(t, it.Err())
	return key, it.skipRun.deadKeys
}

// TestHeadOfQueue repeatedly deletes the first key of a queue, in the memtable and in tables.
// Finding the head must step over only a few tombstones, however many there are.
func TestHeadOfQueue(t *testing.T) {
	for _, flush := range []bool{false, true} {
		db := openSpanTestDB(t, nil)
		n := 5000
		if invariants.Enabled { // invariant checks step through every skipped span
			n = 500
		}
		for i := range n {
			require.NoError(t, db.Put(item(i), make([]byte, 100), nil))
		}
		if flush {
			require.NoError(t, db.Flush())
		}
		skipped := 0
		for i := range n {
			key, dead := head(t, db, nil)
			require.Equal(t, string(item(i)), key)
			skipped += dead
			require.NoError(t, db.Delete(item(i), nil))
		}
		key, _ := head(t, db, nil)
		require.Empty(t, key)
		require.Less(t, skipped, 10*n)
		require.NoError(t, db.Close())
	}
}

// TestQueueWithRetries puts an item back after every tenth delete.
func TestQueueWithRetries(t *testing.T) {
	for name, retried := range map[string]func(i int) int{"recent": func(i int) int { return i - 5 }, "first": func(int) int { return 0 }} {
		db := openSpanTestDB(t, nil)
		n, skipped := 5000, 0
		if invariants.Enabled {
			n = 500
		}
		take := func(want int) {
			key, dead := head(t, db, nil)
			require.Equal(t, string(item(want)), key)
			skipped += dead
			require.NoError(t, db.Delete(item(want), nil))
		}
		for i := range n {
			require.NoError(t, db.Put(item(i), nil, nil))
		}
		for i := range n {
			take(i)
			if i%10 == 9 {
				require.NoError(t, db.Put(item(retried(i)), nil, nil))
				take(retried(i))
			}
		}
		require.Less(t, skipped, 20*n, name)
		require.NoError(t, db.Close())
	}
}

// TestEmptySpanInvalidation caches an empty span and checks which operations invalidate it.
func TestEmptySpanInvalidation(t *testing.T) {
	const n = 100
	live := string(item(n))
	for name, script := range map[string]struct {
		action      func(t *testing.T, db *DB)
		first       string
		stillCached bool
	}{
		"nothing": {func(*testing.T, *DB) {}, live, true},
		"put inside": {func(t *testing.T, db *DB) {
			require.NoError(t, db.Put(item(50), []byte("v"), nil))
		}, string(item(50)), false},
		"put inside, then delete": {func(t *testing.T, db *DB) {
			require.NoError(t, db.Put(item(50), []byte("v"), nil))
			require.NoError(t, db.Delete(item(50), nil))
		}, live, false},
		"put before":          {func(t *testing.T, db *DB) { require.NoError(t, db.Put([]byte("a"), nil, nil)) }, "a", true},
		"put of the live key": {func(t *testing.T, db *DB) { require.NoError(t, db.Put(item(n), []byte("v"), nil)) }, live, true},
		"delete inside":       {func(t *testing.T, db *DB) { require.NoError(t, db.Delete(item(50), nil)) }, live, true},
		"flush":               {func(t *testing.T, db *DB) { require.NoError(t, db.Flush()) }, live, true},
		"compare-and-swap inside": {func(t *testing.T, db *DB) {
			ok, err := db.CompareAndSwap(item(7), nil, []byte("v"), nil)
			require.NoError(t, err)
			require.True(t, ok)
		}, string(item(7)), false},
		"ingest inside": {func(t *testing.T, db *DB) {
			w, err := NewTableWriter("in.sst", &Options{FS: db.fs})
			require.NoError(t, err)
			require.NoError(t, w.Put(item(33), []byte("v")))
			require.NoError(t, w.Close())
			require.NoError(t, db.Ingest("in.sst"))
		}, string(item(33)), false},
	} {
		t.Run(name, func(t *testing.T) {
			db := openSpanTestDB(t, nil)
			defer db.Close()
			for i := range n + 1 {
				require.NoError(t, db.Put(item(i), []byte("v"), nil))
			}
			var before *Snapshot // taken while half of the keys are still live
			for i := range n {
				if i == n/2 {
					before = db.NewSnapshot()
					defer before.Close()
				}
				require.NoError(t, db.Delete(item(i), nil))
			}
			old := db.NewIterator(nil) // must keep its view, whatever is cached later
			defer old.Close()
			key, skipped := head(t, db, nil)
			require.Equal(t, live, key)
			require.Equal(t, n, skipped)
			after := db.NewSnapshot()
			defer after.Close()

			script.action(t, db)
			cached := db.defaultFamily.spanCache.Find(item(60), 0, db.visibleSeq.Load(), 1<<60)
			require.Equal(t, script.stillCached, cached != nil)
			key, _ = head(t, db, nil)
			require.Equal(t, script.first, key)
			key, _ = head(t, db, &IterOptions{Snapshot: before})
			require.Equal(t, string(item(n/2)), key)
			key, _ = head(t, db, &IterOptions{Snapshot: after})
			require.Equal(t, live, key)
			require.True(t, old.First())
			require.Equal(t, live, string(old.Key()))

			if cached != nil {
				it := db.NewIterator(&IterOptions{Lower: item(20)})
				defer it.Close()
				require.True(t, it.First())
				require.Less(t, it.skipRun.deadKeys, 3)
				require.NotNil(t, it.skipRun.skipped)
				bounded := db.NewIterator(&IterOptions{Lower: item(20), Upper: item(40)})
				defer bounded.Close()
				require.False(t, bounded.First())
				require.False(t, bounded.Last())
				require.NoError(t, bounded.Err())
			}
		})
	}
}

// TestStaleEmptySpan checks that the span that an old iterator finds does not apply to newer
// readers if a later write has filled it.
func TestStaleEmptySpan(t *testing.T) {
	for name, action := range map[string]func(db *DB) error{
		"active memtable": func(db *DB) error { return db.Put(item(50), []byte("v"), nil) },
		"sealed": func(db *DB) error {
			if err := db.Put(item(50), []byte("v"), nil); err != nil {
				return err
			}
			db.queue.stageMu.Lock()
			defer db.queue.stageMu.Unlock()
			return db.rotate()
		},
		"in a table": func(db *DB) error { return errors.Join(db.Put(item(50), []byte("v"), nil), db.Flush()) },
		"ingested": func(db *DB) error {
			w, err := NewTableWriter("in.sst", &Options{FS: db.fs})
			if err != nil {
				return err
			}
			return errors.Join(w.Put(item(50), []byte("v")), w.Close(), db.Ingest("in.sst"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			db := openSpanTestDB(t, nil)
			defer db.Close()
			for i := range 100 {
				require.NoError(t, db.Put(item(i), []byte("v"), nil))
				require.NoError(t, db.Delete(item(i), nil))
			}
			it := db.NewIterator(nil)
			defer it.Close()
			require.NoError(t, action(db))
			require.False(t, it.First())
			require.Equal(t, 100, it.skipRun.deadKeys)
			require.Nil(t, db.defaultFamily.spanCache.Find(item(60), 0, db.visibleSeq.Load(), 1<<60))
			key, _ := head(t, db, nil)
			require.Equal(t, string(item(50)), key)
		})
	}
}

// TestEmptySpanGrows checks that a cached span is extended at both ends, and that the cache holds
// several spans.
func TestEmptySpanGrows(t *testing.T) {
	db := openSpanTestDB(t, nil)
	defer db.Close()
	for i := range 1000 {
		require.NoError(t, db.Put(item(i), []byte("v"), nil))
	}
	drop := func(from, to int) {
		for i := from; i < to; i++ {
			require.NoError(t, db.Delete(item(i), nil))
		}
	}
	scan := func() (dead int) {
		it := db.NewIterator(nil)
		defer it.Close()
		for ok := it.First(); ok; ok = it.Next() {
			dead += it.skipRun.deadKeys
		}
		return dead
	}
	cached := func() (ranges []string) {
		for _, s := range db.defaultFamily.spanCache.List() {
			require.True(t, s.Validated.Load())
			ranges = append(ranges, fmt.Sprintf("%s..%s", s.Lower[4:], bytes.TrimSuffix(s.Upper[4:], []byte{0})))
		}
		return ranges
	}
	drop(100, 200)
	require.Equal(t, 100, scan())
	require.Equal(t, []string{"000100..000199"}, cached())
	drop(200, 250)
	drop(80, 100)
	scan()
	require.Equal(t, []string{"000080..000249"}, cached())
	drop(400, 500)
	scan()
	require.Equal(t, []string{"000080..000249", "000400..000499"}, cached())
	drop(250, 400)
	scan()
	require.Equal(t, []string{"000080..000400", "000400..000499"}, cached())
	require.Less(t, scan(), 5)
}

// TestEmptySpanClockGoesBack sets the clock back after a span of expired values has been cached.
func TestEmptySpanClockGoesBack(t *testing.T) {
	clock := &settableClock{now: time.UnixMilli(1_700_000_000_000)}
	db := openSpanTestDB(t, clock)
	defer db.Close()
	for i := range 50 {
		require.NoError(t, db.Put(item(i), []byte("v"), &WriteOptions{TTL: time.Minute}))
	}
	clock.set(time.UnixMilli(1_700_000_061_000))
	key, skipped := head(t, db, nil)
	require.Empty(t, key)
	require.Equal(t, 50, skipped)
	_, skipped = head(t, db, nil)
	require.Less(t, skipped, 3)
	clock.set(time.UnixMilli(1_700_000_059_000))
	key, _ = head(t, db, nil)
	require.Equal(t, string(item(0)), key)
}

type settableClock struct {
	mu  sync.Mutex
	now time.Time
}

func (c *settableClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *settableClock) set(to time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = to
}

// TestEmptySpanConcurrent runs scans that cache spans while a writer puts keys into them. Every
// scan that starts after a put has returned must see that put.
func TestEmptySpanConcurrent(t *testing.T) {
	db := openSpanTestDB(t, nil)
	defer db.Close()
	const n, rounds = 200, 2000
	for i := range n {
		require.NoError(t, db.Put(item(i), []byte("v"), nil))
		require.NoError(t, db.Delete(item(i), nil))
	}
	stop := make(chan struct{})
	var scanners sync.WaitGroup
	for range 2 {
		scanners.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				it := db.NewIterator(nil)
				it.First()
				it.Close()
			}
		})
	}
	for i := range rounds {
		key := item(i * 37 % n)
		require.NoError(t, db.Put(key, []byte("v"), nil))
		got, _ := head(t, db, nil)
		require.Equal(t, string(key), got, "round %d", i)
		require.NoError(t, db.Delete(key, nil))
		if i%500 == 499 {
			require.NoError(t, db.Flush())
		}
	}
	close(stop)
	scanners.Wait()
}
