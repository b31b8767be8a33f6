package observe

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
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
	kinds    = [...]string{"get", "put", "delete", "compare_and_swap", "batch_get", "batch_put", "scan", "op_status"}
	levels   = [...]string{"one", "quorum", "all", "linearizable", "nodes"}
	outcomes = [...]string{"ok", "failed", "unknown", "invalid", "overloaded"}
)

// String returns the value of the "operation" label.
func (k Kind) String() string { return kinds[k] }

// String returns the value of the "consistency" label.
func (l Level) String() string { return levels[l] }

// String returns the value of the "outcome" label.
func (o Outcome) String() string { return outcomes[o] }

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
		Buckets: prometheus.ExponentialBuckets(100e-6, 2, 17), // up to 6.6 s; the default deadline is 5 s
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
