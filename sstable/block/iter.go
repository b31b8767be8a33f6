package block

import (
	"encoding/binary"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Iter iterates over a data block, whose keys are encoded internal keys. Call Init before using it.
// An Iter can be reused for many blocks, and stops allocating once its buffers have grown.
//
// It behaves like an iterator.Iterator, except that Next and Prev both return false once it is
// exhausted. It returns an entry of kind ikey.KindTimedSet as a plain value.
type Iter struct {
	// Order is the order of the user keys. The default is bytewise. Init and Reset keep it.
	Order *ikey.Order

	layout
	off, next        int // offsets of the current and the next entry; off == end if exhausted
	buf              []byte
	val              []byte
	key              ikey.Key
	valid            bool
	globalSeqPlusOne uint64 // 1 + the argument of SetGlobalSeq, or 0
	err              error

	// cached holds the decoded entries from the preceding restart point up to off, so that Prev
	// does not have to decode them again. cachedKeys holds their keys.
	cached     []cachedEntry
	cachedKeys []byte
}

type cachedEntry struct {
	off, valAt, next int
	keyEnd           int // end of the key in cachedKeys; it starts at the previous keyEnd
}

// Init prepares the iterator to read the block in data, without positioning it. The caller must not
// modify data until the next Init or Reset.
func (i *Iter) Init(data []byte, origin Origin) error {
	i.Reset()
	i.err = i.parse(data, origin)
	if i.err != nil {
		i.layout = layout{origin: origin}
	}
	return i.err
}

// SetGlobalSeq overrides the sequence number of every key, as an ingested table requires. Init and
// Reset clear the override.
func (i *Iter) SetGlobalSeq(seq uint64) { i.globalSeqPlusOne = seq + 1 }

// Reset drops the reference to the block and keeps the buffers.
func (i *Iter) Reset() {
	i.layout = layout{}
	i.off, i.next = 0, 0
	i.val, i.key, i.valid, i.err = nil, ikey.Key{}, false, nil
	i.globalSeqPlusOne = 0
	i.cached, i.cachedKeys = i.cached[:0], i.cachedKeys[:0]
}

// Valid reports whether the iterator is at an entry.
func (i *Iter) Valid() bool { return i.valid }

// Key returns the current key, which is valid until the iterator moves.
func (i *Iter) Key() ikey.Key { return i.key }

// Value returns the current value, which stays valid as long as the block does.
func (i *Iter) Value() []byte { return i.val }

// Err returns the corruption error that stopped the iterator, if any.
func (i *Iter) Err() error { return i.err }

func (i *Iter) fail(format string, args ...any) bool {
	if i.err == nil {
		i.err = i.origin.Errorf(format, args...)
	}
	i.valid = false
	return false
}

func (i *Iter) exhaust() bool {
	i.off, i.next, i.valid = i.end, i.end, false
	return false
}

// load moves to the entry at off. Unless off is a restart point, i.buf must hold the key of the
// previous entry.
func (i *Iter) load(off int) bool {
	e, ok := i.entryAt(off)
	if !ok {
		return i.fail("invalid entry at byte %d of %d", off, i.end)
	}
	if e.shared > len(i.buf) {
		return i.fail("entry at byte %d shares a prefix of %d bytes, but the previous key has only %d", off, e.shared, len(i.buf))
	}
	i.buf = append(i.buf[:e.shared], i.data[e.keyAt:e.valAt]...)
	return i.set(off, e.valAt, e.next)
}

// set positions the iterator at an entry whose key is already in i.buf.
func (i *Iter) set(off, valAt, next int) bool {
	n := len(i.buf) - ikey.TrailerLen
	if n < 0 {
		return i.fail("key of %d bytes at byte %d is too short for an internal key", len(i.buf), off)
	}
	t := ikey.Trailer(binary.LittleEndian.Uint64(i.buf[n:]))
	if i.globalSeqPlusOne != 0 {
		t = ikey.MakeTrailer(i.globalSeqPlusOne-1, t.Kind())
	}
	i.val = i.data[valAt:next:next]
	if t.Kind() == ikey.KindTimedSet {
		var ok bool
		if i.val, ok = ikey.TimedValue(i.val); !ok {
			return i.fail("TimedPut entry at byte %d has no time", off)
		}
		t = ikey.MakeTrailer(t.Seq(), ikey.KindSet)
	}
	i.key = ikey.Key{User: i.buf[:n:n], Trailer: t}
	i.off, i.next, i.valid = off, next, true
	return true
}

// loadRestart moves to the entry at restart point r.
func (i *Iter) loadRestart(r int) bool {
	i.cached = i.cached[:0]
	i.buf = i.buf[:0]
	return i.load(i.restart(r))
}

// First moves to the first entry.
func (i *Iter) First() bool {
	if i.err != nil || i.end == 0 {
		return i.exhaust()
	}
	i.cached = i.cached[:0]
	i.buf = i.buf[:0]
	return i.load(0)
}

// Next moves to the next entry.
func (i *Iter) Next() bool {
	if !i.valid {
		return false
	}
	i.cached = i.cached[:0]
	if i.next >= i.end {
		return i.exhaust()
	}
	return i.load(i.next)
}

// Last moves to the last entry.
func (i *Iter) Last() bool {
	if i.err != nil || i.end == 0 {
		return i.exhaust()
	}
	return i.loadBefore(i.end)
}

// Prev moves to the previous entry.
func (i *Iter) Prev() bool {
	if !i.valid {
		return false
	}
	return i.loadBefore(i.off)
}

// loadBefore moves to the entry that ends at off.
func (i *Iter) loadBefore(off int) bool {
	if off == 0 {
		return i.exhaust()
	}
	if len(i.cached) == 0 && !i.fillCache(off) {
		return false
	}
	n := len(i.cached) - 1
	e := i.cached[n]
	start := 0
	if n > 0 {
		start = i.cached[n-1].keyEnd
	}
	i.cached = i.cached[:n]
	i.buf = append(i.buf[:0], i.cachedKeys[start:e.keyEnd]...)
	return i.set(e.off, e.valAt, e.next)
}

// fillCache decodes the entries between the last restart point before off and off into i.cached.
func (i *Iter) fillCache(off int) bool {
	i.cached, i.cachedKeys = i.cached[:0], i.cachedKeys[:0]
	r := i.restartBefore(off)
	if r < 0 {
		return i.fail("no restart point before byte %d", off)
	}
	prev := 0 // start of the previous key in cachedKeys
	for at := i.restart(r); at != off; {
		e, ok := i.entryAt(at)
		have := len(i.cachedKeys) - prev
		if !ok || e.next > off || e.shared > have {
			i.cached = i.cached[:0]
			return i.fail("invalid entry at byte %d of %d", at, i.end)
		}
		start := len(i.cachedKeys)
		i.cachedKeys = append(i.cachedKeys, i.cachedKeys[prev:prev+e.shared]...)
		i.cachedKeys = append(i.cachedKeys, i.data[e.keyAt:e.valAt]...)
		i.cached = append(i.cached, cachedEntry{off: at, valAt: e.valAt, next: e.next, keyEnd: len(i.cachedKeys)})
		prev, at = start, e.next
	}
	return true
}

// SeekGE moves to the first entry at or after the key (user, t).
func (i *Iter) SeekGE(user []byte, t ikey.Trailer) bool {
	if i.err != nil || i.end == 0 {
		return i.exhaust()
	}
	r, ok := i.searchRestart(user, t)
	if !ok {
		return false
	}
	return i.scan(r, user, t)
}

// SeekLT moves to the last entry before the key (user, t).
func (i *Iter) SeekLT(user []byte, t ikey.Trailer) bool {
	if !i.SeekGE(user, t) {
		if i.err != nil {
			return false
		}
		return i.Last()
	}
	return i.loadBefore(i.off)
}

// SeekForGet is like SeekGE, but uses the block's hash index if there is one. It is only for point
// lookups. If the block does not contain user, the iterator may be exhausted or at any other user
// key.
func (i *Iter) SeekForGet(user []byte, t ikey.Trailer) bool {
	if i.buckets == 0 || i.err != nil || !i.Order.Distinct() {
		return i.SeekGE(user, t)
	}
	switch b := i.bucket(user); {
	case b == hashCollision:
		return i.SeekGE(user, t)
	case b == hashEmpty:
		return i.exhaust()
	case int(b) >= i.restarts:
		return i.fail("hash index refers to restart point %d, but the block has only %d", b, i.restarts)
	default:
		return i.scan(int(b), user, t)
	}
}

// searchRestart returns the last restart point whose key is less than the target, or 0 if there is
// none.
func (i *Iter) searchRestart(user []byte, t ikey.Trailer) (int, bool) {
	lo, hi := 0, i.restarts-1 // the answer is in [lo, hi]
	for lo < hi {
		mid := int(uint(lo+hi+1) >> 1)
		k, ok := i.restartKey(mid)
		n := len(k) - ikey.TrailerLen
		if !ok || n < 0 {
			return 0, i.fail("invalid entry at restart point %d, byte %d of %d", mid, i.restart(mid), i.end)
		}
		kt := ikey.Trailer(binary.LittleEndian.Uint64(k[n:]))
		if i.globalSeqPlusOne != 0 {
			kt = ikey.MakeTrailer(i.globalSeqPlusOne-1, kt.Kind())
		}
		if less(i.Order, k[:n], kt, user, t) {
			lo = mid
		} else {
			hi = mid - 1
		}
	}
	return lo, true
}

// scan searches linearly from restart point r for the first entry at or after the target.
func (i *Iter) scan(r int, user []byte, t ikey.Trailer) bool {
	for ok := i.loadRestart(r); ok; {
		switch {
		case !less(i.Order, i.key.User, i.key.Trailer, user, t):
			return true
		case i.next >= i.end:
			return i.exhaust()
		}
		ok = i.load(i.next)
	}
	return false
}
