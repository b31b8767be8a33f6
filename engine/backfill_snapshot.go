package engine

import (
	"bytes"
	"slices"
	"sort"
)

// missedBackfill is a backfill that has committed while a snapshot was open. A snapshot misses at
// most one, because the next backfill waits until it is closed.
type missedBackfill struct {
	runs   []*backfillRun
	before readStates // of the family of each run; the snapshot holds a reference to each
}

// hideFromSnapshots makes the open snapshots keep reading the current read states. The caller must
// hold queue.stageMu and snaps.gate.
func (b *backfill) hideFromSnapshots() {
	missed := &missedBackfill{runs: b.runs}
	for _, run := range b.runs {
		rs, _ := run.family.loadReadState() // a drop needs stageMu, and Close waits for the backfill
		missed.before = append(missed.before, rs)
	}
	defer missed.before.unref()
	snaps := &b.db.snaps
	snaps.mu.Lock()
	defer snaps.mu.Unlock()
	for s := range snaps.created {
		if s.closed.Load() {
			continue
		}
		for _, rs := range missed.before {
			rs.refs.Add(1)
		}
		s.missed.Store(missed)
	}
}

// index returns the position of f in m.runs, or -1. m may be nil.
func (m *missedBackfill) index(f *Family) int {
	if m == nil {
		return -1
	}
	return slices.IndexFunc(m.runs, func(run *backfillRun) bool { return run.family == f })
}

// storedIn returns a key in span that the backfill has stored, or nil. m may be nil.
func (m *missedBackfill) storedIn(span *readSpan) []byte {
	run := m.index(span.family)
	if run < 0 {
		return nil
	}
	entries := m.runs[run].entries
	order := span.family.meta.Order
	i := sort.Search(len(entries), func(i int) bool { return span.lower == nil || order.Compare(entries[i].Key.User, span.lower) >= 0 })
	if i == len(entries) || span.endsBefore(entries[i].Key.User) {
		return nil
	}
	return nonNil(bytes.Clone(entries[i].Key.User))
}

// loadReadState returns the read state in which the snapshot finds the data of f. The caller must
// unref it.
func (s *snapshotState) loadReadState(f *Family) (*readState, error) {
	rs, err := f.loadReadState()
	missed := s.missed.Load() // after rs, because a backfill sets it before it replaces rs
	i := missed.index(f)
	if err != nil || i < 0 {
		return rs, err
	}
	rs.unref()
	if !missed.before[i].tryRef() {
		return nil, errSnapshotClosed
	}
	return missed.before[i], nil
}
