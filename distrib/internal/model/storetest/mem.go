package storetest

import (
	"bytes"
	"context"
	"iter"
	"maps"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Mem is an in-memory core.Store that can simulate a crash. It is safe for concurrent use.
type Mem struct {
	// OnChange, if set, is called for each operation of Apply, with the store locked. A missing
	// entry is nil. The callee must not modify its arguments, and may retain old and value. Crash
	// passes OnChange on to the new store.
	OnChange func(key, old, value []byte)
	// DroppedTail is set by DropLastSync. Crash passes it on to the new store.
	DroppedTail bool

	backfillMu sync.Mutex // serializes Backfill

	mu       sync.Mutex // guards the fields below
	entries  map[string][]byte
	keys     []string // sorted keys of entries
	durable  map[string][]byte
	unsynced []map[string][]byte // changes not yet in durable, oldest first; a nil value is a delete
	undoSync map[string][]byte   // the change that reverts the last sync that wrote anything
	// written and deleted hold the keys and ranges that have changed during a Backfill. At other
	// times, written is nil.
	written map[string]bool
	deleted [][2]string
}

// NewMem returns an empty store.
func NewMem() *Mem { return &Mem{entries: map[string][]byte{}, durable: map[string][]byte{}} }

// Get implements core.Store.
func (m *Mem) Get(key []byte) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	v, ok := m.entries[string(key)]
	if !ok {
		return nil, core.ErrNotFound
	}
	return bytes.Clone(v), nil
}

// Apply implements core.Store.
func (m *Mem) Apply(ops []core.Op, sync core.Sync) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.applyOps(ops, sync)
	return nil
}

// Backfill implements core.Store.
func (m *Mem) Backfill(_ context.Context, prepare func() ([]core.Op, error)) error {
	m.backfillMu.Lock()
	defer m.backfillMu.Unlock()
	m.mu.Lock()
	m.written = map[string]bool{}
	m.mu.Unlock()
	ops, err := prepare()
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil {
		m.sync()
		m.applyOps(slices.DeleteFunc(slices.Clone(ops), m.hidesBackfill), core.SyncNow)
	}
	m.written = nil
	m.deleted = nil
	return err
}

func (m *Mem) hidesBackfill(op core.Op) bool {
	key := string(op.Key)
	covers := func(r [2]string) bool { return r[0] <= key && (r[1] == "" || key < r[1]) }
	return m.entries[key] != nil || m.written[key] || slices.ContainsFunc(m.deleted, covers)
}

func (m *Mem) applyOps(ops []core.Op, sync core.Sync) {
	change := map[string][]byte{}
	for _, op := range ops {
		if m.written != nil {
			m.written[string(op.Key)] = true
		}
		change[string(op.Key)] = nil
		if !op.Delete {
			change[string(op.Key)] = append([]byte{}, op.Value...)
		}
		if m.OnChange != nil {
			m.OnChange(op.Key, m.entries[string(op.Key)], change[string(op.Key)])
		}
	}
	m.apply(change, sync)
}

// DeleteRange implements core.Store.
func (m *Mem) DeleteRange(lower, upper []byte, sync core.Sync) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.written != nil {
		m.deleted = append(m.deleted, [2]string{string(lower), string(upper)})
	}
	change := map[string][]byte{}
	for _, k := range m.within(lower, upper) {
		change[k] = nil
	}
	m.apply(change, sync)
	return nil
}

func (m *Mem) apply(change map[string][]byte, sync core.Sync) {
	for k, v := range change {
		i, there := slices.BinarySearch(m.keys, k)
		switch {
		case v == nil && there:
			m.keys = slices.Delete(m.keys, i, i+1)
		case v != nil && !there:
			m.keys = slices.Insert(m.keys, i, k)
		}
	}
	applyChange(m.entries, change)
	m.unsynced = append(m.unsynced, change)
	if sync == core.SyncNow {
		m.sync()
	}
}

func applyChange(entries, change map[string][]byte) {
	for k, v := range change {
		if v == nil {
			delete(entries, k)
		} else {
			entries[k] = v
		}
	}
}

// sync makes the unsynced changes durable.
func (m *Mem) sync() {
	undo := map[string][]byte{}
	for _, c := range m.unsynced {
		for k := range c {
			undo[k] = m.durable[k]
		}
	}
	if len(undo) > 0 {
		m.undoSync = undo
	}
	for _, c := range m.unsynced {
		applyChange(m.durable, c)
	}
	m.unsynced = nil
}

// Crash returns a new store with the contents that would survive a crash: the durable data, plus
// the first keep unsynced changes. It does not modify m.
func (m *Mem) Crash(keep int) *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	left := &Mem{OnChange: m.OnChange, DroppedTail: m.DroppedTail, durable: maps.Clone(m.durable)}
	for _, c := range m.unsynced[:min(keep, len(m.unsynced))] {
		applyChange(left.durable, c)
	}
	left.entries = maps.Clone(left.durable)
	left.keys = slices.Sorted(maps.Keys(left.entries))
	return left
}

// DropLastSync is like Crash(0), but also loses the changes that the last sync made durable.
func (m *Mem) DropLastSync() *Mem {
	left := m.Crash(0)
	m.mu.Lock()
	defer m.mu.Unlock()
	left.apply(m.undoSync, core.SyncNow)
	left.DroppedTail, left.undoSync = true, nil
	return left
}

// within returns the keys in [lower, upper). A nil upper means no upper bound.
func (m *Mem) within(lower, upper []byte) []string {
	from, _ := slices.BinarySearch(m.keys, string(lower))
	to := len(m.keys)
	if upper != nil {
		to, _ = slices.BinarySearch(m.keys, string(upper))
	}
	return m.keys[from:max(from, to)]
}

// Unsynced returns the number of changes that a crash could lose.
func (m *Mem) Unsynced() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.unsynced)
}

// Scan implements core.Store.
func (m *Mem) Scan(lower, upper []byte, visit func(key, value []byte) error) error {
	return m.scan(lower, upper, slices.All, visit)
}

// ScanReverse implements core.Store.
func (m *Mem) ScanReverse(lower, upper []byte, visit func(key, value []byte) error) error {
	return m.scan(lower, upper, slices.Backward, visit)
}

func (m *Mem) scan(lower, upper []byte, inOrder func([]string) iter.Seq2[int, string], visit func(key, value []byte) error) error {
	m.mu.Lock()
	keys := slices.Clone(m.within(lower, upper))
	seen := make([][]byte, len(keys)) // safe to read unlocked: stored values are immutable
	for i, k := range keys {
		seen[i] = m.entries[k]
	}
	m.mu.Unlock()
	for i, k := range inOrder(keys) {
		if err := visit([]byte(k), bytes.Clone(seen[i])); err != nil {
			return err
		}
	}
	return nil
}
