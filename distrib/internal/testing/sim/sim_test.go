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
	oneSeed   = flag.Uint64("seed", 0, "what TestSeed runs")
	manySeeds = flag.Uint64("seeds", 0, "how many TestSeeds runs; 0 is 300, or 20 with -short")
	judgeFor  = flag.Duration("patience", 0, "how long TestSeed judges a key (0 is a second), and TestSeeds one that was undecided (0 is 30 s)")
	fromSeed  = flag.Uint64("from", 1, "the first that TestSeeds runs")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// reaps reports whether records are reaped in the run of a seed.
func reaps(seed uint64) bool { return seed%4 == 0 }

// TestSeed runs one seed, and prints all that happens.
func TestSeed(t *testing.T) {
	if *oneSeed == 0 {
		t.Skip("-seed is not set")
	}
	r := Run(Options{Seed: *oneSeed, Reaps: reaps(*oneSeed), Log: os.Stdout, CheckTimeout: *judgeFor})
	draw(t, r)
	r.Pages = nil
	t.Logf("%+v", *r)
	require.Empty(t, r.Violations)
	require.Zero(t, r.Stats.Undecided, "keys that are undecided: try a longer -patience")
}

// draw writes porcupine's pages; go test -artifacts -outputdir DIR keeps them.
func draw(t *testing.T, r *Result) {
	for key, page := range r.Pages {
		file := filepath.Join(t.ArtifactDir(), key+".html")
		require.NoError(t, os.WriteFile(file, page, 0o666))
		t.Logf("%s is drawn in %s", key, file)
	}
}

// TestSeeds runs many. make sim runs more of them.
func TestSeeds(t *testing.T) {
	if *manySeeds == 0 {
		*manySeeds = 300
		if testing.Short() {
			*manySeeds = 20
		}
	}
	defer debug.SetGCPercent(debug.SetGCPercent(1000))        // little lives long
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(4 << 30)) // but what a long search has tried does
	many := tally{undecided: map[uint64]Stats{}}
	began := time.Now()
	end := *fromSeed + *manySeeds
	for first := *fromSeed; first < end; first += 1000 {
		next, known := min(first+1000, end), len(many.undecided)
		many.run(first, next)
		many.mustBeRight(t)
		t.Logf("%d seeds, the next is %d: %v; %v", next-*fromSeed, next, &many, time.Since(began).Round(time.Second))
		if len(many.undecided) > known {
			t.Logf("seeds to be judged again at the end: %v", many.open()[known:])
		}
	}
	if len(many.undecided) > 0 {
		many.judgeAgain(cmp.Or(*judgeFor, 30*time.Second))
		many.mustBeRight(t)
		t.Logf("%d seeds, the undecided judged again: %v; %v", *manySeeds, &many, time.Since(began).Round(time.Second))
	}
	if len(many.undecided) > 0 {
		t.Logf("seeds with a key that is undecided: %v\nto judge one for longer: go test ./distrib/internal/testing/sim -run 'TestSeed$' -seed N -patience 2m", many.open())
	}
	require.NotZero(t, many.sum.Acked)
	require.NotZero(t, many.sum.LinearDone)
	require.NotZero(t, many.sum.Uncommitted)
	require.NotZero(t, many.sum.Carried)
	require.NotZero(t, many.sum.Ahead)
	require.NotZero(t, many.sum.Changes)
	require.NotZero(t, many.sum.Reaped)
}

// tally is what many seeds have shown.
type tally struct {
	mu        sync.Mutex // guards what follows
	events    uint64
	traces    uint64 // their sum: the same seeds give the same
	sum       Stats
	undecided map[uint64]Stats // of seeds with a key that the checker has not judged in time
	seed      uint64           // the first that was wrong
	wrong     *Result          // of that
}

// run runs seeds, as many at a time as there are processors, until one is wrong.
func (a *tally) run(first, next uint64) {
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	for seed := first; seed < next && a.right(); seed++ {
		g.Go(func() error {
			a.add(seed, Run(Options{Seed: seed, Reaps: reaps(seed)}))
			return nil
		})
	}
	_ = g.Wait() // none has an error
}

// open are the seeds with a key that is undecided.
func (a *tally) open() []uint64 { return slices.Sorted(maps.Keys(a.undecided)) }

// judgeAgain runs these once more, one at a time: a long search takes much memory.
func (a *tally) judgeAgain(patience time.Duration) {
	for _, seed := range a.open() {
		was, r := a.undecided[seed], Run(Options{Seed: seed, Reaps: reaps(seed), CheckTimeout: patience})
		if len(r.Violations) > 0 {
			a.seed, a.wrong = seed, r
			return
		}
		a.sum.Twice += r.Stats.Twice - was.Twice
		a.sum.Undecided += r.Stats.Undecided - was.Undecided
		if r.Stats.Undecided == 0 {
			delete(a.undecided, seed)
		}
	}
}

func (a *tally) mustBeRight(t *testing.T) {
	if r := a.wrong; r != nil {
		draw(t, r)
		t.Fatalf("seed %d: %s\nto repeat it: go test ./distrib/internal/testing/sim -run 'TestSeed$' -seed %d -patience 30s -v -artifacts", a.seed, strings.Join(r.Violations, "\n"), a.seed)
	}
}

func (a *tally) right() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.wrong == nil
}

func (a *tally) add(seed uint64, r *Result) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(r.Violations) > 0 && (a.wrong == nil || seed < a.seed) {
		a.seed, a.wrong = seed, r
	}
	a.events += r.Events
	a.traces += r.Trace
	if r.Stats.Undecided > 0 {
		a.undecided[seed] = r.Stats
	}
	sum := &a.sum
	sum.Got += r.Stats.Got
	sum.Acked += r.Stats.Acked
	sum.Different += r.Stats.Different
	sum.Unnoted += r.Stats.Unnoted
	sum.Twice += r.Stats.Twice
	sum.LinearDone += r.Stats.LinearDone
	sum.Uncommitted += r.Stats.Uncommitted
	sum.Carried += r.Stats.Carried
	sum.Ahead += r.Stats.Ahead
	sum.Undecided += r.Stats.Undecided
	sum.Changes += r.Stats.Changes
	sum.Aborted += r.Stats.Aborted
	sum.Dead += r.Stats.Dead
	sum.Reaped += r.Stats.Reaped
	sum.Left += r.Stats.Left
}

func (a *tally) String() string {
	return fmt.Sprintf("trace %016x, %d events, %d reads, %d writes acknowledged; %d keys differed until all was compared, %d of them unnoted, %d late second copies came back; %d linearizable operations, and %d eventual writes carried out by registers, %d keys undecided; %d changes of the topology, %d of them aborted, %d to take a dead node out, %d nodes have left; %d records reaped",
		a.traces, a.events, a.sum.Got, a.sum.Acked, a.sum.Different, a.sum.Unnoted, a.sum.Twice, a.sum.LinearDone, a.sum.Carried, a.sum.Undecided, a.sum.Changes, a.sum.Aborted, a.sum.Dead, a.sum.Left, a.sum.Reaped)
}

// TestSame runs seeds twice: the same happens.
func TestSame(t *testing.T) {
	for seed := uint64(1); seed <= 10; seed++ {
		a, b := Run(Options{Seed: seed, Reaps: reaps(seed)}), Run(Options{Seed: seed, Reaps: reaps(seed)})
		require.Equal(t, a, b, "seed %d", seed)
	}
}
