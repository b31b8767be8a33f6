// Package ikey defines the internal key, which consists of a user key, the sequence number of the
// write that created the entry, and the entry's kind. The whole engine sorts entries by
//
//	user key ascending (see Order), then sequence number descending, then kind descending
//
// so a forward scan finds the newest version of a key first.
//
//	k := ikey.Make([]byte("user:1"), 42, ikey.KindSet)
//	b := k.Encode(nil)
//	k2, ok := ikey.Decode(b) // k2.User aliases b
//	order.CompareKeys(k, k2) // 0
//
// The functions keep no state and are safe for concurrent use. A Key aliases the bytes that it was
// created from.
//
// # Format
//
// An encoded key is the user key followed by an 8-byte trailer, which holds seq<<8 | kind in
// little-endian order. The format is defined in RocksDB's db/dbformat.h.
package ikey

import (
	"bytes"
	"encoding/binary"
	"fmt"
)

// Kind is the type of an entry. The values are those of RocksDB's ValueType (db/dbformat.h).
type Kind uint8

// These kinds occur in tables, WAL files and memtables. Package batch defines the kinds that carry
// a column family ID, which occur only in write batches.
const (
	KindDelete       Kind = 0x00 // point tombstone; the value is empty
	KindSet          Kind = 0x01 // plain value
	KindMerge        Kind = 0x02 // merge operand
	KindLogData      Kind = 0x03 // only in batches; consumes no sequence number
	KindSingleDelete Kind = 0x07 // read as KindDelete
	KindRangeDelete  Kind = 0x0F // the key is the start, the value is the exclusive end
	KindBlobIndex    Kind = 0x11 // the value is a reference into a blob file
	KindEntity       Kind = 0x16 // the value is a wide-column entity; used for TTLs
	KindTimedSet     Kind = 0x18 // RocksDB's TimedPut; read as KindSet, see TimedValue

	// KindSeek is the largest kind. A key of this kind sorts before every entry with the same user
	// key and sequence number. It is never stored.
	KindSeek Kind = 0xFF
	// KindSeparator is the kind of a shortened index separator (kValueTypeForSeek in RocksDB 7.8).
	// It is stored only in index blocks.
	KindSeparator Kind = 0x16
)

// String returns the kind's name, such as SET or DEL.
func (k Kind) String() string {
	switch k {
	case KindDelete:
		return "DEL"
	case KindSet:
		return "SET"
	case KindMerge:
		return "MERGE"
	case KindLogData:
		return "LOGDATA"
	case KindSingleDelete:
		return "SINGLEDEL"
	case KindRangeDelete:
		return "RANGEDEL"
	case KindBlobIndex:
		return "BLOBINDEX"
	case KindEntity:
		return "ENTITY"
	}
	return fmt.Sprintf("KIND(0x%02x)", uint8(k))
}

// TimedValue returns the user's value in an entry of kind KindTimedSet. It drops the last 8 bytes,
// which RocksDB uses only to choose a storage tier. ok is false if b is too short.
func TimedValue(b []byte) (value []byte, ok bool) {
	n := len(b) - 8
	if n < 0 {
		return nil, false
	}
	return b[:n:n], true
}

// MaxSeq is the largest sequence number, which has 56 bits. A read at MaxSeq sees every entry.
const MaxSeq uint64 = 1<<56 - 1

// TrailerLen is the number of bytes that Encode adds to a user key.
const TrailerLen = 8

// Trailer packs a sequence number and a kind as seq<<8 | kind.
type Trailer uint64

// MakeTrailer packs seq and kind.
func MakeTrailer(seq uint64, kind Kind) Trailer { return Trailer(seq<<8 | uint64(kind)) }

// Seq returns the sequence number.
func (t Trailer) Seq() uint64 { return uint64(t) >> 8 }

// Kind returns the kind.
func (t Trailer) Kind() Kind { return Kind(t) }

// RangeDelSentinel is the trailer of a table's largest key if that key is the exclusive end of a
// range tombstone. The table then has no point entry with that user key.
const RangeDelSentinel = Trailer(MaxSeq<<8 | uint64(KindRangeDelete))

// Key is a decoded internal key. User aliases the bytes that the key was created from.
type Key struct {
	User    []byte
	Trailer Trailer
}

// Make returns the key with the given parts. It does not copy user.
func Make(user []byte, seq uint64, kind Kind) Key {
	return Key{User: user, Trailer: MakeTrailer(seq, kind)}
}

// Seek returns a key that sorts before all entries for user that are visible at seq, and after all
// newer ones.
func Seek(user []byte, seq uint64) Key { return Make(user, seq, KindSeek) }

// Seq returns the sequence number.
func (k Key) Seq() uint64 { return k.Trailer.Seq() }

// Kind returns the kind.
func (k Key) Kind() Kind { return k.Trailer.Kind() }

// Len returns the length of the encoded key.
func (k Key) Len() int { return len(k.User) + TrailerLen }

// Encode appends the encoded form to dst and returns it.
func (k Key) Encode(dst []byte) []byte {
	dst = append(dst, k.User...)
	return binary.LittleEndian.AppendUint64(dst, uint64(k.Trailer))
}

// Clone returns a copy of k that shares no memory with it.
func (k Key) Clone() Key { return Key{User: bytes.Clone(k.User), Trailer: k.Trailer} }

// IsExclusiveBound reports whether k, as a table's largest bound, is the exclusive end of a
// range tombstone.
func (k Key) IsExclusiveBound() bool { return k.Trailer == RangeDelSentinel }

// String formats the key as "user"#seq,KIND.
func (k Key) String() string { return fmt.Sprintf("%q#%d,%s", k.User, k.Seq(), k.Kind()) }

// Decode decodes an internal key, which aliases b. ok is false if b is shorter than a trailer.
func Decode(b []byte) (k Key, ok bool) {
	n := len(b) - TrailerLen
	if n < 0 {
		return Key{}, false
	}
	return Key{User: b[:n:n], Trailer: Trailer(binary.LittleEndian.Uint64(b[n:]))}, true
}

// Separator appends a short user key s with a <= s < b to dst, given that a < b. If it finds no key
// shorter than a, it appends a and returns shortened == false.
func (o *Order) Separator(dst, a, b []byte) (sep []byte, shortened bool) {
	if o != Bytewise {
		return append(dst, a...), false
	}
	n := min(len(a), len(b))
	i := 0
	for i < n && a[i] == b[i] {
		i++
	}
	if i < n && a[i] < b[i] && len(a) > i+1 {
		if a[i]+1 < b[i] {
			dst = append(dst, a[:i+1]...)
			dst[len(dst)-1]++
			return dst, true
		}
		// Incrementing a[i] would reach b[i], so increment the first later byte below 0xff.
		for j := i + 1; j < len(a)-1; j++ {
			if a[j] != 0xff {
				dst = append(dst, a[:j+1]...)
				dst[len(dst)-1]++
				return dst, true
			}
		}
	}
	return append(dst, a...), false
}
