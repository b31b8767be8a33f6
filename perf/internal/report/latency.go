package report

import (
	"math"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Latency summarizes the latencies of one kind of operation. An open loop measures latency from an
// operation's scheduled start, and a closed loop from its actual start.
type Latency struct {
	Op    string        `json:"op"`
	Count int64         `json:"count"`
	Mean  time.Duration `json:"mean_ns"`
	P50   time.Duration `json:"p50_ns"`
	P90   time.Duration `json:"p90_ns"`
	P99   time.Duration `json:"p99_ns"`
	P999  time.Duration `json:"p99_9_ns"`
	Max   time.Duration `json:"max_ns"`
	// Curve is the latency distribution, with increasing resolution toward the tail.
	Curve []Quantile `json:"curve,omitempty"`
}

// Quantile states that the given fraction of the operations took at most Latency.
type Quantile struct {
	Fraction float64       `json:"share"` // 0 to 1
	Latency  time.Duration `json:"ns"`
}

// Histogram records durations from 1 ns to one hour with three significant digits. Longer durations
// count as one hour. A Histogram is not safe for concurrent use.
type Histogram struct{ h *hdrhistogram.Histogram }

const maxLatency = int64(time.Hour)

// NewHistogram returns an empty histogram.
func NewHistogram() Histogram {
	return Histogram{hdrhistogram.New(1, maxLatency, 3)}
}

// Record adds one duration.
func (h Histogram) Record(d time.Duration) {
	_ = h.h.RecordValue(min(max(int64(d), 1), maxLatency)) // cannot fail within these bounds
}

// Merge adds the contents of other, which may be the zero Histogram.
func (h Histogram) Merge(other Histogram) {
	if other.h != nil {
		h.h.Merge(other.h)
	}
}

// Summary returns the statistics of the recorded durations, labeled with the operation name op.
func (h Histogram) Summary(op string) Latency {
	at := func(q float64) time.Duration { return time.Duration(h.h.ValueAtQuantile(q)) }
	return Latency{
		Curve: h.curve(),
		Op:    op,
		Count: h.h.TotalCount(),
		Mean:  time.Duration(h.h.Mean()),
		P50:   at(50),
		P90:   at(90),
		P99:   at(99),
		P999:  at(99.9),
		Max:   time.Duration(h.h.Max()),
	}
}

// curve returns quantiles from the minimum to the maximum. It takes three steps to halve the
// remaining tail, and stops when the tail holds less than one operation.
func (h Histogram) curve() []Quantile {
	var all []Quantile
	n := float64(h.h.TotalCount())
	add := func(share float64) {
		all = append(all, Quantile{Fraction: share, Latency: time.Duration(h.h.ValueAtQuantile(100 * share))})
	}
	add(0)
	for left := 1.0; left*n >= 1; left /= math.Cbrt(2) {
		if left < 1 {
			add(1 - left)
		}
	}
	if n > 0 {
		all = append(all, Quantile{Fraction: 1, Latency: time.Duration(h.h.Max())})
	}
	return all
}

// toDuration turns nanoseconds into a duration.
func toDuration(ns float64) time.Duration { return time.Duration(ns) }
