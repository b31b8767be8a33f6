package fake

import (
	"bytes"
	"context"
	"errors"
	"sort"
	"sync"

	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Engine is an in-memory adapter.Engine. Set the fault fields before use.
type Engine struct {
	mu      sync.RWMutex // guards everything below
	Values  map[string][]byte
	Sorted  []string // sorted keys; nil if they must be recomputed
	written int64
	gets    int64
	Closed  bool

	Lose     func(key string) bool // Get does not find these keys
	Corrupt  func(key string) bool // Get returns a wrong value for these keys
	Phantoms int                   // nonexistent entries that a full scan counts
	PutErr   error
	factor   int64 // reported write amplification
}

// NewEngine returns an empty engine that reports a write amplification of 2.
func NewEngine() *Engine { return &Engine{Values: map[string][]byte{}, factor: 2} }

// Opener returns an opener that always returns m.
func (m *Engine) Opener() adapter.Opener {
	return func(string, workload.Config) (adapter.Engine, error) { return m, nil }
}

// Put implements adapter.Engine.
func (m *Engine) Put(key, value []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.PutErr != nil {
		return m.PutErr
	}
	if _, ok := m.Values[string(key)]; !ok {
		m.Sorted = nil
	}
	m.Values[string(key)] = bytes.Clone(value)
	m.written += int64(len(key) + len(value))
	return nil
}

func (m *Engine) remove(key []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.Values, string(key))
	m.Sorted = nil
}

// Apply implements adapter.Engine.
func (m *Engine) Apply(ops []adapter.Op) error {
	for _, op := range ops {
		if op.Delete {
			m.remove(op.Key)
		} else if err := m.Put(op.Key, op.Value); err != nil {
			return err
		}
	}
	return nil
}

// Get implements adapter.Engine.
func (m *Engine) Get(key []byte, use func([]byte)) (bool, error) {
	m.mu.Lock()
	m.gets++
	v, ok := m.Values[string(key)]
	m.mu.Unlock()
	if !ok || (m.Lose != nil && m.Lose(string(key))) {
		return false, nil
	}
	if m.Corrupt != nil && m.Corrupt(string(key)) {
		v = append(bytes.Clone(v), 'x')
	}
	use(v)
	return true, nil
}

// Scan implements adapter.Engine.
func (m *Engine) Scan(start []byte, limit int, visit func(key, value []byte)) (int, error) {
	m.mu.Lock()
	if m.Sorted == nil {
		for k := range m.Values {
			m.Sorted = append(m.Sorted, k)
		}
		sort.Strings(m.Sorted)
	}
	keys := m.Sorted
	m.mu.Unlock()
	n := 0
	for i := sort.SearchStrings(keys, string(start)); i < len(keys) && n < limit; i++ {
		m.mu.RLock()
		v := m.Values[keys[i]]
		m.mu.RUnlock()
		visit([]byte(keys[i]), v)
		n++
	}
	if limit > 1<<30 {
		n += m.Phantoms
	}
	return n, nil
}

// Settle implements adapter.Engine.
func (m *Engine) Settle(ctx context.Context) error { return ctx.Err() }

// Stats implements adapter.Engine.
func (m *Engine) Stats() adapter.Stats {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return adapter.Stats{
		Writes: []report.WriteRow{
			{Cause: "wal", Level: -1, Bytes: m.written},
			{Cause: "flush", Level: 0, Bytes: m.written * (m.factor - 1)},
		},
		Levels: []report.LevelStats{{Level: 0, Tables: 1, Bytes: m.written, Runs: 1}},
		Reads:  report.ReadStats{Gets: m.gets, TablesProbed: m.gets},
	}
}

// Close implements adapter.Engine.
func (m *Engine) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.Closed {
		return errors.New("closed twice")
	}
	m.Closed = true
	return nil
}

// SmallConfig returns a configuration that is small enough for tests.
func SmallConfig() workload.Config {
	c := workload.DefaultConfig()
	c.Keys, c.ValueSize, c.Threads = 500, 100, 3
	return c
}
