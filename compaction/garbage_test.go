package compaction

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/sstable"
)

func (tr *tree) surveyEnv(budget int) *SurveyEnv {
	env := &SurveyEnv{Env: tr.env(), RecentSeq: tr.recentSeq, HeavyWrites: true, Budget: budget}
	env.VisibleSeq = tr.seq - uint64(len(tr.pending)+len(tr.pendingRD))
	env.RangeDels = func(t *manifest.Table) (*rangedel.Set, error) {
		list, err := (&inputs{env: env.Env}).rangeDels(t)
		return rangedel.NewSet(t.Order, list), err
	}
	return env
}

// garbage surveys all tables.
func (tr *tree) garbage(d Damage) *Garbage {
	env := tr.surveyEnv(math.MaxInt)
	env.Damage = d
	require.NoError(tr.t, tr.survey.Update(tr.t.Context(), env))
	return tr.survey.Garbage(env, 0)
}

func numbered(i int) string { return fmt.Sprintf("key%06d", i) }

// fill calls write for the keys 0 to n-1, and flushes. value returns incompressible bytes.
func (tr *tree) fill(n int, write func(i int, value func(size int) []byte)) {
	random := rand.NewChaCha8([32]byte{})
	for i := range n {
		write(i, func(size int) []byte {
			b := make([]byte, size)
			_, _ = random.Read(b) // never fails
			return b
		})
	}
	_, err := tr.flush()
	require.NoError(tr.t, err)
}

// TestGarbageIsWeighed deletes either the few large values or the many small ones.
func TestGarbageIsWeighed(t *testing.T) {
	for _, minBlobSize := range []int64{0, 1000} {
		for _, deleteLarge := range []bool{true, false} {
			tr := newTree(t, Options{})
			tr.minBlobSize = minBlobSize
			tr.fill(2000, func(i int, value func(int) []byte) {
				tr.put(numbered(i), value(map[bool]int{true: 400_000, false: 20}[i%100 == 0]))
			})
			tr.compactAll()
			tr.fill(2000, func(i int, _ func(int) []byte) {
				if (i%100 == 0) == deleteLarge {
					tr.delete(numbered(i))
				}
			})
			require.InDelta(t, map[bool]int{true: 8e6}[deleteLarge], tr.garbage(nil).Bytes, 6e5)
		}
	}
}

func TestGarbageThatMustWait(t *testing.T) {
	const keys = 4000
	load := func(expiry func(i int) uint64) *tree {
		tr := newTree(t, Options{TargetFileBytes: 1 << 20})
		tr.fill(keys, func(i int, value func(int) []byte) { tr.putTTL(numbered(i), value(1000), expiry(i)) })
		tr.compactAll()
		return tr
	}
	never := func(int) uint64 { return 1 << 50 }

	t.Run("snapshot", func(t *testing.T) {
		tr := load(never)
		tr.snapshots = []uint64{tr.seq}
		tr.deleteRange(numbered(0), numbered(keys))
		tr.fill(0, nil)
		require.Zero(t, tr.compactUntilIdle())
		tr.snapshots = nil
		tr.compactUntilIdle()
		require.Empty(t, manifest.Versions{tr.v}.Tables())
	})
	t.Run("overwritten", func(t *testing.T) {
		tr := load(never)
		tr.fill(keys/2, func(i int, value func(int) []byte) { tr.put(numbered(2*i), value(1000)) })
		require.Zero(t, tr.compactUntilIdle())
		tr.recentSeq = tr.seq + 1
		require.NotZero(t, tr.compactUntilIdle())
	})
	t.Run("about to expire", func(t *testing.T) {
		tr := load(func(i int) uint64 { return uint64(10_000 * (1 + i%3)) })
		written := tr.rewritten.Load()
		for _, tr.now = range []uint64{10_000, 30_000} {
			tr.compactUntilIdle()
		}
		require.Empty(t, manifest.Versions{tr.v}.Tables())
		require.Equal(t, written, tr.rewritten.Load())
	})
	t.Run("narrow ranges", func(t *testing.T) {
		tr := load(never)
		tr.deleteRange(numbered(5), numbered(10))
		tr.deleteRange(numbered(keys-10), numbered(keys-5))
		tr.fill(0, nil)
		require.Zero(t, tr.compactUntilIdle())
	})
	t.Run("marked by RocksDB", func(t *testing.T) {
		tr := load(never)
		tr.v.Levels[bottom][1].MarkedForCompaction = true
		require.Equal(t, 1, tr.compactUntilIdle())
	})
}

// TestSurveyCostFollowsWrites counts the work of Update.
func TestSurveyCostFollowsWrites(t *testing.T) {
	tr := newTree(t, Options{TargetFileBytes: 64 << 10})
	work := func(budget int) int {
		env := tr.surveyEnv(budget)
		require.NoError(t, tr.survey.Update(t.Context(), env))
		return budget - env.Budget
	}
	tr.fill(2000, func(i int, value func(int) []byte) { tr.put(numbered(i), value(1000)) })
	tr.compactAll()
	tr.recentSeq = tr.seq + 1
	require.Zero(t, work(1e6), "a compacted tree needs no samples")

	tr.deleteRange(numbered(0), numbered(2000))
	tr.fill(0, nil)
	for range (manifest.Versions{tr.v}).Tables() {
		require.LessOrEqual(t, work(1), 4*(readCost+1), "the smallest budget allows one table")
	}
	require.Zero(t, work(1e6), "every table has had its turn")
}

func FuzzBlobSamples(f *testing.F) {
	var b blobSampler
	b.add(ikey.Make([]byte("key"), 7, ikey.KindBlobIndex), 1000)
	f.Add(b.encode())
	f.Fuzz(func(t *testing.T, property string) {
		b, _ := decodeBlobSampler(property)
		for _, s := range b.result(100) {
			require.GreaterOrEqual(t, s.weight, int64(0))
		}
	})
}

// A table with many range tombstones may not stay in the table cache, and Close waits for a survey.
func TestSurveyOpensNewerTableOnce(t *testing.T) {
	tr := newTree(t, Options{})
	tr.fill(1000, func(i int, value func(int) []byte) { tr.put(numbered(i), value(100)) })
	tr.fill(1000, func(i int, _ func(int) []byte) { tr.deleteRange(numbered(i)+"a", numbered(i)+"b") })
	env, opens := tr.surveyEnv(math.MaxInt), 0
	env.OpenTable = func(table *manifest.Table) (*sstable.Reader, func(), error) {
		opens++
		return tr.openTable(table)
	}
	require.NoError(t, tr.survey.Update(t.Context(), env))
	require.LessOrEqual(t, opens, 6)
}
