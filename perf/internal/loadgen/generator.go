package loadgen

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/pprof"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/proc"
	"github.com/cambiumdb/cambium/perf"
)

// Job is what a process that puts load on servers is told first.
type Job struct {
	Protocol     int           `json:"protocol"`
	Engine       string        `json:"engine"`
	Endpoints    []string      `json:"endpoints"`
	Consistency  string        `json:"consistency"`
	Clients      int           `json:"clients"`
	Keys         int64         `json:"keys"`
	Prefix       string        `json:"prefix"` // of all keys
	ValueSize    int           `json:"value_size"`
	Compressible float64       `json:"compressible"`
	Timeout      time.Duration `json:"timeout_ns"` // of each operation
	Seed         uint64        `json:"seed"`
}

// The kinds of steps.
const (
	OpFill   = "fill"   // put every key once
	OpLoad   = "load"   // what Mix, Rate and Duration say
	OpVerify = "verify" // get every key once; what is acknowledged must be there
)

// Mix is what the clients of a step do.
type Mix struct {
	Name string `json:"name"`
	Puts int    `json:"puts"` // of 100 operations; the rest are gets
	// Swaps: all clients increment one key by compare-and-swap, and an operation is an increment.
	CAS bool `json:"swaps,omitempty"`
}

// Step is what the clients do next.
type Step struct {
	Op       string        `json:"do"`
	Mix      Mix           `json:"mix"`
	Rate     float64       `json:"rate,omitempty"` // operations a second, an open loop; 0: a closed loop
	Duration time.Duration `json:"duration_ns,omitempty"`
	Number   uint64        `json:"number"`            // names the stream of operations
	Profile  string        `json:"profile,omitempty"` // file for a CPU profile of the clients
	Continue bool          `json:"more,omitempty"`    // the next step goes on with this one: its figures are those of both
}

// Result is what became of a step.
type Result struct {
	Step
	Elapsed    time.Duration `json:"elapsed_ns"`
	OK         int64         `json:"ok"`
	Failed     int64         `json:"failed"`      // and known to have done nothing
	Unknown    int64         `json:"unknown"`     // puts
	NotStarted int64         `json:"not_started"` // of an open loop that fell behind for as long as it was to last
	Throughput float64       `json:"throughput"`

	Puts *perf.Latency `json:"puts,omitempty"` // of those that succeeded
	Gets *perf.Latency `json:"gets,omitempty"`

	Retries         int64            `json:"retries,omitempty"` // compare-and-swaps that met another value
	Siblings        int64            `json:"siblings"`          // gets that found several values
	SiblingsCreated int64            `json:"siblings_created"`  // puts after which there were several values
	Stale           int64            `json:"stale"`             // gets that found only values older than one acknowledged before
	Missing         int64            `json:"missing"`           // gets that found no value, though one was acknowledged
	Wrong           int64            `json:"wrong"`             // gets that found something else
	MaxGap          time.Duration    `json:"gap_ns"`            // the longest without a success of the client that had the longest
	MedianGap       time.Duration    `json:"median_gap_ns"`     // of the client in the middle
	Errors          map[string]int64 `json:"errors"`            // by reason
	Example         string           `json:"example,omitempty"` // one error in full
	ClientCPU       time.Duration    `json:"client_cpu_ns"`
}

// generator puts load on a target and remembers what has been acknowledged.
type generator struct {
	job              Job
	target           Target
	values           perf.Values
	counterBase      uint64          // the version of the hot key before the step
	issued           []uint64        // by key: the last version that was begun; of the key's client
	acked            []atomic.Uint64 // by key: the last version that was acknowledged
	partial          Result          // what the next step goes on with
	partialLatencies *latencies      // of that
}

func newGenerator(job Job, target Target) *generator {
	return &generator{
		job: job, target: target, values: perf.NewValues(job.Seed, job.Compressible),
		issued: make([]uint64, job.Keys), acked: make([]atomic.Uint64, job.Keys),
	}
}

// run performs a step with all clients.
func (l *generator) run(ctx context.Context, s Step) (Result, error) {
	do := map[string]func(*worker, context.Context) error{OpFill: (*worker).fill, OpLoad: (*worker).load, OpVerify: (*worker).verify}[s.Op]
	if do == nil {
		return Result{}, fmt.Errorf("step %q is not known", s.Op)
	}
	if s.Mix.CAS && l.partialLatencies == nil {
		var err error
		if l.counterBase, err = l.readCounter(ctx); err != nil {
			return Result{}, err
		}
	}
	profiled, err := profileSelf(s.Profile)
	if err != nil {
		return Result{}, err
	}
	cpu, _ := proc.CPUTime(os.Getpid())
	load, lat := l.partial, l.partialLatencies
	if l.partial, l.partialLatencies = (Result{}), nil; lat == nil {
		load.Errors, lat = map[string]int64{}, newLatencies()
	}
	workers := make([]*worker, l.job.Clients)
	for i := range workers {
		workers[i] = newWorker(l, s, i, lat)
	}
	start := time.Now()
	g, gctx := errgroup.WithContext(ctx)
	for _, w := range workers {
		w.start(start)
		g.Go(func() error {
			err := do(w, gctx)
			w.recordSuccess(time.Now()) // the gap may last until the end
			return err
		})
	}
	if err := errors.Join(g.Wait(), profiled()); err != nil {
		return Result{}, err
	}
	load.Step = s
	load.Elapsed += time.Since(start)
	now, _ := proc.CPUTime(os.Getpid())
	load.ClientCPU += now - cpu
	addWorkerStats(&load, workers)
	lat.summarize(&load)
	load.Throughput = float64(load.OK) / load.Elapsed.Seconds()
	if s.Continue {
		l.partial, l.partialLatencies = load, lat
	}
	return load, l.checkCounter(ctx, &load)
}

// counterIndex is the number of the key that all clients increment.
func (l *generator) counterIndex() int64 { return l.job.Keys }

// readCounter returns the version of the hot key, 0 where it is not there.
func (l *generator) readCounter(ctx context.Context) (version uint64, err error) {
	w := newWorker(l, Step{}, 0, newLatencies())
	err = l.target.Get(ctx, w.keyFor(l.counterIndex()), func(value []byte) {
		if len(value) == l.job.ValueSize {
			version = l.values.Version(value)
		}
	})
	return version, err
}

// checkCounter compares the hot key with the increments that were acknowledged, and those of which nobody knows.
func (l *generator) checkCounter(ctx context.Context, load *Result) error {
	if !load.Mix.CAS {
		return nil
	}
	counter, err := l.readCounter(ctx)
	if least := l.counterBase + uint64(load.OK); counter < least || counter > least+uint64(load.Unknown) {
		load.Wrong++
	}
	return err
}

// addWorkerStats adds what the clients counted.
func addWorkerStats(load *Result, workers []*worker) {
	gaps := make([]time.Duration, 0, len(workers))
	for _, w := range workers {
		gaps = append(gaps, w.maxGap)
		load.OK += w.ok
		load.Failed += w.failed
		load.Unknown += w.unknown
		load.NotStarted += w.notStarted
		load.Retries += w.retries
		load.Siblings += w.siblings
		load.SiblingsCreated += w.siblingsCreated
		load.Stale += w.stale
		load.Missing += w.missing
		load.Wrong += w.wrong
		for reason, n := range w.errors {
			load.Errors[reason] += n
		}
		if load.Example == "" {
			load.Example = w.example
		}
	}
	slices.Sort(gaps)
	load.MaxGap, load.MedianGap = max(load.MaxGap, gaps[len(gaps)-1]), max(load.MedianGap, gaps[len(gaps)/2])
}

// latencies are those of all clients. One histogram takes 270 KB: of each of 256 clients they would take the memory and
// the caches that are to serve the operations.
type latencies struct {
	mu         sync.Mutex
	puts, gets perf.Histogram
}

func newLatencies() *latencies {
	return &latencies{puts: perf.NewHistogram(), gets: perf.NewHistogram()}
}

// record counts an operation in one of the histograms.
func (l *latencies) record(in perf.Histogram, took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	in.Record(took)
}

// summarize is for when the clients have ended.
func (l *latencies) summarize(load *Result) {
	for _, f := range []struct {
		op   string
		h    perf.Histogram
		into **perf.Latency
	}{{"put", l.puts, &load.Puts}, {"get", l.gets, &load.Gets}} {
		if l := f.h.Summary(f.op); l.Count > 0 {
			l.Curve = nil
			*f.into = &l
		}
	}
}

// profileSelf writes a CPU profile of this process to a file until done is called. No path: it does nothing.
func profileSelf(path string) (done func() error, err error) {
	if path == "" {
		return func() error { return nil }, nil
	}
	f, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		_ = f.Close()
		return nil, err
	}
	return func() error {
		pprof.StopCPUProfile()
		return f.Close()
	}, nil
}
