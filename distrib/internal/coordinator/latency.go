package coordinator

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
)

const (
	// patienceMin is the least time after which a node counts as slow, and patienceFactor how many times its own 99th
	// percentile.
	patienceMin    = 20 * time.Millisecond
	patienceFactor = 4
	// hedgeMin is the least time after which a read is hedged: a timer is hardly finer.
	hedgeMin = time.Millisecond
	// hedgeFactor is after how many times the 95th percentile of the slowest node that is asked. With one, where all nodes are busy
	// each 20th read asks a second time, which costs 4 % of what they can do.
	hedgeFactor = 2
	// hedgeMax is the most: what a node took that could not be reached says nothing of those that can. The budget bounds what it costs.
	hedgeMax = 50 * time.Millisecond
	// A node is slow for reads whose 95th percentile is above slowLeast, and above slowFactor times that of the quickest.
	slowFactor = 4
	slowLeast  = 10 * time.Millisecond
	// backwardsEvery is one read in how many that may ask a slow node: fewer than the 99th percentile shows.
	backwardsEvery = 128
	// enoughReads is after how many the percentile of a node is its own, and not the first guess.
	enoughReads = 1000
	// perByte is for how much longer a value may take, at 50 MB/s.
	perByte = 20 * time.Nanosecond
	// smallBytes is the longest value whose time says something of the node.
	smallBytes = 64 << 10
	// firstGuess is what a node is thought to need before it was asked.
	firstGuess = 25 * time.Millisecond
)

// quantile follows a quantile of the last few thousand samples: it goes up by a step with each one above it, and
// down by so much less with each one below that both are in balance at the quantile (the stochastic approximation of
// Robbins and Monro, on the logarithm). Its zero value stands at firstGuess. It may be used by many goroutines at once.
type quantile struct{ bits atomic.Uint64 }

func (q *quantile) get() time.Duration {
	if bits := q.bits.Load(); bits != 0 {
		return time.Duration(math.Float64frombits(bits))
	}
	return firstGuess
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

// latency is how long a node takes to answer.
type latency struct {
	reads                           atomic.Uint64
	read95, read99, write99, scan99 quantile
	late                            atomic.Int64  // when the last late answer came that counted, in ns since 1970
	heard                           atomic.Int64  // when the last answer came
	ballot                          atomic.Uint64 // the latest time of a ballot that it has answered
}

// sawBallot takes that the node has answered a request with a ballot of that time. Of two at the same moment the later may go unnoticed.
func (l *latency) sawBallot(t distrib.Timestamp) {
	if l.ballot.Load() < uint64(t) {
		l.ballot.Store(uint64(t))
	}
}

// silent reports whether nothing has come from the node since a request was sent. Else that may have been lost when there was no way, and says
// nothing of now.
func (l *latency) silent(began time.Time) bool { return l.heard.Load() < began.UnixNano() }

// read and write are how long a node mostly takes: who waits for longer asks another one beside it.
func (l *latency) read() time.Duration  { return l.read95.get() }
func (l *latency) write() time.Duration { return l.write99.get() }

// usualRead is the 95th percentile of reads, 0 until it is known.
func (l *latency) usualRead() time.Duration {
	if l.reads.Load() < enoughReads {
		return 0
	}
	return l.read95.get()
}

// sawRead takes an answer to a read.
func (l *latency) sawRead(began, now time.Time) {
	l.silentRead(now.Sub(began))
	l.saw(&l.read99, began, now)
}

// silentRead takes that a read was not answered for so long. Who never answers is slow, but nothing says that it is worth
// more patience.
func (l *latency) silentRead(d time.Duration) {
	l.reads.Add(1)
	l.read95.add(d, 0.95)
}

// sawWrite takes an answer to a write.
func (l *latency) sawWrite(began, now time.Time) { l.saw(&l.write99, began, now) }

// saw takes an answer for what patience goes by. Of those that were late, and under way at the same time, one counts: a node that was
// stopped for a while, or this one, answers thousands at once, and is not slow for that.
func (l *latency) saw(q *quantile, began, now time.Time) {
	took := now.Sub(began)
	if took > max(patienceMin, patienceFactor*q.get()) {
		if last := l.late.Load(); began.UnixNano() < last || !l.late.CompareAndSwap(last, now.UnixNano()) {
			return
		}
	}
	q.add(took, 0.99)
}

// patience is how long to wait for an answer until another node is asked in its place.
func patience(usual time.Duration, bytes int, limit time.Duration) time.Duration {
	return min(max(patienceMin, patienceFactor*usual), limit) + time.Duration(bytes)*perByte
}

// limit is how long a node is waited for at most that is sent so many bytes.
func (c *Coordinator) limit(bytes int) time.Duration {
	return c.opts.Patience + c.opts.Patience/4*time.Duration(bytes>>20)
}

// latencies are those of all nodes. What is known of one is reached without a lock.
type latencies struct {
	nodes sync.Map // of *latency, by node
}

func (l *latencies) of(node uint64) *latency {
	if v, ok := l.nodes.Load(node); ok {
		return v.(*latency)
	}
	v, _ := l.nodes.LoadOrStore(node, new(latency))
	return v.(*latency)
}

// witnessed is what register.Proposer's Witness asks for.
func (l *latencies) witnessed(node uint64) distrib.Timestamp {
	return distrib.Timestamp(l.of(node).ballot.Load())
}

// budget lets one in every hedgeEvery reads be hedged, and up to hedgeBurst in a row.
type budget struct{ left atomic.Int64 }

const hedgeEvery, hedgeBurst = 20, 10

// earn adds a read.
func (b *budget) earn() {
	if b.left.Load() < hedgeEvery*hedgeBurst {
		b.left.Add(1)
	}
}

// spend takes a hedge, if there is one.
func (b *budget) spend() bool {
	for {
		left := b.left.Load()
		if left < hedgeEvery {
			return false
		}
		if b.left.CompareAndSwap(left, left-hedgeEvery) {
			return true
		}
	}
}

// giveBack takes back a hedge that was not needed.
func (b *budget) giveBack() { b.left.Add(hedgeEvery) }
