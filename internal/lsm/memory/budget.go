package memory

// CacheBytes returns the part of budget that is left for the block cache.
func CacheBytes(budget, memtables int64) int64 { return max(1<<20, budget-heapBytes(budget)-memtables) }

// MemtableLimit returns the most that the memtables may take of budget. That is half, unless it
// would leave too little for the block cache.
func MemtableLimit(budget int64) int64 { return min(budget/2, (budget-heapBytes(budget))/5*4) }

// SmallBudget is the lowest budget that holds the buffers at their minimum size, and the rest of a
// small process. TestMemoryBudget checks it, and Open warns about a lower budget.
const SmallBudget = 64 << 20

// heapBytes returns the part of budget that is left for the Go heap, which holds the buffers of the
// WAL, flushes and compactions, and as much garbage. Those buffers shrink less than the budget, so
// a small budget leaves a larger share.
func heapBytes(budget int64) int64 {
	needed := max(budget/8, min(120<<20, budget/8+56<<20))
	return min(needed, max(budget/8*3, budget-20<<20)) // the memtables and the cache need the rest
}
