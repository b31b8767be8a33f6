package host

import (
	"math"
	"runtime"
	"runtime/metrics"
	"time"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
)

// IOCounts holds the bytes that the process has read from and written to storage, as counted by the
// kernel. See proc_pid_io(5).
type IOCounts struct{ Read, Write, Cancelled int64 }

// Usage holds the resources that the process used during an interval.
type Usage struct {
	PeakRSS    int64         `json:"peak_rss"` // in bytes; 0 if unknown
	CPU        time.Duration `json:"cpu_ns"`
	GCFraction float64       `json:"gc_fraction"` // GC's share of the CPU time spent in Go code
	ReadBytes  int64         `json:"read_bytes"`  // read from storage, as counted by the kernel
	// DeviceReads is the number of requests that read those bytes. It is 0 if it is unknown.
	DeviceReads int64 `json:"device_reads,omitempty"`
}

// Counted reports whether the kernel provided counters for the process.
func (u Usage) Counted() bool { return u.PeakRSS > 0 }

// DeviceReads holds the read requests that a block device has completed for all processes, and
// their total size.
type DeviceReads struct{ Requests, Bytes int64 }

// Share estimates how many of the requests since earlier came from a process that read the given
// number of bytes. The kernel counts bytes for each process, but requests only for each device. The
// result is exact if no other process read from the device.
func (d DeviceReads) Share(earlier DeviceReads, bytes int64) int64 {
	all := d.Bytes - earlier.Bytes
	if all <= 0 {
		return 0
	}
	return int64(math.Ceil(float64(d.Requests-earlier.Requests) * min(1, float64(bytes)/float64(all))))
}

// Counters is a reading of the process's resource counters.
type Counters struct {
	cpu      time.Duration
	gc, busy float64 // CPU seconds
	IO       IOCounts
	HasIO    bool // whether IO is valid
}

// ReadCounters reads the current counters. It forces a GC cycle, because the Go runtime updates its
// CPU metrics only then.
func ReadCounters() Counters {
	runtime.GC()
	samples := []metrics.Sample{
		{Name: "/cpu/classes/gc/total:cpu-seconds"},
		{Name: "/cpu/classes/gc/mark/idle:cpu-seconds"},
		{Name: "/cpu/classes/total:cpu-seconds"},
		{Name: "/cpu/classes/idle:cpu-seconds"},
	}
	metrics.Read(samples)
	v := make([]float64, len(samples))
	for i, s := range samples {
		if s.Value.Kind() == metrics.KindFloat64 {
			v[i] = s.Value.Float64()
		}
	}
	m := Counters{cpu: sysinfo.CPUTime(), gc: v[0] - v[1], busy: v[2] - v[3]}
	m.IO, m.HasIO = readIO()
	return m
}

// Since returns the resources used between an earlier reading and m.
func (m Counters) Since(earlier Counters) Usage {
	p := Usage{
		PeakRSS:   peakRSS(),
		CPU:       m.cpu - earlier.cpu,
		ReadBytes: m.IO.Read - earlier.IO.Read,
	}
	if busy := m.busy - earlier.busy; busy > 0 {
		p.GCFraction = max(0, m.gc-earlier.gc) / busy
	}
	return p
}
