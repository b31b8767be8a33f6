package sim

import (
	"bytes"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// cost is the work that one client request causes on all nodes. Except for rounds, it includes the
// work that follows the response.
type cost struct {
	rounds   int // successive waves of peer requests before the response
	messages int // peer requests, each of which also has a reply
	lookups  int // store entries read, including missing ones
	values   int // those of them that contain the value
	writes   int // batches applied to a store
	fsyncs   int
}

// copyCost counts the copies of a value that background work makes.
type copyCost struct {
	sent   int // in pages between nodes
	logged int // in writes that an engine would pass through its WAL
}

// meter measures the cost of a request at the network and at the stores. A nil meter does nothing.
type meter struct {
	cost
	copies     copyCost
	key, value []byte
	answered   bool
	roundBegan time.Duration
}

func (m *meter) onMessage(label string, now time.Duration) {
	if m == nil || slices.Contains([]string{"clock", "hello", "stage"}, label) { // an idle cluster sends these too
		return
	}
	m.messages++
	if !m.answered && now != m.roundBegan {
		m.rounds++
		m.roundBegan = now
	}
}

func (m *meter) onPage(from, to uint64, entries []core.PageEntry) {
	if m == nil || from == to {
		return
	}
	for _, k := range entries {
		m.copies.sent += bytes.Count(k.Register, m.value) + bytes.Count(core.AppendRecord(nil, k.Record), m.value)
	}
}

func (m *meter) onRead(key, value []byte) {
	if m == nil || !bytes.Contains(key, m.key) {
		return
	}
	m.lookups++
	if bytes.Contains(value, m.value) {
		m.values++
	}
}

// wrapVisit makes the visitor of a scan count its entries.
func (m *meter) wrapVisit(visit func(key, value []byte) error) func(key, value []byte) error {
	return func(key, value []byte) error {
		m.onRead(key, value)
		return visit(key, value)
	}
}

func (m *meter) onApply(ops []core.Op, sync core.Sync) {
	if m == nil {
		return
	}
	if slices.ContainsFunc(ops, func(op core.Op) bool { return bytes.Contains(op.Key, m.key) }) {
		m.writes++
	}
	for _, op := range ops {
		m.copies.logged += bytes.Count(op.Value, m.value)
	}
	if sync == core.SyncNow {
		m.fsyncs++
	}
}
