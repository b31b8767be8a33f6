package memtable

import (
	"iter"
	"unsafe"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// historyBlock lists consecutive entries in the order in which they were added. Memtable.count
// publishes each element of nodes.
type historyBlock struct {
	nodes [124]uint32
	first int64 // the number of entries that were added before nodes[0]
	prev  *historyBlock
}

// KeepHistory makes NewestFirst return the entries that are added from now on. That takes 4 bytes
// for each. Only the writer may call it.
func (m *Memtable) KeepHistory() {
	if m.history.Load() == nil {
		m.addHistoryBlock()
	}
}

func (m *Memtable) addHistoryBlock() *historyBlock {
	b := &historyBlock{first: m.count.Load(), prev: m.history.Load()}
	m.history.Store(b)
	m.index.bytes.Add(int64(unsafe.Sizeof(*b)))
	return b
}

// addToHistory records the node that is being added, if the memtable keeps a history.
func (m *Memtable) addToHistory(off uint32) {
	b := m.history.Load()
	if b == nil {
		return
	}
	if m.count.Load()-b.first == int64(len(b.nodes)) {
		b = m.addHistoryBlock()
	}
	b.nodes[m.count.Load()-b.first] = off
}

// NewestFirst returns the keys of the entries that have been added since KeepHistory was called, in
// reverse order of addition. It omits range tombstones.
func (m *Memtable) NewestFirst() iter.Seq[ikey.Key] {
	return func(yield func(ikey.Key) bool) {
		end := m.count.Load()
		for b := m.history.Load(); b != nil; b = b.prev {
			for ; end > b.first; end-- {
				n := m.node(b.nodes[end-1-b.first])
				if !yield(ikey.Key{User: m.userKey(n), Trailer: n.trailer}) {
					return
				}
			}
		}
	}
}
