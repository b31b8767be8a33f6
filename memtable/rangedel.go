package memtable

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/rangedel"
)

// rangeTombstones holds the range tombstones of a memtable.
type rangeTombstones struct {
	state atomic.Pointer[rangeState]
	// fragmentMu keeps concurrent readers from building the same fragmented list. It protects no
	// data.
	fragmentMu sync.Mutex
}

// rangeState is a snapshot of the range tombstones. It is immutable once published.
type rangeState struct {
	all       []rangedel.Tombstone // in insertion order; a later state may append to the same array
	fragments rangedel.List        // all[:n] as a fragmented list
	n         int
	size      int64
}

// pendingLimit returns the maximum number of tombstones that may remain unfragmented. The cover
// method scans these linearly.
func (s *rangeState) pendingLimit() int { return 32 + s.n/16 }

func (s *rangeState) fragmented() *rangeState {
	return &rangeState{all: s.all, fragments: rangedel.Fragment(s.all), n: len(s.all), size: s.size}
}

// tombstoneOverhead estimates the bytes that a tombstone and its span use in addition to the keys.
const tombstoneOverhead = 200

// add publishes a new state that includes t. It may overwrite a state that a reader has just
// fragmented, which wastes the reader's work but loses no tombstone.
func (r *rangeTombstones) add(t rangedel.Tombstone) {
	s := &rangeState{}
	if old := r.state.Load(); old != nil {
		*s = *old
	}
	s.all = append(s.all, t)
	s.size += int64(len(t.Start) + len(t.End) + tombstoneOverhead)
	if len(s.all)-s.n > s.pendingLimit() {
		s = s.fragmented()
	}
	r.state.Store(s)
}

func (r *rangeTombstones) list() rangedel.List {
	s := r.state.Load()
	if s == nil {
		return nil
	}
	if s.n == len(s.all) {
		return s.fragments
	}
	r.fragmentMu.Lock()
	defer r.fragmentMu.Unlock()
	s = r.state.Load()
	if s.n < len(s.all) {
		f := s.fragmented()
		r.state.CompareAndSwap(s, f) // if add replaced s, a later reader fragments again
		s = f
	}
	return s.fragments
}

func (r *rangeTombstones) cover(user []byte, at uint64) (seq uint64, ok bool) {
	s := r.state.Load()
	if s == nil {
		return 0, false
	}
	seq, ok = s.fragments.Cover(user, at)
	for i := s.n; i < len(s.all); i++ {
		t := &s.all[i]
		if t.Seq <= at && (!ok || t.Seq > seq) && bytes.Compare(t.Start, user) <= 0 && bytes.Compare(user, t.End) < 0 {
			seq, ok = t.Seq, true
		}
	}
	return seq, ok
}

func (r *rangeTombstones) bytes() int64 {
	if s := r.state.Load(); s != nil {
		return s.size
	}
	return 0
}

func (r *rangeTombstones) count() int {
	if s := r.state.Load(); s != nil {
		return len(s.all)
	}
	return 0
}
