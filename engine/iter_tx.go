package engine

import "bytes"

// txIterator is the part of an Iterator that serves a transaction. It is zero for other iterators.
type txIterator struct {
	tx     *txState
	own    *memTable // the transaction's writes to the family, or nil
	ownSeq uint64    // the last of them that the iterator sees, or 0

	read    *readSpan // the keys passed since the last seek
	seeking bool      // a seek has begun, and read does not include its result yet
}

// joinTx makes the iterator part of tx, which may be nil.
func (it *txIterator) joinTx(tx *txState, f *Family) (err error) {
	it.tx = tx
	if tx == nil {
		return nil
	}
	if !f.validatesRanges.Load() {
		f.validatesRanges.Store(true)
	}
	if it.own, err = tx.ownWrites(f); it.own != nil {
		it.own.Ref()
		it.ownSeq = tx.ownSeq
	}
	return err
}

// visible reports whether the iterator sees an entry with the given sequence number.
func (it *Iterator) visible(seq uint64) bool {
	return seq <= it.readSeq || (firstOwnSeq <= seq && seq <= it.ownSeq)
}

// newestSeq returns the highest visible sequence number.
func (it *Iterator) newestSeq() uint64 { return max(it.readSeq, it.ownSeq) }

// beginRead starts to record the keys that a seek and the following steps pass. from is nil if the
// seek starts at an end of the key space.
func (it *Iterator) beginRead(from []byte) {
	if it.tx != nil {
		it.read = &readSpan{family: it.family, lower: bytes.Clone(from), upper: bytes.Clone(from), upperExclusive: true}
		it.tx.reads, it.seeking = append(it.tx.reads, it.read), true
	}
}

// extendRead extends the recorded range to the iterator's new position.
func (it *Iterator) extendRead() {
	s := it.read
	switch {
	case s == nil:
	case it.state == pastEnd:
		s.upper, s.upperExclusive = bytes.Clone(it.upper), true
	case it.state == beforeStart:
		s.lower = bytes.Clone(it.lower)
	case it.state == beforeEntry:
		if it.seeking || (s.lower != nil && it.order.Compare(it.key, s.lower) < 0) {
			s.lower = append(nonNil(s.lower)[:0], it.key...)
		}
	case it.seeking || s.endsBefore(it.key):
		s.upper, s.upperExclusive = append(nonNil(s.upper)[:0], it.key...), false
	}
	it.seeking = false
}
