package compaction

import (
	"fmt"
	"math"
	"math/rand"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// mergeL0 returns the plan that merges all of L0 of a small tree into the next level in use.
func mergeL0(v *manifest.Version) *Plan {
	return NewManual(v, nil, nil, Options{}).Next(v, nil, math.MaxInt64)
}

// compactRange runs a manual compaction with room for 16 tables, and calls after for each plan.
func (tr *tree) compactRange(lo, hi []byte, d Damage, after func(*Plan)) {
	m := NewManual(tr.v, lo, hi, tr.options)
	for range 2000 {
		env := tr.env()
		env.Damage = d
		m.Probe(env)
		plan := m.Next(tr.v, d, 16*m.o.TargetFileBytes)
		if plan == nil {
			return
		}
		if d == nil {
			m.Advance(tr.run(plan).Tables)
		} else {
			m.Advance(tr.runAround(d, plan).Tables)
		}
		after(plan)
	}
	tr.t.Fatalf("the manual compaction does not terminate:\n%s", tr.v)
}

// flushRandom flushes n incompressible values of 200 bytes with random keys.
func (tr *tree) flushRandom(rng *rand.Rand, prefix string, n int) {
	for range n {
		value := make([]byte, 200)
		rng.Read(value)
		tr.put(fmt.Sprintf("%s%09d", prefix, rng.Intn(1e9)), value)
	}
	tr.play("flush")
}

// TestManualSlices starts with L0 tables that span all keys. There may be more of them than the
// free levels can take.
func TestManualSlices(t *testing.T) {
	for name, newPolicy := range policies {
		for _, l0 := range []int{1, 8} {
			t.Run(fmt.Sprint(name, l0), func(t *testing.T) {
				rng := rand.New(rand.NewSource(1))
				tr := newTree(t, small)
				tr.policy = newPolicy(small)
				tr.subcompactions = 3
				for range 20 {
					tr.flushRandom(rng, "", 100)
					tr.compactUntilIdle()
				}
				for range l0 {
					tr.flushRandom(rng, "", 40*l0)
				}
				tr.compactRange(nil, nil, nil, func(plan *Plan) {
					require.LessOrEqual(t, plan.Bytes(), 17*small.TargetFileBytes, "%s", plan)
				})
				require.Empty(t, slices.Concat(tr.v.Levels[:bottom]...))
				for _, table := range tr.v.Levels[bottom] {
					require.Greater(t, int64(table.Size), small.TargetFileBytes/4)
				}
				require.EqualValues(t, 2000+40*l0*l0, entriesIn(tr.v.Levels[bottom]))
			})
		}
	}
}

func entriesIn(tables []*manifest.Table) (n uint64) {
	for _, t := range tables {
		n += t.Stats.Entries
	}
	return n
}

// TestManualBetweenOtherCompactions checks that all old data reaches the last level, whatever
// happens between the slices.
func TestManualBetweenOtherCompactions(t *testing.T) {
	for seed := range int64(6) {
		rng := rand.New(rand.NewSource(seed))
		tr := newTree(t, Options{BaseBytes: 2 << 10, TargetFileBytes: 512, Ratio: 3})
		tr.vary(seed)
		tr.minBlobSize = 80
		disturb := func(*Plan) {
			tr.workload(rng, 10, 300, 100)
			tr.play("flush")
			if plan := tr.randomPlan(rng); plan != nil {
				tr.run(plan)
			}
		}
		for range 60 {
			disturb(nil)
		}
		old := tr.seq
		tr.compactRange(nil, nil, nil, disturb)
		for _, table := range slices.Concat(tr.v.Levels[:bottom]...) {
			require.True(t, table.SmallestSeq == 0 || table.SmallestSeq > old, "seed %d: %s", seed, table)
		}
		tr.check()
	}
}

// TestManualOvertakesWriter appends more than a slice to the last level after each slice, either
// after all other keys or before the last one.
func TestManualOvertakesWriter(t *testing.T) {
	for otherKey, room := range map[string]int64{"!": 4 * small.TargetFileBytes, "z": math.MaxInt64} {
		rng := rand.New(rand.NewSource(1))
		tr := newTree(t, small)
		add := func(prefix string, n int) {
			tr.flushRandom(rng, prefix, n)
			tr.run(newPlan(tr.v, Input{0, tr.v.Levels[0]}, bottom, reasonL0))
		}
		add(otherKey, 1)
		add(fmt.Sprintf("%09d", tr.seq), 200)
		m := NewManual(tr.v, nil, nil, small)
		for n := 0; m.Next(tr.v, nil, room) != nil; n++ {
			require.Less(t, n, 20)
			m.Advance(tr.run(m.plan).Tables)
			add(fmt.Sprintf("%09d", tr.seq), 400)
		}
	}
}

func TestManualWithRoomForOneTable(t *testing.T) {
	rng := rand.New(rand.NewSource(1))
	tr := newTree(t, small)
	for i, n := range []int{10, 50, 50, 10, 50} {
		tr.flushRandom(rng, fmt.Sprint(i), n)
		plan := newPlan(tr.v, Input{0, tr.v.Levels[0]}, bottom, reasonL0)
		plan.TrivialMove = true
		tr.run(plan)
	}
	room := int64(tr.v.Levels[bottom][1].Size) + 500
	tr.options.TargetFileBytes = room
	m := NewManual(tr.v, nil, nil, tr.options)
	for m.Next(tr.v, nil, room) != nil {
		require.LessOrEqual(t, m.plan.Bytes(), room)
		m.Advance(tr.run(m.plan).Tables)
	}
}
