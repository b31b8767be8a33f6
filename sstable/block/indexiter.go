package block

import (
	"encoding/binary"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// IndexFormat describes the encoding of an index block, as recorded in the table's properties.
type IndexFormat struct {
	UserKeys   bool // rocksdb.index.key.is.user.key
	DeltaValue bool // rocksdb.index.value.is.delta.encoded
	FirstKey   bool // index type 3: each handle is followed by the block's first key

	Order *ikey.Order // rocksdb.comparator
}

// IndexIter iterates over the separators and handles in an index block. Call Init before using it.
type IndexIter struct {
	layout
	format    IndexFormat
	off, next int
	key       []byte
	handle    Handle
	firstKey  []byte
	valid     bool
	err       error
}

// Init prepares the iterator to read the block in data. The caller must not modify data until the
// next Init or Reset.
func (i *IndexIter) Init(data []byte, f IndexFormat, origin Origin) error {
	i.Reset()
	i.format = f
	i.err = i.parse(data, origin)
	if i.err != nil {
		i.layout = layout{origin: origin}
	}
	return i.err
}

// Reset drops the reference to the block and keeps the buffers.
func (i *IndexIter) Reset() {
	*i = IndexIter{key: i.key[:0]}
}

// Valid reports whether the iterator is at an entry.
func (i *IndexIter) Valid() bool { return i.valid }

// Key returns the separator as stored, which is a user key or an encoded internal key. It is valid
// until the iterator moves.
func (i *IndexIter) Key() []byte { return i.key }

// UserKey returns the separator's user key.
func (i *IndexIter) UserKey() []byte {
	if i.format.UserKeys {
		return i.key
	}
	return i.key[:len(i.key)-ikey.TrailerLen]
}

// Handle returns the handle in the current entry.
func (i *IndexIter) Handle() Handle { return i.handle }

// FirstKey returns the encoded first key of the block that Handle refers to, or nil if the index
// does not store first keys.
func (i *IndexIter) FirstKey() []byte { return i.firstKey }

// Err returns the corruption error that stopped the iterator, if any.
func (i *IndexIter) Err() error { return i.err }

func (i *IndexIter) fail(format string, args ...any) bool {
	if i.err == nil {
		i.err = i.origin.Errorf("index: "+format, args...)
	}
	i.valid = false
	return false
}

func (i *IndexIter) exhaust() bool {
	i.off, i.next, i.valid = i.end, i.end, false
	return false
}

// header decodes the lengths of the entry at off. It returns the length of the shared prefix, and
// the offsets of the key suffix and the value.
func (i *IndexIter) header(off int) (shared, keyAt, valAt int, ok bool) {
	if !i.format.DeltaValue {
		e, ok := i.entryAt(off)
		return e.shared, e.keyAt, e.valAt, ok
	}
	d := i.data[:i.end]
	if off < 0 || off >= len(d) {
		return 0, 0, 0, false
	}
	s, n := uvarint32(d, off)
	if n == 0 {
		return 0, 0, 0, false
	}
	u, n := uvarint32(d, n)
	if n == 0 || uint64(u) > uint64(len(d)-n) {
		return 0, 0, 0, false
	}
	return toInt(s), n, n + int(u), true
}

// load moves to the entry at off. Unless off is a restart point, i.key and i.handle must belong to
// the previous entry.
func (i *IndexIter) load(off int) bool {
	shared, keyAt, valAt, ok := i.header(off)
	if !ok || shared > len(i.key) {
		return i.fail("invalid entry at byte %d of %d", off, i.end)
	}
	i.key = append(i.key[:shared], i.data[keyAt:valAt]...)
	if !i.format.UserKeys && len(i.key) < ikey.TrailerLen {
		return i.fail("key of %d bytes at byte %d is too short for an internal key", len(i.key), off)
	}
	v := i.data[valAt:i.end]
	used := 0
	if i.format.DeltaValue && shared > 0 {
		delta, n := binary.Varint(v)
		if n <= 0 {
			return i.fail("invalid block handle at byte %d", valAt)
		}
		i.handle = Handle{Offset: i.handle.End(), Size: i.handle.Size + uint64(delta)}
		used = n
	} else {
		h, n := DecodeHandle(v)
		if n == 0 {
			return i.fail("invalid block handle at byte %d", valAt)
		}
		i.handle, used = h, n
	}
	i.firstKey = nil
	if i.format.FirstKey {
		l, n := uvarint32(v, used)
		if n == 0 || uint64(l) > uint64(len(v)-n) || l < ikey.TrailerLen {
			return i.fail("invalid first key at byte %d", valAt+used)
		}
		i.firstKey = v[n : n+int(l)]
		used = n + int(l)
	}
	i.off, i.next, i.valid = off, valAt+used, true
	return true
}

func (i *IndexIter) loadRestart(r int) bool {
	i.key = i.key[:0]
	return i.load(i.restart(r))
}

// First moves to the first entry.
func (i *IndexIter) First() bool {
	if i.err != nil || i.end == 0 {
		return i.exhaust()
	}
	i.key = i.key[:0]
	return i.load(0)
}

// Next moves to the next entry.
func (i *IndexIter) Next() bool {
	if !i.valid {
		return false
	}
	if i.next >= i.end {
		return i.exhaust()
	}
	return i.load(i.next)
}

// Last moves to the last entry.
func (i *IndexIter) Last() bool {
	if i.err != nil || i.end == 0 {
		return i.exhaust()
	}
	return i.loadBefore(i.end)
}

// Prev moves to the previous entry.
func (i *IndexIter) Prev() bool {
	if !i.valid {
		return false
	}
	return i.loadBefore(i.off)
}

// loadBefore moves to the entry that ends at off.
func (i *IndexIter) loadBefore(off int) bool {
	if off == 0 {
		return i.exhaust()
	}
	r := i.restartBefore(off)
	if r < 0 {
		return i.fail("no restart point before byte %d", off)
	}
	for ok := i.loadRestart(r); ok; ok = i.load(i.next) {
		if i.next == off {
			return true
		}
		if i.next > off {
			return i.fail("entry at byte %d overlaps the entry at byte %d", i.off, off)
		}
	}
	return false
}

// SeekGE moves to the first entry whose separator is at or after the key (user, t). Earlier blocks
// contain only smaller keys.
func (i *IndexIter) SeekGE(user []byte, t ikey.Trailer) bool {
	if i.err != nil || i.end == 0 {
		return i.exhaust()
	}
	lo, hi := 0, i.restarts // restart keys before lo are less than the target; those from hi on are not
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		shared, keyAt, valAt, ok := i.header(i.restart(mid))
		if !ok || shared != 0 || (!i.format.UserKeys && valAt-keyAt < ikey.TrailerLen) {
			return i.fail("invalid entry at restart point %d, byte %d of %d", mid, i.restart(mid), i.end)
		}
		if i.less(i.data[keyAt:valAt], user, t) {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	if lo == 0 {
		return i.loadRestart(0)
	}
	// The entry may be in restart interval lo-1, unless that interval has only one entry.
	end := i.end
	if lo < i.restarts {
		end = i.restart(lo)
	}
	if i.isSingleEntry(i.restart(lo-1), end) {
		if lo == i.restarts {
			return i.exhaust()
		}
		return i.loadRestart(lo)
	}
	for ok := i.loadRestart(lo - 1); ok; {
		if i.next >= i.end {
			return i.exhaust()
		}
		if ok = i.load(i.next); ok && !i.less(i.key, user, t) {
			return true
		}
	}
	return false
}

// isSingleEntry reports whether the restart interval [off, end) contains exactly one entry. It may
// return false negatives.
func (i *IndexIter) isSingleEntry(off, end int) bool {
	shared, _, valAt, ok := i.header(off)
	if !ok || shared != 0 || i.format.FirstKey {
		return false
	}
	_, n := DecodeHandle(i.data[valAt:i.end])
	return n > 0 && valAt+n == end
}

// less reports whether the stored separator k sorts before the target.
func (i *IndexIter) less(k []byte, user []byte, t ikey.Trailer) bool {
	if i.format.UserKeys {
		return i.format.Order.Compare(k, user) < 0
	}
	n := len(k) - ikey.TrailerLen
	return less(i.format.Order, k[:n], ikey.Trailer(binary.LittleEndian.Uint64(k[n:])), user, t)
}
