package memory

import "sync/atomic"

// Use classifies the heap memory that a database charges to its pool.
type Use int

// The uses of heap memory.
const (
	Readers    Use = iota // table readers
	Tombstones            // the range tombstones of those readers
	Buffers               // the buffers of the WAL, flushes and compactions
	Other                 // memory that its owner limits
	numMemoryUses
)

// charges holds the live bytes of each Use.
type charges [numMemoryUses]atomic.Int64

const (
	// heapFactor is the resident memory per live byte on the Go heap, with the default GOGC.
	heapFactor = 2
	// chargeStep is the change of a charge that resizes the block cache before the next tick.
	chargeStep = 1 << 20
)

// Charge records that the database keeps more bytes alive on the Go heap, or fewer if bytes is
// negative. The block cache shrinks or grows accordingly. leave returns all remaining charges, and
// charge must not be called after it.
func (p *Member) Charge(use Use, bytes int64) {
	p.charges[use].Add(bytes)
	total := p.TotalCharges[use].Add(bytes)
	if total/chargeStep != (total-bytes)/chargeStep {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.reserve(p.reserved.Load())
	}
}

// ChargedBytes returns the memory that the block cache gives up for the charges. The buffers have
// their own part of the budget, so only their excess counts.
func (p *Pool) ChargedBytes() (total int64) {
	for use := range numMemoryUses {
		n := heapFactor * p.TotalCharges[use].Load()
		if use == Buffers {
			n = max(0, n-heapBytes(p.Budget))
		}
		total += n
	}
	return total
}

// ReaderLimit returns the limit on Readers, and separately on Tombstones.
func (p *Pool) ReaderLimit() int64 { return max(SmallBudget, p.Budget) / 4 / heapFactor }

// MaxRangeDeletes returns the number of range tombstones that one compaction should read. It holds
// several copies of each, which take about 1 KiB of resident memory together, and may use a
// quarter of the budget.
func (p *Pool) MaxRangeDeletes() uint64 { return uint64(max(SmallBudget, p.Budget)) >> 12 }

// Excess returns the bytes that the database should release to keep the pool's total of use within
// limit. Each database may keep its share of limit.
func (p *Member) Excess(use Use, limit int64) int64 {
	return min(p.TotalCharges[use].Load()-limit, p.charges[use].Load()-limit/max(1, p.Databases.Load()))
}
