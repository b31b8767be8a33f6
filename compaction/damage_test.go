package compaction

import (
	"context"
	"fmt"
	"math/rand"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/sstable"
)

// runAround runs plan like tree.run, but fails if it opens a table in d.
func (tr *tree) runAround(d Damage, plan *Plan) *Result {
	var busy Reservations
	require.True(tr.t, busy.Reserve(plan))
	env := tr.env()
	env.Damage = d
	env.OpenTable = func(t *manifest.Table) (*sstable.Reader, func(), error) {
		if d.has(t) {
			return nil, nil, fmt.Errorf("opened the damaged table %s", t)
		}
		return tr.openTable(t)
	}
	r, err := Run(context.Background(), env, plan)
	require.NoError(tr.t, err)
	require.NoError(tr.t, busy.Verify(plan, tr.v))
	if r != nil {
		tr.install(r)
	}
	return r
}

// idleAround runs the plans of all pickers until there are none.
func (tr *tree) idleAround(d Damage) {
	busy, tried := (*Reservations)(nil).Avoiding(d), map[uint64]bool{}
	pickers := []func() *Plan{
		func() *Plan { return d.PickDrop(tr.v, busy, tried) },
		func() *Plan { return PickDeleteOnly(tr.v, busy, tr.now) },
		func() *Plan { return NewAroundDamage(tr.options, d, tr.seq).Pick(tr.v, busy) },
		func() *Plan { return tr.garbage(d).Pick(tr.v, busy) },
		func() *Plan { return PickSmallFiles(tr.v, busy, tr.options) },
	}
	for i, plans := 0, 0; i < len(pickers); i++ {
		if plan := pickers[i](); plan != nil {
			require.Less(tr.t, plans, 5000, "compaction does not terminate; latest plan: %s (%s)", plan, plan.Reason)
			if tr.runAround(d, plan) == nil {
				tried[plan.Inputs[0].Tables[0].Num] = true
			}
			i, plans = -1, plans+1
		}
	}
}

// TestCompactionAroundDamage keeps declaring random tables damaged, until they occupy every level.
// The tables are in fact intact, so the tree must keep matching the model.
func TestCompactionAroundDamage(t *testing.T) {
	seeds := int64(8)
	if testing.Short() {
		seeds = 3
	}
	for seed := range testenv.Seeds(t, seeds) {
		rng := rand.New(rand.NewSource(seed))
		tr := newTree(t, Options{BaseBytes: 4 << 10, TargetFileBytes: 2 << 10, Ratio: 4})
		tr.vary(seed)
		tr.subcompactions = 1 + int(seed/2%3)
		d := Damage{}
		for round := range 40 {
			tr.workload(rng, 40, 300, 100)
			_, err := tr.flush()
			require.NoError(t, err)
			if round%8 == 0 {
				tr.snapshots = []uint64{tr.seq}
			}
			tables := slices.Concat(tr.v.Levels[:]...)
			if round%5 == 4 {
				d[tables[int(seed%2)*rng.Intn(len(tables))].Num] = true // even seeds: always the newest
			}
			if round%10 == 9 {
				tr.compactRange(nil, tr.v.Levels[0][0].Largest.User, d, func(*Plan) {})
			}
			tr.idleAround(d)
			require.Less(t, len(d.NewestL0(tr.v)), 8, "seed %d:\n%s", seed, tr.v)
			if round%10 == 9 {
				tr.check()
			}
		}
		names := tr.keyNames(300 + 300/20 + 2) // as in workload
		tr.deleteRange(names[0], names[len(names)-1])
		_, err := tr.flush()
		require.NoError(t, err)
		tr.idleAround(d)
		tr.check() // the snapshot still needs the tables
		tr.snapshots = nil
		tr.idleAround(d)
		require.Zero(t, tr.bytes(), "seed %d:\n%s", seed, tr.v)
	}
}

// TestDamagedTableSinks checks that a damaged L0 table that spans all keys costs one level, and
// does not make the write amplification grow with the amount of newer data.
func TestDamagedTableSinks(t *testing.T) {
	rng := rand.New(rand.NewSource(1))
	tr := newTree(t, Options{BaseBytes: 8 << 10, TargetFileBytes: 8 << 10, Ratio: 6})
	d := Damage{}
	for round := range 130 {
		for range 20 {
			value := make([]byte, 200)
			rng.Read(value)
			tr.put(fmt.Sprintf("key%06d", rng.Intn(1e6)), value)
		}
		tr.put("a", nil)
		tr.put("z", nil)
		r, err := tr.flush()
		require.NoError(t, err)
		if round == 20 {
			d[r.Tables[0].Num] = true
		}
		tr.idleAround(d)
	}
	require.Equal(t, d.Tables(tr.v), tr.v.Levels[bottom-1])
	require.Less(t, tr.rewritten.Load(), 9*tr.flushed.Load())
}

// TestIntraL0SkipsIngestedTables checks that a table that is newer than a memtable stays apart.
func TestIntraL0SkipsIngestedTables(t *testing.T) {
	tr := newTree(t, Options{})
	for range 4 {
		tr.put("k", nil)
		_, err := tr.flush()
		require.NoError(t, err)
	}
	require.Equal(t, tr.v.Levels[0], PickIntraL0(tr.v, nil, tr.seq, tr.options).Inputs[0].Tables)
	require.Equal(t, tr.v.Levels[0][1:], PickIntraL0(tr.v, nil, tr.seq-1, tr.options).Inputs[0].Tables)
}
