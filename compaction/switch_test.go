// These tests are long and single-threaded, so they are excluded from race builds.

//go:build !race

package compaction

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// TestSwitching alternates the policies on one tree and mixes in random plans. Each policy must
// finish compacting whatever tree it inherits, and reads at every snapshot must not change.
func TestSwitching(t *testing.T) {
	names := []string{"leveled", "tiered"}
	for seed := range int64(12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewSource(seed))
			o := Options{BaseBytes: 2 << 10 << rng.Intn(4), TargetFileBytes: 1 << 10 << rng.Intn(3), Ratio: 3 + rng.Intn(8),
				l0Trigger: 2 + rng.Intn(3), MaxRuns: 3 + rng.Intn(10), MaxSpace: 1.1 + rng.Float64()}
			tr := newTree(t, o)
			tr.vary(seed)
			for turn := range 18 {
				tr.policy = policies[names[(int(seed)+turn)%len(names)]](o)
				for range 1 + rng.Intn(6) {
					tr.workload(rng, 20+rng.Intn(120), 400, 150)
					_, err := tr.flush()
					require.NoError(t, err)
					if plan := tr.policy.Pick(tr.v, nil); plan != nil && rng.Intn(3) > 0 {
						tr.run(plan)
					}
				}
				switch rng.Intn(4) {
				case 0:
					tr.snapshots = append(tr.snapshots, tr.seq)
				case 1:
					if len(tr.snapshots) > 0 {
						tr.snapshots = slices.Delete(tr.snapshots, 0, 1)
					}
				}
				tr.now += uint64(rng.Intn(60))
				for range rng.Intn(4) {
					if plan := tr.randomPlan(rng); plan != nil {
						tr.run(plan)
					}
				}
				tr.check()
				tr.compactUntilIdle()
				tr.check()
				for _, s := range tr.policy.Scores(tr.v) {
					require.Less(t, s.Score, 1.0, "Pick has no work, but the score of L%d is at least 1", s.Level)
				}
			}
			tr.snapshots = nil
			tr.expireBases()
			tr.compactAll()
			tr.check()
			entries := uint64(0)
			for _, level := range tr.v.Levels {
				for _, table := range level {
					entries += table.Stats.Entries
				}
			}
			require.Equal(t, len(tr.modelAt(ikey.MaxSeq)), int(entries))
		})
	}
}

// TestTieredLimits checks that a fully compacted tree respects MaxRuns and MaxSpace.
func TestTieredLimits(t *testing.T) {
	rng := rand.New(rand.NewSource(3))
	o := Options{TargetFileBytes: 2 << 10, MaxRuns: 10, MaxSpace: 1.4}
	tr := newTree(t, o)
	tr.policy = NewTiered(o)
	for range 120 {
		tr.workload(rng, 150, 2000, 1)
		_, err := tr.flush()
		require.NoError(t, err)
		tr.compactUntilIdle()
		require.LessOrEqual(t, runsOf(tr.v), 10)
		require.Empty(t, tr.v.Levels[1])
		base := tr.v.LevelBytes(bottom)
		var upper int64
		for level := 1; level < bottom; level++ {
			upper += tr.v.LevelBytes(level)
		}
		if upper > 0 {
			require.LessOrEqual(t, float64(tr.bytes()), 1.4*float64(base))
		}
	}
	tr.check()
}
