package engine

import "sync/atomic"

// memoryUse classifies the heap memory that a database charges to its pool.
type memoryUse int

const (
	readerMemory    memoryUse = iota // table readers
	tombstoneMemory                  // the range tombstones of those readers
	bufferMemory                     // the buffers of the WAL, flushes and compactions
	otherMemory                      // memory that its owner limits
	numMemoryUses
)

// charges holds the live bytes of each memoryUse.
type charges [numMemoryUses]atomic.Int64

const (
	// heapFactor is the resident memory per live byte on the Go heap, with the default GOGC.
	heapFactor = 2
	// chargeStep is the change of a charge that resizes the block cache before the next tick.
	chargeStep = 1 << 20
)

// charge records that the database keeps more bytes alive on the Go heap, or fewer if bytes is
// negative. The block cache shrinks or grows accordingly. leave returns all remaining charges, and
// charge must not be called after it.
func (p *poolMember) charge(use memoryUse, bytes int64) {
	p.charges[use].Add(bytes)
	total := p.totalCharges[use].Add(bytes)
	if total/chargeStep != (total-bytes)/chargeStep {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.reserve(p.reserved.Load())
	}
}

// chargedBytes returns the memory that the block cache gives up for the charges. The buffers have
// their own part of the budget, so only their excess counts.
func (p *MemoryPool) chargedBytes() (total int64) {
	for use := range numMemoryUses {
		n := heapFactor * p.totalCharges[use].Load()
		if use == bufferMemory {
			n = max(0, n-heapBytes(p.budget))
		}
		total += n
	}
	return total
}

// readerLimit returns the limit on readerMemory, and separately on tombstoneMemory.
func (p *MemoryPool) readerLimit() int64 { return max(smallBudget, p.budget) / 4 / heapFactor }

// maxRangeDeletes returns the number of range tombstones that one compaction should read. It holds
// several copies of each, which take about 1 KiB of resident memory together, and may use a
// quarter of the budget.
func (p *MemoryPool) maxRangeDeletes() uint64 { return uint64(max(smallBudget, p.budget)) >> 12 }

// excess returns the bytes that the database should release to keep the pool's total of use within
// limit. Each database may keep its share of limit.
func (p *poolMember) excess(use memoryUse, limit int64) int64 {
	return min(p.totalCharges[use].Load()-limit, p.charges[use].Load()-limit/max(1, p.databases.Load()))
}
