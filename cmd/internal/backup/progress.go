package backup

import (
	"sync"

	"google.golang.org/protobuf/proto"
)

// tally is a number of keys, and the size of their records.
type tally struct{ keys, bytes int64 }

func (t *tally) add(e entry) {
	t.keys++
	t.bytes += int64(proto.Size(e.BackupRecord))
}

// progressMeter sums the progress of the shards.
type progressMeter struct {
	phase  string
	shards int // the number of shards that the phase processes
	report func(Progress)

	mu     sync.Mutex // guards the fields below, and orders the reports
	done   [shardCount]tally
	tokens [shardCount]uint64
}

// set records the keys and the number of tokens of shard i that have been processed.
func (m *progressMeter) set(i int, done tally, tokens uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done[i], m.tokens[i] = done, tokens
	p := Progress{Phase: m.phase}
	for i := range shardCount {
		p.Keys += m.done[i].keys
		p.Bytes += m.done[i].bytes
		p.Fraction += float64(m.tokens[i]) / shardTokens
	}
	p.Fraction /= float64(m.shards)
	m.report(p)
}
