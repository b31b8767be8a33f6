package observe

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Kind is the type of a client operation.
type Kind uint8

// The kinds of operation.
const (
	Get Kind = iota
	Put
	Delete
	CompareAndSwap
	BatchGet
	BatchPut
	Scan
	OpStatus
	Reserve
	Txn
	ReadTxn
)

// Level is the consistency level of an operation.
type Level uint8

// The consistency levels.
const (
	One Level = iota
	Quorum
	All
	Linearizable
	Nodes // an explicit number of replicas
)

// Outcome is the result of an operation.
type Outcome uint8

// The outcomes.
const (
	OK         Outcome = iota
	Failed             // the operation had no effect
	Unknown            // the operation may have taken effect, or may still do so
	Invalid            // the request was malformed
	Overloaded         // rejected immediately; the client should retry later
)

var (
	kinds    = [...]string{"get", "put", "delete", "compare_and_swap", "batch_get", "batch_put", "scan", "op_status", "reserve", "txn", "read_txn"}
	levels   = [...]string{"one", "quorum", "all", "linearizable", "nodes"}
	outcomes = [...]string{"ok", "failed", "unknown", "invalid", "overloaded"}
)

// String returns the value of the "operation" label.
func (k Kind) String() string { return kinds[k] }

// String returns the value of the "consistency" label.
func (l Level) String() string { return levels[l] }

// String returns the value of the "outcome" label.
func (o Outcome) String() string { return outcomes[o] }

// latencyBounds reach 6.6 s. The default deadline is 5 s.
var latencyBounds = prometheus.ExponentialBuckets(100e-6, 2, 17)

// Operations records the count and latency of client operations.
type Operations struct {
	durations *prometheus.HistogramVec
	siblings  prometheus.Histogram
	// observers caches the histograms in use, so that a lookup neither locks nor allocates.
	observers [len(kinds)][len(levels)][len(outcomes)]atomic.Pointer[prometheus.Observer]
}

// NewOperations creates an Operations and adds its histograms to registry.
func NewOperations(registry *prometheus.Registry) *Operations {
	o := &Operations{durations: prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "cambium_operation_duration_seconds",
		Help:    "Latency of client operations, from arrival to response.",
		Buckets: latencyBounds,
	}, []string{"operation", "consistency", "outcome"})}
	o.siblings = prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "cambium_read_siblings",
		Help:    "Number of siblings of each key that a get has found.",
		Buckets: prometheus.ExponentialBuckets(1, 2, 7), // up to 64; a key has at most 100
	})
	registry.MustRegister(o.durations, o.siblings)
	return o
}

// Found records that a get has returned a key with the given number of siblings.
func (o *Operations) Found(siblings int) { o.siblings.Observe(float64(siblings)) }

// Done records a finished operation. It allocates only the first time that it sees a combination of
// labels.
func (o *Operations) Done(k Kind, l Level, out Outcome, took time.Duration) {
	slot := &o.observers[k][l][out]
	h := slot.Load()
	if h == nil {
		observer := o.durations.WithLabelValues(k.String(), l.String(), out.String())
		h = &observer
		slot.Store(h)
	}
	(*h).Observe(took.Seconds())
}

// Totals summarizes the operations since the node started. A batch counts once. A reservation
// counts only if it has failed, because the write that follows it counts otherwise.
type Totals struct {
	Reads, Writes uint64   // whatever their outcome
	Errors        uint64   // the operations whose outcome was not OK
	Buckets       []uint64 // a cumulative histogram of their latencies; see LatencyAt
}

// LatencyAt returns the latency in seconds of the operation with the given rank, which must be
// positive. It interpolates within buckets, which are as in Totals.
func LatencyAt(buckets []uint64, rank float64) float64 {
	low, below := 0.0, 0.0
	for i := range min(len(buckets), len(latencyBounds)) {
		high, count := latencyBounds[i], float64(buckets[i])
		if count >= rank {
			return low + (high-low)*(rank-below)/(count-below)
		}
		low, below = high, count
	}
	return latencyBounds[len(latencyBounds)-1]
}

// Totals adds up the histograms of all operations.
func (o *Operations) Totals() Totals {
	t := Totals{Buckets: make([]uint64, len(latencyBounds))}
	for k := range o.observers {
		for l := range o.observers[k] {
			for out := range o.observers[k][l] {
				if h := o.observers[k][l][out].Load(); h != nil {
					t.add(Kind(k), Outcome(out), (*h).(prometheus.Metric))
				}
			}
		}
	}
	return t
}

func (t *Totals) add(k Kind, out Outcome, histogram prometheus.Metric) {
	if k == Reserve && out == OK {
		return
	}
	var m dto.Metric
	_ = histogram.Write(&m) // a histogram never fails
	count := m.GetHistogram().GetSampleCount()
	switch k {
	case Put, Delete, CompareAndSwap, BatchPut, Reserve, Txn:
		t.Writes += count
	default:
		t.Reads += count
	}
	if out != OK {
		t.Errors += count
	}
	for i, b := range m.GetHistogram().GetBucket() {
		t.Buckets[i] += b.GetCumulativeCount()
	}
}
