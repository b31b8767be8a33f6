package storetest

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// ErrFull is the error of a put to a Mem that is full.
var ErrFull = errors.New("no space left on device")

// Mem is an in-memory core.Store that crashes as the engine does. It is safe for concurrent use.
type Mem struct {
	// OnChange, if set, is called for each operation of Apply, with the store locked. A missing
	// entry is nil. The callee must not modify its arguments, and may retain old and value. Crash
	// passes OnChange on to the new store.
	OnChange func(key, old, value []byte)
	// DroppedTail is set by DropLastSync. Crash passes it on to the new store.
	DroppedTail bool
	// Full makes every Apply or Backfill with a put fail. Crash passes it on to the new store.
	Full bool

	backfillMu sync.Mutex // serializes Backfill

	mu       sync.Mutex // guards the fields below
	entries  map[string][]byte
	keys     []string // sorted keys of entries
	durable  map[string][]byte
	unsynced []map[string][]byte // changes not yet in durable, oldest first; a nil value is a delete
	undoSync map[string][]byte   // the change that reverts the last sync that wrote anything
	syncs    int                 // the number of syncs that have written anything
	hiding   []hidingWrite       // the writes during a Backfill; nil at other times
}

// hidingWrite is a write that hides the entries of a backfill in [lower, upper).
type hidingWrite struct {
	lower, upper string // an empty upper means no upper bound
	sync         int    // the value of Mem.syncs once the write is durable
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
	if m.refuses(ops) {
		return ErrFull
	}
	m.apply(m.changeOf(ops), sync)
	return nil
}

func (m *Mem) refuses(ops []core.Op) bool {
	return m.Full && slices.ContainsFunc(ops, func(op core.Op) bool { return !op.Delete })
}

// Backfill implements core.Store.
func (m *Mem) Backfill(_ context.Context, prepare func() ([]core.Op, error)) error {
	m.backfillMu.Lock()
	defer m.backfillMu.Unlock()
	m.mu.Lock()
	m.hiding = []hidingWrite{}
	existing := maps.Clone(m.entries)
	m.mu.Unlock()
	ops, err := prepare()
	m.mu.Lock()
	defer m.mu.Unlock()
	hiding := m.hiding
	m.hiding = nil
	switch {
	case err != nil:
		return err
	case m.refuses(ops):
		return ErrFull
	}
	m.sync()
	var visible []core.Op
	for _, op := range ops {
		key := string(op.Key)
		first := slices.IndexFunc(hiding, func(w hidingWrite) bool { return w.lower <= key && (w.upper == "" || key < w.upper) })
		switch _, inTail := m.undoSync[key]; {
		case existing[key] != nil:
		case first < 0 && inTail: // the engine flushes the key's tombstone, and with it the tail
			m.undoSync = nil
			fallthrough
		case first < 0:
			visible = append(visible, op)
		case hiding[first].sync == m.syncs && m.undoSync != nil: // a dropped tail uncovers the entry
			m.undoSync[key] = append([]byte{}, op.Value...)
		}
	}
	// The entries bypass the WAL, so they are not part of any sync.
	change := m.changeOf(visible)
	m.show(change)
	applyChange(m.durable, change)
	return nil
}

// changeOf returns the change that ops make, or nil if there are none. It calls OnChange.
func (m *Mem) changeOf(ops []core.Op) map[string][]byte {
	if len(ops) == 0 {
		return nil
	}
	change := map[string][]byte{}
	for _, op := range ops {
		m.noteWrite(string(op.Key), string(op.Key)+"\x00")
		change[string(op.Key)] = nil
		if !op.Delete {
			change[string(op.Key)] = append([]byte{}, op.Value...)
		}
		if m.OnChange != nil {
			m.OnChange(op.Key, m.entries[string(op.Key)], change[string(op.Key)])
		}
	}
	return change
}

func (m *Mem) noteWrite(lower, upper string) {
	if m.hiding != nil {
		m.hiding = append(m.hiding, hidingWrite{lower, upper, m.syncs + 1})
	}
}

// DeleteRange implements core.Store.
func (m *Mem) DeleteRange(lower, upper []byte, sync core.Sync) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.noteWrite(string(lower), string(upper))
	change := map[string][]byte{}
	for _, k := range m.within(lower, upper) {
		change[k] = nil
	}
	m.apply(change, sync)
	return nil
}

func (m *Mem) apply(change map[string][]byte, sync core.Sync) {
	m.show(change)
	m.unsynced = append(m.unsynced, change)
	if sync == core.SyncNow {
		m.sync()
	}
}

// show makes a change visible to reads.
func (m *Mem) show(change map[string][]byte) {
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
	if slices.ContainsFunc(m.unsynced, func(c map[string][]byte) bool { return c != nil }) {
		m.undoSync = undo
		m.syncs++
	}
	for _, c := range m.unsynced {
		applyChange(m.durable, c)
	}
	m.unsynced = nil
}

// Flush makes all changes durable outside the WAL, so that DropLastSync cannot lose them.
func (m *Mem) Flush() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sync()
	m.undoSync = nil
}

// Crash returns a new store with the contents that would survive a crash: the durable data, plus
// the first keep unsynced changes. It does not modify m.
func (m *Mem) Crash(keep int) *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	left := &Mem{OnChange: m.OnChange, DroppedTail: m.DroppedTail, Full: m.Full, durable: maps.Clone(m.durable)}
	for _, c := range m.unsynced[:min(keep, len(m.unsynced))] {
		applyChange(left.durable, c)
	}
	left.entries = maps.Clone(left.durable)
	left.keys = slices.Sorted(maps.Keys(left.entries))
	return left
}

// DropLastSync is like Crash(0), but also loses the changes that the last sync made durable. The
// entries of a backfill bypass the WAL, so they always survive.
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
