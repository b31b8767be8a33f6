package backup

import "sync"

// progressMeter sums the progress of the shards.
type progressMeter struct {
	phase  string
	report func(Progress)

	mu     sync.Mutex // guards the fields below, and orders the reports
	keys   [shardCount]int64
	tokens [shardCount]uint64
}

// set records the number of keys and of tokens of shard i that have been processed.
func (m *progressMeter) set(i int, keys int64, tokens uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.keys[i], m.tokens[i] = keys, tokens
	p := Progress{Phase: m.phase}
	for i := range shardCount {
		p.Keys += m.keys[i]
		p.Fraction += float64(m.tokens[i]) / (1 << 64)
	}
	m.report(p)
}
