package runner

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// scheduler hands out the operations of a stream to workers in order, and computes the scheduled
// start time of each. It is safe for concurrent use.
type scheduler struct {
	stream   *workload.Stream
	ops      int64         // number of operations; 0 if unlimited
	deadline time.Duration // duration of the phase; 0 if unlimited
	rate     float64       // operations per second; 0 for a closed loop
	hashed   bool
	records  *insertTracker // nil unless the workload inserts
	start    time.Time
	next     atomic.Int64
	stopped  atomic.Bool
}

// take returns the index of the next operation, or false if the phase is over. In an open loop,
// intended is the operation's scheduled start time, which may be in the past.
func (t *scheduler) take() (i int64, intended time.Time, ok bool) {
	i = t.next.Add(1) - 1
	// A background worker performs one operation even if it starts after the others have finished.
	if i > 0 && t.stopped.Load() {
		return 0, intended, false
	}
	if t.ops > 0 && i >= t.ops {
		return 0, intended, false
	}
	if t.rate > 0 {
		at := time.Duration(float64(i) / t.rate * float64(time.Second))
		intended = t.start.Add(at)
		if t.deadline > 0 && at >= t.deadline {
			return 0, intended, false
		}
	} else if t.deadline > 0 && time.Since(t.start) >= t.deadline {
		return 0, intended, false
	}
	return i, intended, true
}

// worker executes operations and verifies their results. It belongs to one goroutine, except that
// other goroutines read its atomic counters.
type worker struct {
	engine     adapter.Engine
	cfg        workload.Config
	Values     workload.Values
	scheduler  *scheduler
	background bool

	hist      [workload.NumActionKinds]report.Histogram
	UserBytes int64 // bytes of keys and values written
	slowest   time.Duration
	problems  []string
	wrong     int64

	Key, Value []byte
	keys       [workload.MultiGetSize][]byte // keys of the current multiget
	index      int64                         // key index of the current operation
	visited    int
	bad        bool
	mustExist  bool // the current record existed before the operation began
	onGet      func([]byte)
	onScan     func(key, value []byte)

	done    atomic.Int64
	longest atomic.Int64 // highest latency since the sampler's last point
}

// newWorker returns worker i of a phase. It reuses the value buffer of worker i of the previous
// phase. With large values, these buffers are most of the benchmark's own share of --memory, and
// discarded buffers would add to it until the next GC cycle.
func (s *session) newWorker(i int, cfg workload.Config, t *scheduler, background bool) *worker {
	for len(s.buffers) <= i {
		s.buffers = append(s.buffers, nil)
	}
	if len(s.buffers[i]) != int(cfg.ValueSize) {
		s.buffers[i] = make([]byte, cfg.ValueSize)
	}
	w := &worker{
		engine: s.Engine, cfg: cfg, Values: workload.NewValues(cfg.Seed, cfg.Compressible), scheduler: t, background: background,
		Value: s.buffers[i],
	}
	w.onGet = func(v []byte) {
		w.bad = len(v) != int(cfg.ValueSize) || !w.Values.BelongsTo(v, w.index)
	}
	w.onScan = func(key, v []byte) {
		if w.visited == 0 && w.mustExist {
			w.bad = string(key) != string(w.Key) || !w.Values.BelongsTo(v, w.index)
		}
		w.visited++
	}
	return w
}

// run executes operations until the phase is over, ctx is canceled or the engine fails.
func (w *worker) run(ctx context.Context) error {
	for ctx.Err() == nil {
		i, intended, ok := w.scheduler.take()
		if !ok {
			return nil
		}
		a := w.scheduler.stream.At(i)
		if w.scheduler.hashed {
			w.Key = workload.AppendHashedKey(w.Key[:0], w.cfg.KeySize, a.Key)
		} else {
			w.Key = workload.AppendKey(w.Key[:0], w.cfg.KeySize, a.Key, a.Absent)
		}
		if a.Kind == workload.ActionPut || a.Kind == workload.ActionInsert || a.Kind == workload.ActionModify {
			w.Values.Fill(w.Value, a.Key, a.Version)
		}
		if a.Kind == workload.ActionMultiGet {
			for i := range w.keys {
				w.keys[i] = workload.AppendKey(w.keys[i][:0], w.cfg.KeySize, w.scheduler.stream.MultiGetKey(a, i), false)
			}
		}
		var startTime time.Time
		if intended.IsZero() {
			intended = time.Now()
			startTime = intended
		} else {
			if !waitUntil(ctx, intended) {
				return ctx.Err()
			}
			startTime = time.Now()
		}
		if err := w.perform(a); err != nil {
			return fmt.Errorf("%s %q (operation %d): %w", a.Kind, w.Key, i, err)
		}
		ended := time.Now()
		w.slowest = max(w.slowest, ended.Sub(startTime))
		w.record(a.Kind, ended.Sub(intended))
	}
	return ctx.Err()
}

// record records the latency of one completed operation.
func (w *worker) record(kind workload.ActionKind, took time.Duration) {
	if w.hist[kind] == (report.Histogram{}) {
		w.hist[kind] = report.NewHistogram()
	}
	w.hist[kind].Record(took)
	if int64(took) > w.longest.Load() {
		w.longest.Store(int64(took))
	}
	w.done.Add(1)
}

func (w *worker) perform(a workload.Action) error {
	w.index = a.Key
	w.visited = 0
	w.bad = false
	w.mustExist = w.scheduler == nil || w.scheduler.records == nil || a.Key < w.scheduler.records.frontier.Load()
	switch a.Kind {
	case workload.ActionPut, workload.ActionInsert:
		if err := w.put(); err != nil {
			return err
		}
		if a.Kind == workload.ActionInsert {
			w.scheduler.records.add(a.Key)
		}
	case workload.ActionDelete:
		w.UserBytes += int64(len(w.Key))
		return w.engine.Apply([]adapter.Op{{Key: w.Key, Delete: true}})
	case workload.ActionGet:
		return w.get(a)
	case workload.ActionMultiGet:
		return w.multiGet(a)
	case workload.ActionModify:
		if err := w.get(a); err != nil {
			return err
		}
		return w.put()
	case workload.ActionScan:
		n, err := w.engine.Scan(w.Key, a.Limit, w.onScan)
		if err != nil {
			return err
		}
		if want := w.minScanLength(a); n < want || n > a.Limit || n != w.visited || w.bad {
			w.wrongf("scan from %q: got %d entries (%d visited), want at least %d, starting at that key", w.Key, n, w.visited, want)
		}
	}
	return nil
}

func (w *worker) put() error {
	if err := w.engine.Put(w.Key, w.Value); err != nil {
		return err
	}
	w.UserBytes += int64(len(w.Key) + len(w.Value))
	return nil
}

func (w *worker) get(a workload.Action) error {
	found, err := w.engine.Get(w.Key, w.onGet)
	if err != nil {
		return err
	}
	switch {
	case found && a.Absent:
		w.wrongf("get %q: found, but it was never written", w.Key)
	case !found && !a.Absent && w.mustExist:
		w.wrongf("get %q: not found, but it was written", w.Key)
	case found && w.bad:
		w.wrongf("get %q: the value does not belong to this key", w.Key)
	}
	return nil
}

func (w *worker) multiGet(a workload.Action) error {
	found := 0
	err := adapter.MultiGet(w.engine, w.keys[:], func(i int, v []byte) {
		found++
		w.index = w.scheduler.stream.MultiGetKey(a, i)
		w.onGet(v)
		if w.bad {
			w.wrongf("multiget %q: the value does not belong to this key", w.keys[i])
		}
	})
	if err == nil && found != len(w.keys) {
		w.wrongf("multiget: found %d of %d keys that were written", found, len(w.keys))
	}
	return err
}

// minScanLength returns the minimum number of entries that a scan must return.
func (w *worker) minScanLength(a workload.Action) int {
	if !w.scheduler.hashed {
		return int(min(int64(a.Limit), w.cfg.Keys-a.Key))
	}
	// The number of records after a hashed key can only be estimated. Require a full result unless
	// the scan starts so close to the end that it may run out of records.
	remaining := (1 - float64(workload.RecordHash(a.Key))/(1<<64)) * float64(w.scheduler.stream.Keys)
	if lowerBound := remaining - 12*math.Sqrt(remaining+1); float64(a.Limit) > lowerBound {
		return 0
	}
	return a.Limit
}

// maxProblems is the number of wrong results per phase that a report describes individually.
const maxProblems = 3

// wrongf counts a wrong result. It keeps the messages of the first few.
func (w *worker) wrongf(format string, args ...any) {
	w.wrong++
	if len(w.problems) < maxProblems {
		w.problems = append(w.problems, fmt.Sprintf(format, args...))
	}
}

// waitUntil blocks until t. It returns false if ctx is canceled first. It spins for the last 150
// µs, because a late wakeup from a sleep would count toward the engine's latency.
func waitUntil(ctx context.Context, t time.Time) bool {
	const spin = 150 * time.Microsecond
	for {
		left := time.Until(t)
		switch {
		case left <= 0:
			return true
		case left > spin:
			timer := time.NewTimer(left - spin)
			select {
			case <-timer.C:
			case <-ctx.Done():
				timer.Stop()
				return false
			}
		default:
			runtime.Gosched()
		}
	}
}
