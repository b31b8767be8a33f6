package engine

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// blobLoad is a database with incompressible values of 8 KB, which are in blob files.
type blobLoad struct {
	*DB
	t *testing.T
}

const blobLoadValueBytes = 8000

// newBlobLoad writes the keys in the given order, and flushes them to the given number of files.
func newBlobLoad(t *testing.T, order []int, files int) blobLoad {
	fs := vfs.NewMem()
	fs.SetDirect(4096)
	o := &Options{FS: fs, MemoryBudget: 256 << 20, Sync: SyncNone, VerifyRate: -1}
	// The readahead limit follows the cache, which otherwise grows once the writes have ended.
	o.tuning.cacheBytes = 128 << 20
	db, err := Open("db", o)
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	db.scheduler.PauseCompactions()
	random, value := rand.NewChaCha8([32]byte{}), make([]byte, blobLoadValueBytes)
	for n, i := range order {
		_, _ = random.Read(value) // never fails
		require.NoError(t, db.Put(growthKey(i), value, nil))
		if (n+1)%(len(order)/files) == 0 {
			require.NoError(t, db.Flush())
		}
	}
	return blobLoad{db, t}
}

// reads returns the disk reads that fn makes, and their bytes, if it starts without cached values.
func (l blobLoad) reads(fn func()) (count, bytes int) {
	for _, b := range l.defaultFamily.readState.Load().version.Blobs {
		l.cache.EvictFile(b.Num)
	}
	c := &l.tables.Counters
	c.DeviceReads.Store(0)
	c.DeviceBytes.Store(0)
	fn()
	return int(c.DeviceReads.Load()), int(c.DeviceBytes.Load())
}

// scan reads n values from key number first on.
func (l blobLoad) scan(first, n int, backward bool) {
	it := l.NewIterator(nil)
	ok, step := it.SeekGE(growthKey(first)), it.Next
	if backward {
		step = it.Prev
	}
	for ; ok && n > 1; n-- {
		require.Len(l.t, it.Value(), blobLoadValueBytes)
		ok = step()
	}
	require.True(l.t, ok)
	require.NoError(l.t, it.Close())
}

// TestBlobReadahead counts the disk reads of scans. Without readahead, each value takes one read.
func TestBlobReadahead(t *testing.T) {
	const values = 10_000
	for _, shuffled := range []bool{false, true} {
		t.Run(fmt.Sprint("shuffled=", shuffled), func(t *testing.T) {
			order := make([]int, values)
			for i := range order {
				order[i] = i
			}
			if shuffled {
				order = rand.New(rand.NewPCG(1, 2)).Perm(values)
			}
			l := newBlobLoad(t, order, 8)
			for _, first := range []int{0, values - 1} {
				count, bytes := l.reads(func() { l.scan(first, values, first > 0) })
				t.Logf("%d reads of %d bytes", count, bytes)
				require.Less(t, count, values/20)
				require.Less(t, bytes, values*blobLoadValueBytes*5/4)
			}

			count, getBytes := l.reads(func() {
				for i := range 100 {
					_, err := l.Get(growthKey(9000 + i))
					require.NoError(t, err)
				}
			})
			require.Equal(t, 100, count, "a get reads only its value")
			for _, n := range []int{1, 2, 3, 5, 8, 12, 18, 27, 50} {
				_, bytes := l.reads(func() {
					for i := range 10 {
						l.scan(300+701*i, n, i%2 == 0)
					}
				})
				require.Less(t, bytes, 10*n*(getBytes/100)*5/4, "scans of %d values", n)
			}
			finished := l.NewIterator(&IterOptions{Upper: growthKey(1000)})
			defer finished.Close()
			for finished.Next() {
			}
			require.True(t, l.cache.ReserveReadahead(l.cache.ReadaheadLimit()), "finished iterators hold no buffers")
			count, _ = l.reads(func() { l.scan(0, 1000, false) })
			require.Equal(t, 1000, count, "without memory, a scan reads single values")
		})
	}
}

// TestBlobGCReadsAhead collects files in which every other value is garbage.
func TestBlobGCReadsAhead(t *testing.T) {
	const values = 4000
	l := newBlobLoad(t, rand.New(rand.NewPCG(1, 2)).Perm(values), 4)
	for i := 0; i < values; i += 2 {
		require.NoError(t, l.Delete(growthKey(i), nil))
	}
	count, _ := l.reads(func() { require.NoError(t, l.Compact(nil, nil)) })
	require.Less(t, l.Metrics().Space.Blobs, int64(values*blobLoadValueBytes*6/10))
	require.Less(t, count, values/2/5)
}

// TestBlobValuesAreCached reads values that fit in the cache only in compressed form.
func TestBlobValuesAreCached(t *testing.T) {
	const values = 4000
	for _, scans := range []bool{false, true} {
		o := &Options{FS: vfs.NewMem(), Sync: SyncNone, VerifyRate: -1}
		o.tuning.cacheBytes = values * blobLoadValueBytes / 2
		db, err := Open("db", o)
		require.NoError(t, err)
		defer db.Close()
		random := rand.NewChaCha8([32]byte{})
		want := make([][]byte, values)
		for i := range want {
			want[i] = make([]byte, blobLoadValueBytes)
			_, _ = random.Read(want[i][:blobLoadValueBytes/8]) // never fails
			require.NoError(t, db.Put(growthKey(i), want[i], nil))
		}
		require.NoError(t, db.Flush())
		readAll := func() (diskReads uint64) {
			before := db.tables.Counters.BlockReads.Load()
			it := db.NewIterator(nil)
			defer it.Close()
			for i := range want {
				if scans {
					require.True(t, it.Next())
					require.Equal(t, want[i], it.Value())
					continue
				}
				got, err := db.Get(growthKey(i))
				require.NoError(t, err)
				require.Equal(t, want[i], got)
			}
			return db.tables.Counters.BlockReads.Load() - before
		}
		require.GreaterOrEqual(t, readAll(), uint64(values), "scans: %v", scans)
		readAll()
		require.Less(t, readAll(), uint64(values/20), "scans: %v", scans)
	}
}
