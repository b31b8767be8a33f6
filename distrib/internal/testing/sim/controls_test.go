//go:build mutants

package sim

import (
	"runtime/debug"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/mutants"
)

// TestControls brings known bugs back: each must be found.
func TestControls(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(1000)) // little lives long
	defer mutants.Enable(mutants.None)
	for bug := mutants.None + 1; bug < mutants.NumSimulated; bug++ {
		t.Run(bug.String(), func(t *testing.T) {
			mutants.Enable(bug)
			for seed := uint64(1); seed <= 1000; seed++ {
				if bug == mutants.ReapTombstonesEarly && !reaps(seed) {
					continue
				}
				o := Options{Seed: seed}
				if bug == mutants.ReapTombstonesEarly {
					o.adjust = muchReaping
				}
				r := Run(o)
				if len(r.Violations) > 0 {
					if o.adjust != nil {
						mutants.Enable(mutants.None)
						require.Empty(t, Run(o).Violations, "seed %d without the bug", seed)
					}
					t.Logf("found by seed %d: %s", seed, r.Violations[0])
					return
				}
				if bug == mutants.ForgetOverwrittenOps && r.Stats.Twice > 0 {
					mutants.Enable(mutants.None)
					require.Zero(t, Run(Options{Seed: seed}).Stats.Twice, "seed %d without the bug: what docs/cluster.md says of late copies", seed)
					t.Logf("found by seed %d: %d late second copies came back", seed, r.Stats.Twice)
					return
				}
			}
			t.Error("not found in 1000 seeds")
		})
	}
}

// muchReaping makes a scene one of those in which rounds of reaping come to their end, and have something to reap. In most others none does.
func muchReaping(s *scene) {
	s.reaps, s.changes, s.load = true, false, 20*time.Second
	s.slow, s.lag = min(s.slow, 5*time.Millisecond), min(s.lag, 2*time.Second)
	clear(s.uses)
}
