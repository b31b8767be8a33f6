// These tests are long and single-threaded, so they are excluded from race builds.

//go:build !race

package compaction

import (
	"fmt"
	"math"
	"math/rand"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// deepOptions returns the options of an engine that flushes merged memtables of 4 MiB each into one
// table. All sizes are divided by scale.
func deepOptions(scale, merged int64) Options {
	return Options{BaseBytes: 5 << 20 * merged / scale, TargetFileBytes: 2 << 20 / scale}
}

// deepShape returns the workload of "kvbench writeamp --keys 2000000 --value-size 500 --memtable
// 4MiB --compression none", divided by scale. Each flush writes merged memtables.
func deepShape(scale, merged int) workloadShape {
	return workloadShape{
		keys: 2_000_000 / scale, user: 516, entry: 530, memtable: 7400 * merged / scale,
		lead: 4, threads: 1, stopRuns: 16, wal: 1.05,
	}
}

// predicted returns the theoretical steady-state write amplification of uniformly random
// overwrites, including the WAL and flushes. Key ranges are compacted in rotation, so a range holds
// twice the average amount of new data when it is compacted.
//
//   - Tiered: with n runs in h levels, each entry is written w times above the last level, where w
//     is the smallest number with C(h+w, h) >= n. If a column holds x times the size of its last
//     level above that level, each byte that moves there rewrites 1/x bytes. x is twice the average
//     that MaxSpace allows.
//   - Leveled: a level that is T times as large as the previous one rewrites T/2 bytes per incoming
//     byte, plus 1 for the byte itself unless it is the last level. L0 spans all keys, so
//     compacting it rewrites the whole base level.
func predicted(p Policy, s workloadShape) float64 {
	live, table := float64(s.keys)*float64(s.entry), float64(s.memtable)*float64(s.entry)
	amp := s.wal + 1
	switch p := p.(type) {
	case *tiered:
		x := 2 * (p.o.MaxSpace - 1)
		const levels = 5
		run := float64(max(p.o.l0Trigger, p.o.MaxRuns-levels-1)) * table
		n := x * live / run
		w, covered := 1.0, 1.0
		for ; covered < n; w++ {
			next := covered * (levels + w) / w
			if next >= n {
				w += (n - covered) / (next - covered)
				break
			}
			covered = next
		}
		return amp + w + 1/x
	case *leveled:
		base := min(float64(p.o.BaseBytes), live)
		amp += 1 + base/(float64(p.o.l0Trigger)*table)
		steps := math.Max(1, math.Ceil(math.Log(live/base)/math.Log(float64(p.o.Ratio))-1e-9))
		return amp + (steps-1)*(1+math.Pow(live/base, 1/steps)/2) + math.Pow(live/base, 1/steps)/2
	}
	panic("unknown policy")
}

// TestShapes checks each policy's write amplification, space and number of runs against fixed
// bounds. It runs deepShape at a tenth of its size, which gives a tree of the same depth with
// smaller tables.
func TestShapes(t *testing.T) {
	testenv.Slow(t)
	for _, c := range []struct {
		name                    string
		merged                  int
		load, overwrite         float64
		spacePeak, spaceSettled float64
		runs                    float64
		runsPeak                int
	}{
		{"leveled", 4, 7.5, 7.6, 1.9, 1.25, 11, 20},
		{"leveled", 16, 5.5, 6.2, 1.8, 1.25, 6, 8},
		{"tiered", 1, 5.4, 6.6, 1.85, 1.65, 12.5, 16},
		{"tiered", 4, 4.1, 4.8, 1.85, 1.65, 12.6, 16},
		{"tiered", 16, 3.1, 3.8, 1.85, 1.65, 8.5, 16},
	} {
		t.Run(fmt.Sprintf("%s/%d", c.name, c.merged), func(t *testing.T) {
			const scale = 10
			s := deepShape(scale, c.merged)
			if c.name == "leveled" {
				s.stopRuns = 36
			}
			w := newCostModel(policies[c.name](deepOptions(scale, int64(c.merged))), s)
			load, overwrite := w.loadAndOverwrite(rand.New(rand.NewSource(1)))
			t.Logf("predicted %.2f\n%s\n%s", predicted(w.policy, s), load, overwrite)
			require.Less(t, load.amp, c.load)
			require.Less(t, overwrite.amp, c.overwrite)
			require.Less(t, overwrite.spacePeak, c.spacePeak)
			require.Less(t, overwrite.spaceSettled, c.spaceSettled)
			require.Less(t, load.spaceSettled, 1.06)
			require.Less(t, max(load.runs, overwrite.runs), c.runs)
			require.LessOrEqual(t, max(load.runsPeak, overwrite.runsPeak), c.runsPeak)
		})
	}
}

// TestShapesWithBacklog writes faster than compaction can keep up, as a benchmark does. After the
// writes stop, the tiered policy must compact only to satisfy MaxSpace, and must not free levels
// that no new run needs.
func TestShapesWithBacklog(t *testing.T) {
	const scale = 4
	s := deepShape(scale, 16)
	s.lead = 1.2
	w := newCostModel(NewTiered(deepOptions(scale, 16)), s)
	_, over := w.loadAndOverwrite(rand.New(rand.NewSource(1)))
	t.Log(over)
	require.Less(t, over.amp, 3.9)
}

// BenchmarkShapes simulates deepShape at full size:
//
//	go test -run - -bench Shapes -benchtime 1x -v
func BenchmarkShapes(b *testing.B) {
	for _, name := range []string{"leveled", "tiered"} {
		for _, merged := range []int{1, 4, 16} {
			b.Run(fmt.Sprintf("%s/%d", name, merged), func(b *testing.B) {
				for range b.N {
					s := deepShape(1, merged)
					if name == "leveled" {
						s.stopRuns = 36
					}
					w := newCostModel(policies[name](deepOptions(1, int64(merged))), s)
					load, overwrite := w.loadAndOverwrite(rand.New(rand.NewSource(1)))
					b.Logf("%s\n%s", load, overwrite)
					b.ReportMetric(load.amp, "load-amp")
					b.ReportMetric(overwrite.amp, "overwrite-amp")
					b.ReportMetric(predicted(w.policy, s), "predicted-amp")
					b.ReportMetric(overwrite.spacePeak, "peak-space")
					b.ReportMetric(overwrite.spaceSettled, "settled-space")
					b.ReportMetric(overwrite.runs, "runs")
				}
			})
		}
	}
}
