package history

import (
	"slices"
	"sort"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
)

// Counters holds a node's totals since its start, and its gauges. An unknown gauge is 0.
type Counters struct {
	Requests observe.Totals
	CPU      time.Duration
	Written  []uint64 // bytes that went to disk, by cause
	Syncs    int64    // of the WAL
	SyncTime time.Duration

	// ProbeTime is the duration of the latest disk probe, which replaces the fsyncs of an idle
	// WAL. ProbeWait is the age of a probe in flight, which reveals an fsync that does not return.
	ProbeTime, ProbeWait time.Duration
	Memory, DiskFree     int64
}

// Sample describes a node during the time Elapsed. Its slices must not be modified.
type Sample struct {
	Millis  int64         `json:"ms"` // a multiple of the time between samples
	Elapsed time.Duration `json:"elapsed"`

	Reads   uint64        `json:"reads,omitempty"`
	Writes  uint64        `json:"writes,omitempty"`
	Errors  uint64        `json:"errors,omitempty"`
	Buckets []uint64      `json:"buckets,omitempty"` // as in observe.Totals; nil without requests
	Written []uint64      `json:"written,omitempty"`
	CPU     time.Duration `json:"cpu,omitempty"`

	// These are the worst values of any Interval.
	Fsync    time.Duration `json:"fsync,omitempty"`
	Memory   int64         `json:"memory,omitempty"`
	DiskFree int64         `json:"diskFree,omitempty"`
}

func sampleOf(now int64, elapsed time.Duration, before, after Counters) Sample {
	a, b := after.Requests, before.Requests
	s := Sample{
		Millis: now, Elapsed: elapsed, Reads: a.Reads - b.Reads, Writes: a.Writes - b.Writes, Errors: a.Errors - b.Errors,
		Buckets: increase(b.Buckets, a.Buckets), Written: increase(before.Written, after.Written),
		CPU: max(0, after.CPU-before.CPU), Fsync: after.ProbeTime, Memory: after.Memory, DiskFree: after.DiskFree,
	}
	if syncs := after.Syncs - before.Syncs; syncs > 0 {
		s.Fsync = (after.SyncTime - before.SyncTime) / time.Duration(syncs)
	}
	s.Fsync = max(s.Fsync, after.ProbeWait)
	return s
}

// increase returns the growth of each counter, or nil if none has changed.
func increase(before, after []uint64) []uint64 {
	if slices.Equal(before, after) {
		return nil
	}
	d := slices.Clone(after)
	for i := range min(len(before), len(d)) {
		d[i] -= min(d[i], before[i])
	}
	return d
}

// Sum returns the sums of the corresponding elements of a and b, whose lengths may differ.
func Sum(a, b []uint64) []uint64 {
	sum := make([]uint64, max(len(a), len(b)))
	copy(sum, a)
	for i, n := range b {
		sum[i] += n
	}
	return sum
}

// extend adds the following sample of the same node to s.
func (s *Sample) extend(next Sample) {
	s.Elapsed, s.CPU = s.Elapsed+next.Elapsed, s.CPU+next.CPU
	s.Reads, s.Writes, s.Errors = s.Reads+next.Reads, s.Writes+next.Writes, s.Errors+next.Errors
	s.Buckets, s.Written = Sum(s.Buckets, next.Buckets), Sum(s.Written, next.Written)
	s.Fsync, s.Memory, s.DiskFree = max(s.Fsync, next.Fsync), max(s.Memory, next.Memory), min(s.DiskFree, next.DiskFree)
}

// Samples returns the samples since the given time, combined into at most one for each step.
func (r *Recorder) Samples(since int64, step time.Duration) (list []Sample) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.samples[r.indexAt(since):] {
		s.Millis -= s.Millis % step.Milliseconds()
		if n := len(list); n > 0 && list[n-1].Millis == s.Millis {
			list[n-1].extend(s)
		} else {
			list = append(list, s)
		}
	}
	return list
}

// indexAt returns the number of samples before the given time. The caller must hold r.mu.
func (r *Recorder) indexAt(millis int64) int {
	return sort.Search(len(r.samples), func(i int) bool { return r.samples[i].Millis >= millis })
}
