package loadgen

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/pprof"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Job is the first message to a load generator. It describes the servers and the data set.
type Job struct {
	Protocol     int           `json:"protocol"`
	Engine       string        `json:"engine"`
	Endpoints    []string      `json:"endpoints"`
	Consistency  string        `json:"consistency"`
	Clients      int           `json:"clients"`
	Keys         int64         `json:"keys"`
	Prefix       string        `json:"prefix"` // prefix of every key
	ValueSize    int           `json:"value_size"`
	Compressible float64       `json:"compressible"`
	Timeout      time.Duration `json:"timeout_ns"` // per operation
	Seed         uint64        `json:"seed"`
	// BaseVersion must be at least the highest version that the keys already have. An older value
	// could otherwise hide a lost write.
	BaseVersion uint64 `json:"base_version,omitempty"`

	// Filled means that an earlier generator has run OpFill, so no key may be missing.
	Filled bool `json:"filled,omitempty"`
	// The remaining fields apply only to Cambium. If LinearizableEvery is not 0, the keys whose
	// indexes are its multiples are linearizable.
	LinearizableEvery int64  `json:"linearizable_every,omitempty"`
	Namespace         string `json:"namespace,omitempty"`
}

// indexOf returns the index of a key, or false if the key does not belong to the job.
func (j *Job) indexOf(key []byte) (int64, bool) {
	digits, ok := bytes.CutPrefix(key, []byte(j.Prefix))
	index, err := strconv.ParseUint(string(digits), 10, 63)
	return int64(index), ok && err == nil && int64(index) < j.Keys
}

// The values of Step.Op.
const (
	OpFill   = "fill"   // put every key once
	OpLoad   = "load"   // run Mix at Rate for Duration
	OpVerify = "verify" // get every key once and check it against the acknowledged puts
	OpScan   = "scan"   // like OpVerify, with one scan of a Scanner
)

// Mix is the operation mix of a step.
type Mix struct {
	Name string `json:"name"`
	Puts int    `json:"puts"` // percentage of puts; the rest are gets
	// CAS makes all clients increment one shared counter by compare-and-swap instead. Each
	// increment counts as one operation.
	CAS bool `json:"swaps,omitempty"`
	// Txn makes each operation a transaction that writes two of the client's own keys instead.
	Txn bool `json:"transactions,omitempty"`
	// Plain makes the puts carry no causal context, if the target is an Overwriter.
	Plain bool `json:"plain,omitempty"`
	// Shared lets every client put every key. It needs Plain and an Overwriter. The versions are
	// not tracked, so an OpFill step must follow before any get.
	Shared bool `json:"shared,omitempty"`
	// Hot makes every second client use only the first key. Its puts are like those of Shared.
	Hot bool `json:"hot,omitempty"`
}

// Step is a request to the load generator.
type Step struct {
	Op  string `json:"do"`
	Mix Mix    `json:"mix"`
	// Operations per second in an open loop; 0 means a closed loop.
	Rate     float64       `json:"rate,omitempty"`
	Duration time.Duration `json:"duration_ns,omitempty"`
	Timeline bool          `json:"timeline,omitempty"` // set Result.Seconds
	Number   uint64        `json:"number"`             // seeds the step's random operations
	Profile  string        `json:"profile,omitempty"`  // file for a CPU profile of the load generator
	Continue bool          `json:"more,omitempty"`     // include this step's results in those of the next step
	// Pooled gives an open loop as many clients as its schedule needs, instead of Job.Clients. It
	// does not support Mix.CAS, Mix.Txn, Mix.Shared and Mix.Hot.
	Pooled bool `json:"pooled,omitempty"`
	// If Keys is not 0, a fill or a pool uses only the keys with lower indexes. If Stride is not 0,
	// a fill uses only the indexes that are its multiples.
	Keys   int64 `json:"keys,omitempty"`
	Stride int64 `json:"stride,omitempty"`
}

// Result holds the measurements of a step.
type Result struct {
	Step
	Elapsed    time.Duration `json:"elapsed_ns"`
	OK         int64         `json:"ok"`
	Failed     int64         `json:"failed"`      // operations that certainly had no effect
	Unknown    int64         `json:"unknown"`     // writes that may or may not have taken effect
	NotStarted int64         `json:"not_started"` // open-loop operations not started after twice the Duration
	Throughput float64       `json:"throughput"`

	Puts     *report.Latency `json:"puts,omitempty"` // latency of successful operations
	Gets     *report.Latency `json:"gets,omitempty"`
	Failures *report.Latency `json:"failures,omitempty"` // latency of the others
	// Seconds describes the operations that were due in each second of the step.
	Seconds []Second `json:"seconds,omitempty"`

	// Compare-and-swap attempts that found a different value.
	Retries         int64 `json:"retries,omitempty"`
	Siblings        int64 `json:"siblings"`         // gets that returned several values
	SiblingsCreated int64 `json:"siblings_created"` // puts that left the key with several values
	// Gets that returned only values older than an acknowledged put.
	Stale int64 `json:"stale"`
	// Gets that returned nothing after an acknowledged put.
	Missing int64 `json:"missing"`
	Wrong   int64 `json:"wrong"` // corrupt values read, and counter mismatches
	// Longest time that any client went without a success.
	MaxGap    time.Duration    `json:"gap_ns"`
	MedianGap time.Duration    `json:"median_gap_ns"`     // the same for the median client
	Errors    map[string]int64 `json:"errors"`            // counts by OpError.Reason
	Example   string           `json:"example,omitempty"` // the full text of one error
	ClientCPU time.Duration    `json:"client_cpu_ns"`

	// Hot has the operations on the hot key of Mix.Hot. They are part of the counts above, but not
	// of the latencies.
	Hot *Result `json:"hot,omitempty"`
}

// generator runs steps against a target and tracks the acknowledged writes.
type generator struct {
	job              Job
	target           Target
	values           workload.Values
	counterBase      uint64          // value of the CAS counter before the step
	issued           []uint64        // latest version sent, by key; only the key's writer uses it
	acked            []atomic.Uint64 // latest version acknowledged, by key
	writing          []atomic.Bool   // by key: a client of a pool is the key's writer
	partial          Result          // results carried over by Step.Continue
	partialLatencies *latencies      // latencies carried over by Step.Continue
	progress         atomic.Int64    // the number of keys that OpFill and OpVerify have completed
}

func newGenerator(job Job, target Target) *generator {
	l := &generator{
		job: job, target: target, values: workload.NewValues(job.Seed, job.Compressible),
		issued: make([]uint64, job.Keys), acked: make([]atomic.Uint64, job.Keys), writing: make([]atomic.Bool, job.Keys),
	}
	if job.Filled {
		for i := range job.Keys {
			l.issued[i] = 1 << 32 // above the versions of the fill, which may have retried
			l.acked[i].Store(1)
		}
	}
	return l
}

// keysOf returns the limit of the key indexes in a step.
func (l *generator) keysOf(s Step) int64 { return min(cmp.Or(s.Keys, l.job.Keys), l.job.Keys) }

// run runs a step on all clients and returns their combined results.
func (l *generator) run(ctx context.Context, s Step) (Result, error) {
	if s.Op == OpScan {
		return l.scan(ctx)
	}
	do := map[string]func(*worker, context.Context) error{OpFill: (*worker).fill, OpLoad: (*worker).load, OpVerify: (*worker).verify}[s.Op]
	if do == nil {
		return Result{}, fmt.Errorf("unknown step %q", s.Op)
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
	cpu := sysinfo.CPUTime()
	result, lat := l.partial, l.partialLatencies
	l.partial, l.partialLatencies = (Result{}), nil
	if lat == nil {
		result.Errors, lat = map[string]int64{}, newLatencies()
	}
	hotLatencies := lat
	if s.Mix.Hot {
		hotLatencies = newLatencies()
	}
	var workers, hot []*worker
	for i := 0; i < l.job.Clients && !s.Pooled; i++ {
		w := newWorker(l, s, i, lat)
		workers = append(workers, w)
		if w.isHot() {
			w.latencies = hotLatencies
			hot = append(hot, w)
		}
	}
	start := time.Now()
	if s.Timeline {
		lat.start = start
	}
	if s.Pooled {
		workers, err = l.runPool(ctx, s, start, lat)
	} else {
		err = runWorkers(ctx, workers, start, do)
	}
	addWorkerStats(&result, workers)
	if err := errors.Join(err, profiled()); err != nil {
		if bad := result.Stale + result.Missing + result.Wrong; bad > 0 {
			err = fmt.Errorf("%w; %d earlier results were stale, missing or wrong", err, bad)
		}
		return Result{}, err
	}
	result.Step = s
	result.Elapsed += time.Since(start)
	result.ClientCPU += sysinfo.CPUTime() - cpu
	lat.summarize(&result)
	if hot != nil {
		result.Hot = &Result{Errors: map[string]int64{}}
		addWorkerStats(result.Hot, hot)
		hotLatencies.summarize(result.Hot)
	}
	result.Throughput = float64(result.OK) / result.Elapsed.Seconds()
	if s.Continue {
		l.partial, l.partialLatencies = result, lat
	}
	return result, l.checkCounter(ctx, &result)
}

// runWorkers calls do for all clients concurrently, and returns the first error.
func runWorkers(ctx context.Context, workers []*worker, start time.Time, do func(*worker, context.Context) error) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, w := range workers {
		w.start(start)
		g.Go(func() error {
			err := do(w, ctx)
			w.recordSuccess(time.Now()) // count a gap that lasts until the end of the step
			return err
		})
	}
	return g.Wait()
}

// counterIndex returns the index of the key that all clients increment in a CAS step.
func (l *generator) counterIndex() int64 { return l.job.Keys }

// readCounter returns the value of the CAS counter, or 0 if the key does not exist.
func (l *generator) readCounter(ctx context.Context) (version uint64, err error) {
	w := newWorker(l, Step{}, 0, newLatencies())
	err = l.target.Get(ctx, w.keyFor(l.counterIndex()), func(value []byte) {
		if len(value) == l.job.ValueSize {
			version = l.values.Version(value)
		}
	})
	return version, err
}

// checkCounter verifies the counter after a CAS step. It must include every acknowledged increment,
// and may also include those whose outcome is unknown.
func (l *generator) checkCounter(ctx context.Context, result *Result) error {
	if !result.Mix.CAS {
		return nil
	}
	counter, err := l.readCounter(ctx)
	if least := l.counterBase + uint64(result.OK); counter < least || counter > least+uint64(result.Unknown) {
		result.Wrong++
	}
	return err
}

// addWorkerStats adds the workers' counters to a result.
func addWorkerStats(result *Result, workers []*worker) {
	gaps := make([]time.Duration, 0, len(workers))
	for _, w := range workers {
		gaps = append(gaps, w.maxGap)
		result.OK += w.ok
		result.Failed += w.failed
		result.Unknown += w.unknown
		result.NotStarted += w.notStarted
		result.Retries += w.retries
		result.Siblings += w.siblings
		result.SiblingsCreated += w.siblingsCreated
		result.Stale += w.stale
		result.Missing += w.missing
		result.Wrong += w.wrong
		for reason, n := range w.errors {
			result.Errors[reason] += n
		}
		if w.lastErr != nil {
			result.Example = w.lastErr.Error()
		}
	}
	slices.Sort(gaps)
	result.MaxGap, result.MedianGap = max(result.MaxGap, gaps[len(gaps)-1]), max(result.MedianGap, gaps[len(gaps)/2])
}

// profileSelf writes a CPU profile of this process to path until done is called. It does nothing if
// path is empty.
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
