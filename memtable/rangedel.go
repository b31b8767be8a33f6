package memtable

import (
	"bytes"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
)

// rangeTombstones holds the range tombstones of a memtable.
type rangeTombstones struct {
	set          atomic.Pointer[rangedel.Set]
	hidingSeq    atomic.Uint64 // see Memtable.HidingSeq
	aboveEntries uint64        // above the sequence number of every entry; used only by the writer
}

// maxSearchedTombstones is the largest number of tombstones that noteEntry searches. A longer
// search would cost more than the insertion itself.
const maxSearchedTombstones = 256

// noteEntry keeps hidingSeq above every tombstone that covers the new entry's key but does not
// delete the entry.
func (r *rangeTombstones) noteEntry(key ikey.Key) {
	r.aboveEntries = max(r.aboveEntries, key.Seq()+1)
	s := r.set.Load()
	if s == nil || s.MaxSeq() < r.hidingSeq.Load() || !s.MayCover(key.User) {
		return
	}
	if s.Len() > maxSearchedTombstones {
		r.raiseHidingSeq(s.MaxSeq())
	} else if seq, ok := s.Cover(key.User, key.Seq()); ok {
		r.raiseHidingSeq(seq)
	}
}

func (r *rangeTombstones) raiseHidingSeq(seq uint64) {
	r.hidingSeq.Store(max(r.hidingSeq.Load(), seq+1))
}

// bytes returns the memory that the tombstones cost. They are on the Go heap, which the garbage
// collector lets double between cycles.
func (r *rangeTombstones) bytes() int64 { return 2 * r.set.Load().Bytes() }

// AddRangeDelete adds a range tombstone that covers [start, end), unless that range is empty. It
// copies both keys. It takes amortized logarithmic time if tombstones arrive in order of sequence
// number.
func (m *Memtable) AddRangeDelete(start, end []byte, seq uint64) {
	r := &m.ranges
	if seq < r.aboveEntries {
		r.raiseHidingSeq(seq)
	}
	r.set.Store(r.set.Load().Add(m.order, rangedel.Tombstone{Start: bytes.Clone(start), End: bytes.Clone(end), Seq: seq}))
}

// RangeDels returns the range tombstones in constant time. The set is immutable and remains valid
// after the memtable is freed.
func (m *Memtable) RangeDels() *rangedel.Set { return m.ranges.set.Load() }

// HidingSeq returns the hiding sequence number. A range tombstone with at least this sequence
// number hides all of the memtable's entries in its range, so a reader that sees the tombstone can
// seek past them. The result accounts for every Add that returned before the call.
func (m *Memtable) HidingSeq() uint64 { return m.ranges.hidingSeq.Load() }
