package sim

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/sync/errgroup"
)

var (
	oneSeed   = flag.Uint64("seed", 0, "the seed for TestSeed")
	manySeeds = flag.Uint64("seeds", 0, "number of seeds for TestSeeds (default 300, or 32 with -short)")
	fromSeed  = flag.Uint64("from", 1, "the first seed for TestSeeds")
	onlyTxns  = flag.Bool("txns", false, "make TestSeeds run and count only the seeds with transactions")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// TestSeed runs the seed given by -seed and prints its trace.
func TestSeed(t *testing.T) {
	if *oneSeed == 0 {
		t.Skip("-seed is not set")
	}
	r := Run(Options{Seed: *oneSeed, Log: os.Stdout})
	writePages(t, r)
	r.Pages = nil
	t.Logf("%+v", *r)
	require.Empty(t, r.Violations)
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
			*manySeeds = 32
		}
	}
	defer debug.SetGCPercent(debug.SetGCPercent(1000)) // most allocations are short-lived
	var many tally
	began := time.Now()
	if *onlyTxns {
		many.only = hasTransactions
	}
	end := *fromSeed
	for selected := uint64(0); selected < *manySeeds; end++ {
		if !*onlyTxns || hasTransactions(end) {
			selected++
		}
	}
	for first := *fromSeed; first < end; first += 1000 {
		next := min(first+1000, end)
		many.run(first, next)
		many.requireNoFailure(t)
		t.Logf("%d seeds done, next seed %d: %v; %v", many.seeds, next, &many, time.Since(began).Round(time.Second))
	}
	countCrashSites(t, many.coverage)
	t.Logf("occurrences of rare situations; a zero fails a run of 2,000 seeds or more:\n%v", many.coverage)
	if *manySeeds >= 2000 {
		require.Empty(t, many.coverage.Missed(), "no seed has reached these situations")
	}
	require.NotZero(t, many.sum.Acked)
	require.NotZero(t, many.sum.LinearDone)
	require.NotZero(t, many.sum.Uncommitted)
	require.NotZero(t, many.sum.CallerRetries)
	require.NotZero(t, many.sum.Reissued)
	require.NotZero(t, many.sum.ExpiredTickets)
	require.True(t, many.sum.Refused > 0 || *onlyTxns, "no key has reached the limit of siblings") // those seeds have no transactions
	require.NotZero(t, many.sum.Skewed)
	require.NotZero(t, many.sum.ReadReplicaHits)
	require.NotZero(t, many.sum.ClientCacheHits)
	require.NotZero(t, many.sum.Changes)
	require.NotZero(t, many.sum.Reaped)
	require.NotZero(t, many.sum.Scans)
	require.NotZero(t, many.sum.Notifications)
	require.NotZero(t, many.sum.Restores)
	require.NotZero(t, many.sum.Recoveries)
	// About one seed in 400 reaps a linearizable key before the load ends, so a run may need more.
	many.only = nil
	for seed := end; min(many.sum.ReapedLinear, many.sum.ReplicaChanges) == 0 && seed < end+3000; seed += 10 {
		many.run(seed, seed+10)
		many.requireNoFailure(t)
	}
	t.Logf("%d seeds in total", many.seeds)
	require.NotZero(t, many.sum.ReapedLinear)
	require.NotZero(t, many.sum.ReplicaChanges)
}

// tally accumulates the results of many seeds.
type tally struct {
	only func(seed uint64) bool // if not nil, selects the seeds to run

	mu       sync.Mutex // guards the fields below
	seeds    int
	events   uint64
	traces   uint64 // sum of the trace hashes, which does not depend on their order
	sum      Stats
	coverage Coverage
	seed     uint64  // lowest failing seed
	failure  *Result // result of that seed
}

// run runs the seeds in [first, next) in parallel, and stops after a failure.
func (a *tally) run(first, next uint64) {
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	for seed := first; seed < next && a.passing(); seed++ {
		if a.only != nil && !a.only(seed) {
			continue
		}
		g.Go(func() error {
			defer func() {
				if cause := recover(); cause != nil {
					panic(failureReport(seed, fmt.Sprint(cause)))
				}
			}()
			a.add(seed, Run(Options{Seed: seed}))
			return nil
		})
	}
	_ = g.Wait() // the goroutines return no errors
}

func (a *tally) requireNoFailure(t *testing.T) {
	if r := a.failure; r != nil {
		writePages(t, r)
		t.Fatal(failureReport(a.seed, strings.Join(r.Violations, "\n")))
	}
}

func failureReport(seed uint64, cause string) string {
	return fmt.Sprintf("seed %d: %s\nto reproduce: go test ./distrib/node/internal/testing/sim -run 'TestSeed$' -seed %[1]d -v -artifacts", seed, cause)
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
	if a.coverage == nil {
		a.coverage = Coverage{}
	}
	a.coverage.Add(r.Coverage)
	a.seeds++
	a.events += r.Events
	a.traces += r.Trace
	sum := &a.sum
	sum.GetsOK += r.Stats.GetsOK
	sum.Acked += r.Stats.Acked
	sum.Lost += r.Stats.Lost
	sum.Unmeasured += r.Stats.Unmeasured
	sum.Refused += r.Stats.Refused
	sum.LinearDone += r.Stats.LinearDone
	sum.Uncommitted += r.Stats.Uncommitted
	sum.CallerRetries += r.Stats.CallerRetries
	sum.Reissued += r.Stats.Reissued
	sum.ExpiredTickets += r.Stats.ExpiredTickets
	sum.Skewed += r.Stats.Skewed
	sum.ReadReplicaHits += r.Stats.ReadReplicaHits
	sum.ClientCacheHits += r.Stats.ClientCacheHits
	sum.Changes += r.Stats.Changes
	sum.ReplicaChanges += r.Stats.ReplicaChanges
	sum.Aborted += r.Stats.Aborted
	sum.Scans += r.Stats.Scans
	sum.Notifications += r.Stats.Notifications
	sum.Restores += r.Stats.Restores
	sum.Recoveries += r.Stats.Recoveries
	sum.Dead += r.Stats.Dead
	sum.Reaped += r.Stats.Reaped
	sum.ReapedLinear += r.Stats.ReapedLinear
	sum.SkippingRounds += r.Stats.SkippingRounds
	sum.Left += r.Stats.Left
}

func (a *tally) String() string {
	return fmt.Sprintf("trace %016x, %d events, %d reads, %d writes acknowledged; %d refusals for siblings; verified exceptions: "+
		"%d writes lost a copy, %d operations met a clock that could not be measured; "+
		"%d linearizable operations; %d retries by callers, %d writes reissued, %d expired tickets; "+
		"%d topology changes (%d aborted, %d removing a dead node), %d nodes left; "+
		"%d keys reaped (%d linearizable under load), %d rounds skipped a node; %d reads from read replicas, %d from client caches",
		a.traces, a.events, a.sum.GetsOK, a.sum.Acked, a.sum.Refused, a.sum.Lost, a.sum.Unmeasured, a.sum.LinearDone,
		a.sum.CallerRetries, a.sum.Reissued, a.sum.ExpiredTickets, a.sum.Changes, a.sum.Aborted, a.sum.Dead, a.sum.Left, a.sum.Reaped,
		a.sum.ReapedLinear, a.sum.SkippingRounds, a.sum.ReadReplicaHits, a.sum.ClientCacheHits)
}

// TestDeterminism checks that running a seed twice gives identical results.
func TestDeterminism(t *testing.T) {
	for seed := uint64(1); seed <= 10; seed++ {
		a, b := Run(Options{Seed: seed}), Run(Options{Seed: seed})
		require.Equal(t, a, b, "seed %d", seed)
	}
}
