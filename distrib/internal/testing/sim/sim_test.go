package sim

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/sync/errgroup"
)

var (
	oneSeed      = flag.Uint64("seed", 0, "the seed for TestSeed")
	manySeeds    = flag.Uint64("seeds", 0, "number of seeds for TestSeeds (default 300, or 20 with -short)")
	checkTimeout = flag.Duration("check-timeout", 0, "linearizability check timeout per key in TestSeed (default 1s), and for undecided keys in TestSeeds (default 30s)")
	fromSeed     = flag.Uint64("from", 1, "the first seed for TestSeeds")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// reaps reports whether reaping is enabled for a seed.
func reaps(seed uint64) bool { return seed%4 == 0 }

// TestSeed runs the seed given by -seed and prints its trace.
func TestSeed(t *testing.T) {
	if *oneSeed == 0 {
		t.Skip("-seed is not set")
	}
	r := Run(Options{Seed: *oneSeed, Reaps: reaps(*oneSeed), Log: os.Stdout, CheckTimeout: *checkTimeout})
	writePages(t, r)
	r.Pages = nil
	t.Logf("%+v", *r)
	require.Empty(t, r.Violations)
	require.Zero(t, r.Stats.Undecided, "some keys are undecided; try a longer -check-timeout")
}

// writePages writes porcupine's visualizations. Run go test -artifacts -outputdir DIR to keep them.
func writePages(t *testing.T, r *Result) {
	for key, page := range r.Pages {
		file := filepath.Join(t.ArtifactDir(), key+".html")
		require.NoError(t, os.WriteFile(file, page, 0o666))
		t.Logf("the history of %s is visualized in %s", key, file)
	}
}

// TestSeeds runs a range of seeds. Use make sim to run more.
func TestSeeds(t *testing.T) {
	if *manySeeds == 0 {
		*manySeeds = 300
		if testing.Short() {
			*manySeeds = 20
		}
	}
	defer debug.SetGCPercent(debug.SetGCPercent(1000)) // most allocations are short-lived
	// But a long linearizability search retains its states.
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(4 << 30))
	many := tally{undecided: map[uint64]Stats{}}
	began := time.Now()
	end := *fromSeed + *manySeeds
	for first := *fromSeed; first < end; first += 1000 {
		next, known := min(first+1000, end), len(many.undecided)
		many.run(first, next)
		many.requireNoFailure(t)
		t.Logf("%d seeds done, next seed %d: %v; %v", next-*fromSeed, next, &many, time.Since(began).Round(time.Second))
		if len(many.undecided) > known {
			t.Logf("undecided seeds to recheck at the end: %v", many.undecidedSeeds()[known:])
		}
	}
	if len(many.undecided) > 0 {
		many.recheck(cmp.Or(*checkTimeout, 30*time.Second))
		many.requireNoFailure(t)
		t.Logf("%d seeds, after rechecking the undecided ones: %v; %v", *manySeeds, &many, time.Since(began).Round(time.Second))
	}
	if len(many.undecided) > 0 {
		t.Errorf("seeds with an undecided key: %v\nto check one for longer: go test ./distrib/internal/testing/sim -run 'TestSeed$' -seed N -check-timeout 2m", many.undecidedSeeds())
	}
	require.NotZero(t, many.sum.Acked)
	require.NotZero(t, many.sum.LinearDone)
	require.NotZero(t, many.sum.Uncommitted)
	require.NotZero(t, many.sum.RoutedToRegister)
	require.NotZero(t, many.sum.FutureBallots)
	require.NotZero(t, many.sum.Changes)
	require.NotZero(t, many.sum.Reaped)
}

// tally accumulates the results of many seeds.
type tally struct {
	mu        sync.Mutex // guards the fields below
	events    uint64
	traces    uint64 // sum of the trace hashes, which does not depend on their order
	sum       Stats
	undecided map[uint64]Stats // by seed, for seeds whose linearizability check timed out
	seed      uint64           // lowest failing seed
	failure   *Result          // result of that seed
}

// run runs the seeds in [first, next) in parallel, and stops after a failure.
func (a *tally) run(first, next uint64) {
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	for seed := first; seed < next && a.passing(); seed++ {
		g.Go(func() error {
			a.add(seed, Run(Options{Seed: seed, Reaps: reaps(seed)}))
			return nil
		})
	}
	_ = g.Wait() // the goroutines return no errors
}

// undecidedSeeds returns the seeds that have an undecided key.
func (a *tally) undecidedSeeds() []uint64 { return slices.Sorted(maps.Keys(a.undecided)) }

// recheck reruns the undecided seeds with a longer timeout. It runs one at a time, because a long
// search needs much memory.
func (a *tally) recheck(timeout time.Duration) {
	for _, seed := range a.undecidedSeeds() {
		was, r := a.undecided[seed], Run(Options{Seed: seed, Reaps: reaps(seed), CheckTimeout: timeout})
		if len(r.Violations) > 0 {
			a.seed, a.failure = seed, r
			return
		}
		a.sum.Resurfaced += r.Stats.Resurfaced - was.Resurfaced
		a.sum.Undecided += r.Stats.Undecided - was.Undecided
		if r.Stats.Undecided == 0 {
			delete(a.undecided, seed)
		}
	}
}

func (a *tally) requireNoFailure(t *testing.T) {
	if r := a.failure; r != nil {
		writePages(t, r)
		t.Fatalf("seed %d: %s\nto reproduce: go test ./distrib/internal/testing/sim -run 'TestSeed$' -seed %d -check-timeout 30s -v -artifacts", a.seed, strings.Join(r.Violations, "\n"), a.seed)
	}
}

func (a *tally) passing() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.failure == nil
}

func (a *tally) add(seed uint64, r *Result) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(r.Violations) > 0 && (a.failure == nil || seed < a.seed) {
		a.seed, a.failure = seed, r
	}
	a.events += r.Events
	a.traces += r.Trace
	if r.Stats.Undecided > 0 {
		a.undecided[seed] = r.Stats
	}
	sum := &a.sum
	sum.GetsOK += r.Stats.GetsOK
	sum.Acked += r.Stats.Acked
	sum.Divergent += r.Stats.Divergent
	sum.Unmarked += r.Stats.Unmarked
	sum.Resurfaced += r.Stats.Resurfaced
	sum.LinearDone += r.Stats.LinearDone
	sum.Uncommitted += r.Stats.Uncommitted
	sum.RoutedToRegister += r.Stats.RoutedToRegister
	sum.FutureBallots += r.Stats.FutureBallots
	sum.Undecided += r.Stats.Undecided
	sum.Changes += r.Stats.Changes
	sum.Aborted += r.Stats.Aborted
	sum.Dead += r.Stats.Dead
	sum.Reaped += r.Stats.Reaped
	sum.Left += r.Stats.Left
}

func (a *tally) String() string {
	return fmt.Sprintf("trace %016x, %d events, %d reads, %d writes acknowledged; %d keys divergent before the full repair (%d unmarked), %d duplicate writes resurfaced; %d linearizable operations, %d eventual writes routed to registers, %d keys undecided; %d topology changes (%d aborted, %d removing a dead node), %d nodes left; %d records reaped",
		a.traces, a.events, a.sum.GetsOK, a.sum.Acked, a.sum.Divergent, a.sum.Unmarked, a.sum.Resurfaced, a.sum.LinearDone, a.sum.RoutedToRegister, a.sum.Undecided, a.sum.Changes, a.sum.Aborted, a.sum.Dead, a.sum.Left, a.sum.Reaped)
}

// TestDeterminism checks that running a seed twice gives identical results.
func TestDeterminism(t *testing.T) {
	for seed := uint64(1); seed <= 10; seed++ {
		a, b := Run(Options{Seed: seed, Reaps: reaps(seed)}), Run(Options{Seed: seed, Reaps: reaps(seed)})
		require.Equal(t, a, b, "seed %d", seed)
	}
}
