package block

import (
	"encoding/binary"
	"math"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Origin is the location of a block, for use in error messages.
type Origin struct {
	File   string
	Offset int64
}

// Errorf returns a corrupt.Error for the block's file and offset.
func (o Origin) Errorf(format string, args ...any) error {
	return corrupt.Errorf(o.File, o.Offset, format, args...)
}

// These are the parts of a block's footer besides hashIndexBit. Bit 29 means that the keys are
// uniformly distributed. It is only a hint for searching, so readers ignore it.
const (
	restartCountMask = 1<<28 - 1
	separatedBit     = 1 << 28 // all keys precede all values
	reservedBit      = 1 << 30
)

// layout locates the entries, the restart points and the hash index in an uncompressed block.
type layout struct {
	data     []byte // the whole block
	end      int    // end of the entries and start of the restart points
	restarts int    // number of restart points; at least 1 if there are entries
	hashAt   int    // start of the hash index's buckets
	buckets  int    // number of hash buckets, or 0 without a hash index
	origin   Origin
}

// parse computes the layout of data, and checks that every section lies within it.
func (l *layout) parse(data []byte, origin Origin) error {
	*l = layout{data: data, origin: origin}
	if len(data) < 4 {
		return origin.Errorf("block of %d bytes is too short for its footer", len(data))
	}
	word := binary.LittleEndian.Uint32(data[len(data)-4:])
	n, limit := int64(word&restartCountMask), int64(len(data)-4)
	if word&reservedBit != 0 {
		return corrupt.Wrap(origin.File, origin.Offset, corrupt.Unsupportedf("block footer flag %#x", reservedBit))
	}
	var valuesAt uint32
	if word&separatedBit != 0 {
		limit -= 4
		if limit < 0 {
			return origin.Errorf("block of %d bytes is too short for its footer", len(data))
		}
		valuesAt = binary.LittleEndian.Uint32(data[limit:])
	}
	if word&hashIndexBit != 0 {
		if limit < 2 {
			return origin.Errorf("block of %d bytes is too short for its hash index", len(data))
		}
		l.buckets = int(binary.LittleEndian.Uint16(data[limit-2:]))
		limit -= 2 + int64(l.buckets)
		l.hashAt = int(limit)
		if limit < 0 || l.buckets == 0 {
			return origin.Errorf("invalid hash index of %d buckets in a block of %d bytes", l.buckets, len(data))
		}
	}
	if n*4 > limit {
		return origin.Errorf("%d restart points do not fit in a block of %d bytes", n, len(data))
	}
	l.restarts = int(n)
	l.end = int(limit - n*4)
	if n == 0 && l.end > 0 {
		return origin.Errorf("block has %d bytes of entries but no restart point", l.end)
	}
	if word&separatedBit != 0 {
		return l.interleave(valuesAt)
	}
	return nil
}

// restart returns the offset stored in restart point i, without validating it.
func (l *layout) restart(i int) int {
	return toInt(binary.LittleEndian.Uint32(l.data[l.end+4*i:]))
}

// toInt converts an unvalidated offset or length. On a 32-bit system, a value that does not fit
// must not become negative, because it would then pass checks against an upper bound.
func toInt(v uint32) int { return int(min(uint(v), math.MaxInt)) }

// entry is a decoded entry header. The key suffix is data[keyAt:valAt], and the value is
// data[valAt:next].
type entry struct {
	shared, keyAt, valAt, next int
}

// entryAt decodes the entry at off. ok is false unless it lies entirely within the block's entries.
func (l *layout) entryAt(off int) (e entry, ok bool) {
	d := l.data[:l.end]
	if off < 0 || off >= len(d) {
		return entry{}, false
	}
	var shared, unshared, vlen uint32
	i := off
	if len(d)-off >= 3 && d[off]|d[off+1]|d[off+2] < 0x80 {
		shared, unshared, vlen = uint32(d[off]), uint32(d[off+1]), uint32(d[off+2])
		i = off + 3
	} else {
		if shared, i = uvarint32(d, i); i == 0 {
			return entry{}, false
		}
		if unshared, i = uvarint32(d, i); i == 0 {
			return entry{}, false
		}
		if vlen, i = uvarint32(d, i); i == 0 {
			return entry{}, false
		}
	}
	if uint64(unshared)+uint64(vlen) > uint64(len(d)-i) {
		return entry{}, false
	}
	valAt := i + int(unshared)
	return entry{shared: toInt(shared), keyAt: i, valAt: valAt, next: valAt + int(vlen)}, true
}

// restartKey returns the key at restart point i. The key aliases the block.
func (l *layout) restartKey(i int) ([]byte, bool) {
	e, ok := l.entryAt(l.restart(i))
	if !ok || e.shared != 0 {
		return nil, false
	}
	return l.data[e.keyAt:e.valAt], true
}

// restartBefore returns the last restart point whose offset is less than off, or -1 if there is
// none.
func (l *layout) restartBefore(off int) int {
	lo, hi := 0, l.restarts
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		if l.restart(mid) < off {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo - 1
}

// bucket returns the contents of the hash bucket for user.
func (l *layout) bucket(user []byte) uint8 {
	return l.data[l.hashAt+int(RocksHash(user, hashSeed)%uint32(l.buckets))]
}

// less reports whether the key (b, trailer) sorts before the key (user, target).
func less(order *ikey.Order, b []byte, trailer ikey.Trailer, user []byte, target ikey.Trailer) bool {
	return order.CompareKeys(ikey.Key{User: b, Trailer: trailer}, ikey.Key{User: user, Trailer: target}) < 0
}
