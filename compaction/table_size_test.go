package compaction

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestLastFileBytes(t *testing.T) {
	for _, c := range []struct{ tree, metadata, want uint64 }{
		{10 << 30, 0, 32 << 20},
		{64 << 30, 0, 128 << 20},
		{1 << 40, 0, 256 << 20},
		{1 << 40, 16 << 30, 64 << 20},
	} {
		var v manifest.Version
		v.Levels[bottom] = []*manifest.Table{{Size: c.tree, Stats: manifest.TableStats{MetadataBytes: c.metadata}}}
		o := Options{LastFileBytes: LastFileBytes(&v, 1<<20)}.withDefaults()
		require.EqualValues(t, c.want, o.fileBytes(bottom))
		require.Equal(t, o.TargetFileBytes, o.fileBytes(3))
	}
}

// TestTableCountOfLargeTree loads 300 GB into the cost model, with the engine's default sizes.
func TestTableCountOfLargeTree(t *testing.T) {
	testenv.Acceptance(t)
	for name, policy := range map[string]func(Options) Policy{"leveled": NewLeveled, "tiered": NewTiered} {
		t.Run(name, func(t *testing.T) {
			random := rand.New(rand.NewPCG(1, 2))
			w := newCostModel(policy(Options{BaseBytes: 512 << 20}), workloadShape{entry: 512 << 10, memtable: 160, threads: 1, stopRuns: 100})
			o := w.options()
			for w.flushed < 300e9 {
				w.write(8*w.shape.memtable, random.Uint32)
				o.LastFileBytes = LastFileBytes(w.v, 1)
				w.compactUntilIdle()
			}
			tables := len(slices.Concat(w.v.Levels[:]...))
			t.Logf("%d tables; bytes written: %v", tables, w.byReason)
			require.LessOrEqual(t, tables, 2500)
		})
	}
}
