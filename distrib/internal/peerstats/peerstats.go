package peerstats

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

const (
	// minSlowThreshold is the least time after which a node counts as slow, and patienceFactor how many times its own 99th
	// percentile.
	minSlowThreshold    = 20 * time.Millisecond
	slowThresholdFactor = 4
	// MinHedgeDelay is the least time after which a read is hedged: a timer is hardly finer.
	MinHedgeDelay = time.Millisecond
	// HedgeFactor is after how many times the 95th percentile of the slowest node that is asked. With one, where all nodes are busy
	// each 20th read asks a second time, which costs 4 % of what they can do.
	HedgeFactor = 2
	// MaxHedgeDelay is the most: what a node took that could not be reached says nothing of those that can. The budget bounds what it costs.
	MaxHedgeDelay = 50 * time.Millisecond
	// A node is slow for reads whose 95th percentile is above slowLeast, and above slowFactor times that of the quickest.
	slowReaderFactor = 4
	slowReaderFloor  = 10 * time.Millisecond
	// reverseEvery is one read in how many that may ask a slow node: fewer than the 99th percentile shows.
	reverseEvery = 128
	// minReadSamples is after how many the percentile of a node is its own, and not the first guess.
	minReadSamples = 1000
	// transferTimePerByte is for how much longer a value may take, at 50 MB/s.
	transferTimePerByte = 20 * time.Nanosecond
	// MaxSampleBytes is the longest value whose time says something of the node.
	MaxSampleBytes = 64 << 10
	// InitialEstimate is what a node is thought to need before it was asked.
	InitialEstimate = 25 * time.Millisecond
)

// quantile follows a quantile of the last few thousand samples: it goes up by a step with each one above it, and
// down by so much less with each one below that both are in balance at the quantile (the stochastic approximation of
// Robbins and Monro, on the logarithm). Its zero value stands at firstGuess. It may be used by many goroutines at once.
type quantile struct{ bits atomic.Uint64 }

func (q *quantile) get() time.Duration {
	if bits := q.bits.Load(); bits != 0 {
		return time.Duration(math.Float64frombits(bits))
	}
	return InitialEstimate
}

// add takes a sample, for a quantile of p.
func (q *quantile) add(d time.Duration, p float64) {
	const step = 0.06
	change := 1 - step*(1-p)
	now := q.get()
	if d > now {
		change = 1 + step*p
	}
	// Of two samples at the same moment one may go unnoticed.
	q.bits.Store(math.Float64bits(max(float64(now)*change, float64(time.Microsecond))))
}

// Peer is how long a node takes to answer.
type Peer struct {
	reads                           atomic.Uint64
	read95, read99, write99, scan99 quantile
	lastLateReply                   atomic.Int64 // when the last late answer came that counted, in ns since 1970
	lastReply                       atomic.Int64 // when the last answer came
}

// SilentSince reports whether nothing has come from the node since a request was sent. Else that may have been lost when there was no way, and says
// nothing of now.
func (p *Peer) SilentSince(began time.Time) bool { return p.lastReply.Load() < began.UnixNano() }

// ReadP95 and write are how long a node mostly takes: who waits for longer asks another one beside it.
func (p *Peer) ReadP95() time.Duration { return p.read95.get() }

// WriteP99 x
func (p *Peer) WriteP99() time.Duration { return p.write99.get() }

// ReadP99 x
func (p *Peer) ReadP99() time.Duration { return p.read99.get() }

// ScanP99 x
func (p *Peer) ScanP99() time.Duration { return p.scan99.get() }

// RecordScan x
func (p *Peer) RecordScan(took time.Duration) { p.scan99.add(took, 0.99) }

// RecordReply x
func (p *Peer) RecordReply(now time.Time) { p.lastReply.Store(now.UnixNano()) }

// knownReadP95 is the 95th percentile of reads, 0 until it is known.
func (p *Peer) knownReadP95() time.Duration {
	if p.reads.Load() < minReadSamples {
		return 0
	}
	return p.read95.get()
}

// RecordRead takes an answer to a read.
func (p *Peer) RecordRead(began, now time.Time) {
	p.RecordUnansweredRead(now.Sub(began))
	p.recordTail(&p.read99, began, now)
}

// RecordUnansweredRead takes that a read was not answered for so long. Who never answers is slow, but nothing says that it is worth
// more patience.
func (p *Peer) RecordUnansweredRead(d time.Duration) {
	p.reads.Add(1)
	p.read95.add(d, 0.95)
}

// RecordWrite takes an answer to a write.
func (p *Peer) RecordWrite(began, now time.Time) { p.recordTail(&p.write99, began, now) }

// recordTail takes an answer for what patience goes by. Of those that were late, and under way at the same time, one counts: a node that was
// stopped for a while, or this one, answers thousands at once, and is not slow for that.
func (p *Peer) recordTail(q *quantile, began, now time.Time) {
	took := now.Sub(began)
	if took > max(minSlowThreshold, slowThresholdFactor*q.get()) {
		if last := p.lastLateReply.Load(); began.UnixNano() < last || !p.lastLateReply.CompareAndSwap(last, now.UnixNano()) {
			return
		}
	}
	q.add(took, 0.99)
}

// SlowThreshold is how long to wait for an answer until another node is asked in its place.
func SlowThreshold(p99 time.Duration, bytes int, limit time.Duration) time.Duration {
	return min(max(minSlowThreshold, slowThresholdFactor*p99), limit) + time.Duration(bytes)*transferTimePerByte
}

// Table are those of all nodes. What is known of one is reached without a lock.
type Table struct {
	nodes  sync.Map      // of *latency, by node
	sorted atomic.Uint64 // calls of SortForReads
}

func (t *Table) Get(node uint64) *Peer {
	if v, ok := t.nodes.Load(node); ok {
		return v.(*Peer)
	}
	v, _ := t.nodes.LoadOrStore(node, new(Peer))
	return v.(*Peer)
}

// sortForReads puts a key's owners in the order in which this node asks as many as it needs: itself, the one with the next number, and so
// on around. Where clients spread over the nodes each is asked as often as any, and most requests of a node go to one other, so that they
// travel together. Who is much slower than others comes last. One time in backwardsEvery the others come the other way round: what is known
// of their speed must not be of old.
func (t *Table) SortForReads(self uint64, owners []ring.Replica) {
	slices.SortFunc(owners, func(a, b ring.Replica) int { return cmp.Compare(a.Node-self, b.Node-self) })
	others := owners
	if len(others) > 0 && others[0].Node == self {
		others = others[1:]
	}
	var buf [2 * ring.MaxReplicas]time.Duration
	p95, fastest := buf[:len(others)], time.Duration(math.MaxInt64)
	for i, s := range others {
		p95[i] = t.Get(s.Node).knownReadP95()
		fastest = min(fastest, p95[i])
	}
	fast := 0
	for i, s := range others {
		if p95[i] <= max(slowReaderFactor*fastest, slowReaderFloor) {
			copy(others[fast+1:i+1], others[fast:i])
			others[fast] = s
			fast++
		}
	}
	if t.sorted.Add(1)%reverseEvery == 0 {
		slices.Reverse(others)
	}
}
