package observe

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Sources holds the callbacks that supply metric values on each scrape. A nil callback omits its
// metrics. The callbacks must not block.
type Sources struct {
	Hints      func() []Hints
	DirtySlots func() int // number of token ranges that need repair
	Epoch      func() uint64
	Members    func() map[core.Liveness]int // node count by local liveness, including this node
	Storage    func() Storage
	Health     func() Health
	// Cumulative count of log records that the rate limit has dropped.
	SuppressedLogs func() uint64
	// Cumulative count of requests from other nodes.
	PeerRequests func() uint64
	// Cumulative count of peer requests rejected because of overload.
	RejectedPeerRequests func() uint64
	// GRPCBytes returns the traffic of the connections that clients and other nodes have opened.
	GRPCBytes    func() int64
	Load         func() Load
	Clock        func() Clock
	Watches      func() Watches
	Transactions func() Transactions
	// RedisFallbacks counts the Redis commands that could not run as a transaction.
	RedisFallbacks func() int64
	ReadReplicas   func() ReadReplicas
	// Cumulative count of reads that the node has served for coordinators, including itself.
	ReplicaReads func() int64
	// Versions returns the cumulative count of values that the replica has loaded, and the share of
	// the ring that its index of versions lacks.
	Versions func() (valuesLoaded int64, unindexed float64)
	// CertificateExpiry returns the time at which this node's certificate or its CA expires.
	CertificateExpiry func() time.Time
}

// Hints describes the hints for one target node.
type Hints struct {
	Target string
	Bytes  int64
	Oldest time.Duration // age of the oldest hint, or 0 if unknown
	// These count records since the node started.
	Stored, Delivered, Rejected int64
}

// Load describes a node's in-flight work for clients.
type Load struct {
	Operations, Background, Repairs int64
	Bytes, BackgroundBytes          int64
	Hedged                          int64 // hedged reads since the node started
}

// ReadReplicas describes a node's in-memory copies of hot keys.
type ReadReplicas struct {
	Copies, Bytes   int
	Hits, Refreshes int64 // since the node started
}

// Transactions counts the attempts of transactions that did not end in the normal way.
type Transactions struct{ Conflicts, Pushes int64 }

// Watches describes the watches that wait on a node.
type Watches struct {
	Waiters, Targets               int
	Reads, Notifications, Rejected int64 // since the node started
}

// Clock describes a node's wall clock.
type Clock struct {
	Skewed    bool
	MaxOffset time.Duration
	Peers     []PeerClock
}

// PeerClock is the measured offset of a peer's clock from the local one.
type PeerClock struct {
	Name                string
	Offset, Uncertainty time.Duration
}

// collector exports Sources as Prometheus metrics.
type collector struct{ sources Sources }

// Register adds the metrics from sources to registry.
func Register(registry *prometheus.Registry, sources Sources) {
	registry.MustRegister(collector{sources})
}

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("cambium_"+name, help, labels, nil)
}

var (
	hintBytes       = desc("hints_bytes", "Bytes of keys and values stored as hints for the target node.", "target")
	hintAge         = desc("hints_oldest_age_seconds", "Age of the oldest hint for the target node.", "target")
	hintsStored     = desc("hints_stored_total", "Hints stored for the target node while it was unreachable.", "target")
	hintsDelivered  = desc("hints_delivered_total", "Hints delivered to the target node, or to the current owners of their keys.", "target")
	hintsRejected   = desc("hints_rejected_total", "Hints rejected because the backlog for the target node was too large or too old.", "target")
	dirty           = desc("dirty_slots", "Token ranges whose replicas may differ and are waiting for repair.")
	epoch           = desc("ring_epoch", "Epoch of this node's current topology.")
	members         = desc("members", "Number of nodes in each liveness state, as seen by this node.", "state")
	suppressedLogs  = desc("log_messages_suppressed_total", "Log messages that were dropped because they repeated too often.")
	grpcBytes       = desc("grpc_bytes_total", "Bytes received and sent on the gRPC port.")
	peerRequests    = desc("peer_requests_total", "Requests from other nodes, except pings and clock probes.")
	peerRejected    = desc("peer_requests_rejected_total", "Requests from other nodes that were rejected because the queue was full.")
	operations      = desc("operations_in_progress", "In-flight client operations.")
	bytes           = desc("operations_in_progress_bytes", "Bytes of keys and values in in-flight client operations.")
	background      = desc("background_writes", "Acknowledged writes that are still being sent to their remaining replicas.")
	backgroundBytes = desc("background_writes_bytes", "Bytes of keys and values in background writes.")
	repairs         = desc("read_repairs_in_progress", "In-flight read repairs.")
	hedged          = desc("reads_hedged_total", "Reads that were sent to an additional replica because one replica was unusually slow.")
	valuesLoaded    = desc("replica_values_loaded_total", "Values read from this node's store.")
	unindexedRatio  = desc("replica_unindexed_ratio", "Share of the ring that the index of versions lacks.")
	replicaReads    = desc("replica_reads_total", "Reads of one key that this node has served for a coordinator, including itself.")
	copies          = desc("read_replica_copies", "Copies of hot keys that this node keeps in memory for gets with a staleness bound.")
	copyBytes       = desc("read_replica_bytes", "Memory of the copies of hot keys.")
	copyHits        = desc("read_replica_hits_total", "Gets that were answered from a copy of a hot key.")
	copyRefreshes   = desc("read_replica_refreshes_total", "Gets that read the replicas to create or refresh a copy of a hot key.")
	watches         = desc("watches", "Waiting watches.")
	watchTargets    = desc("watch_targets", "Distinct watched keys and prefixes.")
	watchReads      = desc("watch_reads_total", "Checks of watched keys and prefixes.")
	watchChanges    = desc("watch_notifications_total", "Changes reported to watches.")
	watchesRejected = desc("watches_rejected_total", "Watches rejected at the node's limit.")

	txnConflicts   = desc("txn_conflicts_total", "Attempts of transactions that this node has repeated.")
	txnPushes      = desc("txn_pushes_total", "Times that this node has tried to abort or finish a transaction for a waiting operation.")
	redisFallbacks = desc("redis_non_atomic_commands_total", "Redis commands that ran key by key because of the limits of a transaction, or a full disk.")

	clockOffset = desc("clock_offset_seconds", "The peer's wall clock minus this node's.", "peer")
	clockError  = desc("clock_offset_uncertainty_seconds", "Largest possible error of the measured clock offset.", "peer")
	clockLimit  = desc("clock_max_offset_seconds", "The max-clock-offset setting.")
	clockSkewed = desc("clock_skewed", "1 while this node does not coordinate requests because its clock is wrong, and otherwise 0.")
	certificate = desc("certificate_expiry_timestamp_seconds", "Earliest expiry of this node's certificate and its CAs, in seconds since the Unix epoch.")
)

// Describe implements prometheus.Collector. It describes nothing, because the set of metrics
// depends on the sources.
func (collector) Describe(chan<- *prometheus.Desc) {}

// sink receives the values of one scrape.
type sink chan<- prometheus.Metric

func (s sink) gauge(d *prometheus.Desc, v float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func (s sink) counter(d *prometheus.Desc, v float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, v, labels...)
}

// flag exports a condition as 1 or 0.
func (s sink) flag(d *prometheus.Desc, set bool) {
	v := 0.0
	if set {
		v = 1
	}
	s.gauge(d, v)
}

// states holds the values of the "state" label of cambium_members. A state with no nodes is
// exported as 0.
var states = map[core.Liveness]string{core.Up: "up", core.Suspect: "suspect", core.Down: "down"}

// Collect implements prometheus.Collector.
func (f collector) Collect(metrics chan<- prometheus.Metric) {
	to := sink(metrics)
	gauge := to.gauge
	count := func(d *prometheus.Desc, n int64, labels ...string) { to.counter(d, float64(n), labels...) }
	s := f.sources
	if s.Hints != nil {
		for _, h := range s.Hints() {
			gauge(hintBytes, float64(h.Bytes), h.Target)
			if h.Oldest > 0 {
				gauge(hintAge, h.Oldest.Seconds(), h.Target)
			}
			count(hintsStored, h.Stored, h.Target)
			count(hintsDelivered, h.Delivered, h.Target)
			count(hintsRejected, h.Rejected, h.Target)
		}
	}
	if s.DirtySlots != nil {
		gauge(dirty, float64(s.DirtySlots()))
	}
	if s.Epoch != nil {
		gauge(epoch, float64(s.Epoch()))
	}
	if s.Members != nil {
		counts := s.Members()
		for state, name := range states {
			gauge(members, float64(counts[state]), name)
		}
	}
	if s.Storage != nil {
		s.Storage().collect(to)
	}
	if s.Health != nil {
		s.Health().collect(to)
	}
	if s.SuppressedLogs != nil {
		to.counter(suppressedLogs, float64(s.SuppressedLogs()))
	}
	if s.GRPCBytes != nil {
		count(grpcBytes, s.GRPCBytes())
	}
	if s.PeerRequests != nil {
		count(peerRequests, int64(s.PeerRequests()))
	}
	if s.RejectedPeerRequests != nil {
		count(peerRejected, int64(s.RejectedPeerRequests()))
	}
	if s.Load != nil {
		l := s.Load()
		gauge(operations, float64(l.Operations))
		gauge(bytes, float64(l.Bytes))
		gauge(background, float64(l.Background))
		gauge(backgroundBytes, float64(l.BackgroundBytes))
		gauge(repairs, float64(l.Repairs))
		count(hedged, l.Hedged)
	}
	if s.Versions != nil {
		loaded, unindexed := s.Versions()
		count(valuesLoaded, loaded)
		gauge(unindexedRatio, unindexed)
	}
	if s.ReplicaReads != nil {
		count(replicaReads, s.ReplicaReads())
	}
	if s.ReadReplicas != nil {
		r := s.ReadReplicas()
		gauge(copies, float64(r.Copies))
		gauge(copyBytes, float64(r.Bytes))
		count(copyHits, r.Hits)
		count(copyRefreshes, r.Refreshes)
	}
	if s.Transactions != nil {
		t := s.Transactions()
		count(txnConflicts, t.Conflicts)
		count(txnPushes, t.Pushes)
	}
	if s.RedisFallbacks != nil {
		count(redisFallbacks, s.RedisFallbacks())
	}
	if s.Watches != nil {
		w := s.Watches()
		gauge(watches, float64(w.Waiters))
		gauge(watchTargets, float64(w.Targets))
		count(watchReads, w.Reads)
		count(watchChanges, w.Notifications)
		count(watchesRejected, w.Rejected)
	}
	if s.Clock != nil {
		c := s.Clock()
		to.flag(clockSkewed, c.Skewed)
		gauge(clockLimit, c.MaxOffset.Seconds())
		for _, p := range c.Peers {
			gauge(clockOffset, p.Offset.Seconds(), p.Name)
			gauge(clockError, p.Uncertainty.Seconds(), p.Name)
		}
	}
	if s.CertificateExpiry != nil {
		gauge(certificate, float64(s.CertificateExpiry().Unix()))
	}
}
