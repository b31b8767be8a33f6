// Package peerstats estimates the latency of each node. Coordinators use the estimates to choose
// replicas for reads, to time hedged requests and to decide when a replica is too slow.
//
//	var table peerstats.Table
//	peer := table.Get(node)
//	slowAfter := peerstats.SlowThreshold(peer.WriteP99(), len(value), timeout)
//	peer.RecordWrite(began, time.Now())
//
// The estimates affect only performance, never safety, so concurrent updates may drop samples. All
// types are safe for concurrent use.
package peerstats

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

const (
	// A request is slow after slowThresholdFactor times the node's p99 latency, but never before
	// minSlowThreshold.
	minSlowThreshold    = 20 * time.Millisecond
	slowThresholdFactor = 4
	// MinHedgeDelay is the shortest delay before a read is hedged. Timers are not much more
	// precise.
	MinHedgeDelay = time.Millisecond
	// HedgeFactor is the hedge delay as a multiple of the p95 read latency of the slowest node that
	// was asked. A factor of 1 would hedge one read in 20, even when all nodes are equally busy.
	HedgeFactor = 2
	// MaxHedgeDelay is the longest delay before a read is hedged. The estimate of a node that was
	// unreachable can be very large, and must not postpone the hedge to a healthy node.
	MaxHedgeDelay = 50 * time.Millisecond
	// SortForReads moves a node to the end if its p95 read latency exceeds both slowReaderFloor and
	// slowReaderFactor times that of the fastest peer.
	slowReaderFactor = 4
	slowReaderFloor  = 10 * time.Millisecond
	// SortForReads reverses the order of the peers once in reverseEvery calls. That is less than 1%
	// of reads, so a slow node does not raise the p99 latency.
	reverseEvery = 128
	// minReadSamples is the number of reads after which a node's estimate no longer depends on
	// InitialEstimate.
	minReadSamples = 1000
	// transferTimePerByte is the extra time allowed for large values. It corresponds to 50 MB/s.
	transferTimePerByte = 20 * time.Nanosecond
	// MaxSampleBytes is the size of the largest value whose request should be sampled. For larger
	// values, latency reflects the size and not the node.
	MaxSampleBytes = 64 << 10
	// InitialEstimate is the latency assumed for a node that has no samples yet.
	InitialEstimate = 25 * time.Millisecond
	// silentAfter is the number of consecutive unanswered pings that make a node silent.
	silentAfter = 4
)

// quantile estimates a quantile of the last few thousand samples, by Robbins-Monro stochastic
// approximation on the logarithm. Each sample above the estimate raises it by a fixed ratio, and
// each sample below it lowers it. The two ratios balance at the desired quantile. The zero value
// estimates InitialEstimate.
type quantile struct{ bits atomic.Uint64 }

func (q *quantile) get() time.Duration {
	if bits := q.bits.Load(); bits != 0 {
		return time.Duration(math.Float64frombits(bits))
	}
	return InitialEstimate
}

// add records a sample. p is the quantile to estimate, and must be the same in every call.
func (q *quantile) add(d time.Duration, p float64) {
	const step = 0.06
	change := 1 - step*(1-p)
	now := q.get()
	if d > now {
		change = 1 + step*p
	}
	// A concurrent sample may be overwritten, which is harmless.
	q.bits.Store(math.Float64bits(max(float64(now)*change, float64(time.Microsecond))))
}

// Peer holds the latency estimates of one node.
type Peer struct {
	reads                           atomic.Uint64
	read95, read99, write99, scan99 quantile
	lastRead                        atomic.Int64 // latency of the last read in ns; the maximum while one is overdue
	lastLateReply                   atomic.Int64 // Unix ns of the last late reply that was sampled
	lastReply                       atomic.Int64 // Unix ns of the last reply
	lastPing                        atomic.Int64 // Unix ns
	pings                           atomic.Int64 // pings since the last reply
}

// SilentSince reports whether the node has sent no reply of any kind since began. If it has replied
// since, a request sent at began may have been lost in an outage that is over, and its timeout is
// no evidence that the node is down.
func (p *Peer) SilentSince(began time.Time) bool { return p.lastReply.Load() < began.UnixNano() }

// ReadP95 returns the estimated 95th percentile of read latency.
func (p *Peer) ReadP95() time.Duration { return p.read95.get() }

// WriteP99 returns the estimated 99th percentile of write latency.
func (p *Peer) WriteP99() time.Duration { return p.write99.get() }

// ReadP99 returns the estimated 99th percentile of read latency.
func (p *Peer) ReadP99() time.Duration { return p.read99.get() }

// ScanP99 returns the estimated 99th percentile of the latency of one scan page.
func (p *Peer) ScanP99() time.Duration { return p.scan99.get() }

// RecordScan samples the latency of one scan page.
func (p *Peer) RecordScan(took time.Duration) { p.scan99.add(took, 0.99) }

// RecordReply records that the node replied at now, for SilentSince and Silent.
func (p *Peer) RecordReply(now time.Time) {
	p.lastReply.Store(now.UnixNano())
	if p.pings.Load() != 0 {
		p.pings.Store(0)
	}
}

// BeginPing reports whether the caller should ping the node, and if so counts the ping. It returns
// false if the node has replied or has been pinged within interval.
func (p *Peer) BeginPing(now time.Time, interval time.Duration) bool {
	last := p.lastPing.Load()
	if now.UnixNano()-max(last, p.lastReply.Load()) < int64(interval) || !p.lastPing.CompareAndSwap(last, now.UnixNano()) {
		return false
	}
	p.pings.Add(1)
	return true
}

// Silent reports whether several pings have been sent since the node's last reply. It counts pings
// and not time, so that a pause of the local process does not make its peers look silent.
func (p *Peer) Silent() bool { return p.pings.Load() >= silentAfter }

// knownReadP95 returns ReadP95, or 0 if there are too few samples to trust it.
func (p *Peer) knownReadP95() time.Duration {
	if p.reads.Load() < minReadSamples {
		return 0
	}
	return p.read95.get()
}

// RecordRead samples a read that was sent at began and answered at now.
func (p *Peer) RecordRead(began, now time.Time) {
	p.RecordUnansweredRead(now.Sub(began))
	p.recordTail(&p.read99, began, now)
	p.lastRead.Store(int64(now.Sub(began)))
}

// RecordOverdueRead makes IsSlowReader true for the node until its next RecordRead.
func (p *Peer) RecordOverdueRead() { p.lastRead.Store(math.MaxInt64) }

// RecordUnansweredRead samples a read that has had no reply for d. It raises ReadP95, so that reads
// avoid a node that never replies. It leaves ReadP99 alone, because such a node must not be given a
// longer timeout.
func (p *Peer) RecordUnansweredRead(d time.Duration) {
	p.reads.Add(1)
	p.read95.add(d, 0.95)
}

// RecordWrite samples a write that was sent at began and answered at now.
func (p *Peer) RecordWrite(began, now time.Time) { p.recordTail(&p.write99, began, now) }

// recordTail adds a sample to a p99 estimate. If several late requests overlapped in time, only one
// is sampled. After either node has been paused, thousands of replies arrive late at once, and they
// do not mean that the peer is slow.
func (p *Peer) recordTail(q *quantile, began, now time.Time) {
	took := now.Sub(began)
	if took > max(minSlowThreshold, slowThresholdFactor*q.get()) {
		if last := p.lastLateReply.Load(); began.UnixNano() < last || !p.lastLateReply.CompareAndSwap(last, now.UnixNano()) {
			return
		}
	}
	q.add(took, 0.99)
}

// SlowThreshold returns how long to wait for a reply before sending the request to another node
// too. It is four times p99, at least 20 ms and at most limit, plus the time to transfer bytes.
func SlowThreshold(p99 time.Duration, bytes int, limit time.Duration) time.Duration {
	return min(max(minSlowThreshold, slowThresholdFactor*p99), limit) + time.Duration(bytes)*transferTimePerByte
}

// Table holds a Peer for each node. Lookups take no lock. The zero value is ready for use.
type Table struct {
	nodes  sync.Map      // node ID -> *Peer
	sorted atomic.Uint64 // calls of SortForReads
}

// Get returns the estimates for node, creating them on first use.
func (t *Table) Get(node uint64) *Peer {
	if v, ok := t.nodes.Load(node); ok {
		return v.(*Peer)
	}
	v, _ := t.nodes.LoadOrStore(node, new(Peer))
	return v.(*Peer)
}

// SortForReads sorts a key's owners into the order in which node self should read from them: self
// first, then by ascending node ID from self on, wrapping around. If clients are spread evenly,
// this loads all nodes equally. It also sends most of a node's reads to one peer, so they batch
// well.
//
// Owners that are much slower than the rest move to the end. Once in reverseEvery calls the peers
// are reversed, so that the estimates of rarely used nodes stay current.
func (t *Table) SortForReads(self uint64, owners []ring.Replica) {
	slices.SortFunc(owners, func(a, b ring.Replica) int { return cmp.Compare(a.Node-self, b.Node-self) })
	others := owners
	if len(others) > 0 && others[0].Node == self {
		others = others[1:]
	}
	limit := t.slowReadLimit(self, others)
	fast := 0
	for i, s := range others {
		if t.Get(s.Node).knownReadP95() <= limit {
			copy(others[fast+1:i+1], others[fast:i])
			others[fast] = s
			fast++
		}
	}
	if t.sorted.Add(1)%reverseEvery == 0 {
		slices.Reverse(others)
	}
}

// IsSlowReader reports whether node answers the reads of self much more slowly than another owner.
// The last read counts too, because an estimate takes many slow reads to rise.
func (t *Table) IsSlowReader(self, node uint64, owners []ring.Replica) bool {
	p := t.Get(node)
	return max(p.knownReadP95(), time.Duration(p.lastRead.Load())) > t.slowReadLimit(self, owners)
}

func (t *Table) slowReadLimit(self uint64, owners []ring.Replica) time.Duration {
	fastest := time.Duration(math.MaxInt64 / slowReaderFactor)
	for _, s := range owners {
		if s.Node != self {
			fastest = min(fastest, t.Get(s.Node).knownReadP95())
		}
	}
	return max(slowReaderFactor*fastest, slowReaderFloor)
}
