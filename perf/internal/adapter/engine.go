package adapter

import (
	"context"
	"sort"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Engine is the interface through which the benchmark drives a storage engine. All methods must be
// safe for concurrent use. An implementation must not retain its slice arguments. Slices that it
// passes to a callback are valid only during the callback.
type Engine interface {
	// Put stores value under key with the durability of Config.Sync.
	Put(key, value []byte) error
	// Apply performs all operations atomically, with the durability of Config.Sync.
	Apply(ops []Op) error
	// Get calls use with the value of key, if it exists, and reports whether it does.
	Get(key []byte, use func(value []byte)) (found bool, err error)
	// Scan creates an iterator, seeks to the first key >= start and visits up to limit entries in
	// order. It returns the number of entries visited.
	Scan(start []byte, limit int, visit func(key, value []byte)) (n int, err error)
	// Settle flushes the memtables and waits until all background work has finished.
	Settle(ctx context.Context) error
	// Stats returns the engine's own counters. Counters that the engine lacks are zero.
	Stats() Stats
	// Close releases all resources, so that the directory can be opened again.
	Close() error
}

// JobReporter is implemented by engines that report their flushes and compactions.
type JobReporter interface {
	// TakeJobs returns the flushes and compactions that have finished since the previous call.
	TakeJobs() []FinishedJob
}

// MultiGetter is implemented by engines that can look up several keys in one call.
type MultiGetter interface {
	// MultiGet calls use once for each key that exists, with its index in keys and its value.
	MultiGet(keys [][]byte, use func(i int, value []byte)) error
}

// MultiGet is like MultiGetter.MultiGet. It falls back to one Get for each key.
func MultiGet(e Engine, keys [][]byte, use func(i int, value []byte)) error {
	if m, ok := e.(MultiGetter); ok {
		return m.MultiGet(keys, use)
	}
	for i, key := range keys {
		if _, err := e.Get(key, func(v []byte) { use(i, v) }); err != nil {
			return err
		}
	}
	return nil
}

// FinishedJob is a flush or compaction with its absolute start time. Job.At is not set.
type FinishedJob struct {
	report.Job
	Start time.Time
}

// Op is one operation of Engine.Apply.
type Op struct {
	Key    []byte
	Value  []byte
	Delete bool
}

// Opener opens or creates an engine in dir.
type Opener func(dir string, cfg workload.Config) (Engine, error)

// Engines maps the values of --engine to openers.
type Engines map[string]Opener

// Find returns the named opener, or a *cli.UsageError that lists the available names.
func (e Engines) Find(name string) (Opener, error) {
	if open, ok := e[name]; ok {
		return open, nil
	}
	names := make([]string, 0, len(e))
	for n := range e {
		names = append(names, n)
	}
	sort.Strings(names)
	return nil, cli.Usagef("--engine %q is not built into this program: want one of %s", name, strings.Join(names, ", "))
}

// Stats holds an engine's counters since it was opened. Byte counts are on-disk sizes.
type Stats struct {
	Writes []report.WriteRow   // bytes written to storage, by cause
	Levels []report.LevelStats // current shape of the LSM tree
	Stalls report.StallStats
	Reads  report.ReadStats
	Debt   int64 // compaction debt: bytes that compactions still have to rewrite
	// FlushBytes is the amount of memtable memory that one flush covers under a steady write load.
	FlushBytes int64
	CacheBytes int64 // current capacity of the block cache
}

// Runs returns the number of sorted runs in the LSM tree.
func (s Stats) Runs() int {
	var n int
	for _, l := range s.Levels {
		n += l.Runs
	}
	return n
}

// Since returns the increase of the counters since earlier. The other fields are copied from s. So
// is the longest stall, unless there was no stall in the interval.
func (s Stats) Since(earlier Stats) Stats {
	d := s
	d.Writes = subtractRows(s.Writes, earlier.Writes)
	d.Stalls.Count -= earlier.Stalls.Count
	d.Stalls.Total -= earlier.Stalls.Total
	d.Stalls.ByCause = nil
	for cause, t := range s.Stalls.ByCause {
		t -= earlier.Stalls.ByCause[cause]
		if t > 0 {
			if d.Stalls.ByCause == nil {
				d.Stalls.ByCause = map[string]time.Duration{}
			}
			d.Stalls.ByCause[cause] = t
		}
	}
	if d.Stalls.Count == 0 && d.Stalls.Total == 0 {
		d.Stalls.Longest, d.Stalls.LongestCause = 0, ""
	}
	r, e := &d.Reads, earlier.Reads
	r.Gets -= e.Gets
	r.TablesProbed -= e.TablesProbed
	r.FilterChecks -= e.FilterChecks
	r.FilterNegatives -= e.FilterNegatives
	r.FilterFalsePositives -= e.FilterFalsePositives
	r.BlockReads -= e.BlockReads
	r.BlockBytes -= e.BlockBytes
	r.CacheHits -= e.CacheHits
	r.CacheMisses -= e.CacheMisses
	return d
}

func subtractRows(now, earlier []report.WriteRow) []report.WriteRow {
	was := map[report.WriteRow]int64{}
	for _, r := range earlier {
		n := r.Bytes
		r.Bytes = 0
		was[r] += n
	}
	var out []report.WriteRow
	for _, r := range now {
		id := r
		id.Bytes = 0
		r.Bytes -= was[id]
		if r.Bytes != 0 {
			out = append(out, r)
		}
	}
	return out
}
