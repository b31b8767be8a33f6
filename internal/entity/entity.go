// Package entity encodes values that have a time to live. Such a value is stored as a RocksDB
// wide-column entity (kind 0x16). The default column holds the user's value, so Get in RocksDB 7.8
// and later returns exactly that value. A second column holds the absolute expiry time.
//
//	b := entity.Encode(nil, value, deadline.UnixMilli())
//	e, err := entity.Decode(b)
//	if e.Expired(now.UnixMilli()) { ... } else { use(e.Value) }
//
// The functions keep no state and are safe for concurrent use.
//
// # Format
//
// The format is defined in RocksDB's db/wide/wide_column_serialization.h.
//
//	entity = version (varint32, always 1), column count (varint32), column*, value*
//	column = name length (varint32), name, value length (varint32)
//
// The columns are sorted by name, and the values follow in the same order. The default column has
// an empty name. The expiry column is named "cambium.expiry" and holds Unix milliseconds as a
// little-endian fixed64. Columns that other programs wrote are preserved, because compaction copies
// an entity without re-encoding it.
package entity

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
)

// expiryColumn is the stored name of the column that holds the expiry time.
const expiryColumn = "cambium.expiry"

const version = 1

// ErrMalformed is wrapped by every error that Decode returns.
var ErrMalformed = errors.New("malformed wide-column entity")

// Entity is a decoded entity. Value aliases the encoded bytes, and is nil only if the entity has no
// default column.
type Entity struct {
	Value        []byte
	ExpiryMillis int64 // Unix milliseconds; valid only if HasExpiry is set
	HasExpiry    bool
}

// Expired reports whether the entity has an expiry time at or before nowMillis.
func (e Entity) Expired(nowMillis int64) bool { return e.HasExpiry && nowMillis >= e.ExpiryMillis }

// EncodedLen returns the number of bytes that Encode appends for a value of n bytes.
func EncodedLen(n int) int {
	return 1 + 1 + 1 + uvarintLen(uint64(n)) + 1 + len(expiryColumn) + 1 + n + 8
}

func uvarintLen(x uint64) int {
	n := 1
	for ; x >= 0x80; x >>= 7 {
		n++
	}
	return n
}

// Encode appends an entity to dst that holds value and expires at expiryMillis, in Unix
// milliseconds.
func Encode(dst, value []byte, expiryMillis int64) []byte {
	dst = append(dst, version, 2)
	dst = append(dst, 0) // the default column's empty name
	dst = binary.AppendUvarint(dst, uint64(len(value)))
	dst = append(dst, byte(len(expiryColumn)))
	dst = append(dst, expiryColumn...)
	dst = append(dst, 8)
	dst = append(dst, value...)
	return binary.LittleEndian.AppendUint64(dst, uint64(expiryMillis))
}

// Decode decodes an entity written by Encode or by RocksDB. It does not allocate unless it fails.
func Decode(b []byte) (Entity, error) {
	var e Entity
	ver, rest, err := uvarint32(b, "version")
	if err != nil {
		return e, err
	}
	if ver != version {
		return e, fmt.Errorf("%w: version %d, want %d", ErrMalformed, ver, version)
	}
	n, rest, err := uvarint32(rest, "column count")
	if err != nil {
		return e, err
	}
	// The first pass over the columns finds the start of the values. The second pass slices them.
	index := rest
	for i := uint64(0); i < n; i++ {
		if _, _, rest, err = column(rest); err != nil {
			return e, err
		}
	}
	values := rest
	var prev []byte
	for i := uint64(0); i < n; i++ {
		var name []byte
		var size uint64
		if name, size, index, err = column(index); err != nil {
			return e, err
		}
		if i > 0 && bytes.Compare(prev, name) >= 0 {
			return e, fmt.Errorf("%w: columns %q and %q are out of order", ErrMalformed, prev, name)
		}
		prev = name
		if size > uint64(len(values)) {
			return e, fmt.Errorf("%w: column %q has length %d, but only %d bytes remain", ErrMalformed, name, size, len(values))
		}
		v := values[:size:size]
		values = values[size:]
		switch {
		case len(name) == 0:
			e.Value = v
		case string(name) == expiryColumn:
			if size != 8 {
				return e, fmt.Errorf("%w: %s holds %d bytes, want 8", ErrMalformed, expiryColumn, size)
			}
			e.ExpiryMillis, e.HasExpiry = int64(binary.LittleEndian.Uint64(v)), true
		}
	}
	return e, nil
}

func column(b []byte) (name []byte, size uint64, rest []byte, err error) {
	n, rest, err := uvarint32(b, "column name length")
	if err != nil {
		return nil, 0, nil, err
	}
	if n > uint64(len(rest)) {
		return nil, 0, nil, fmt.Errorf("%w: column name has length %d, but only %d bytes remain", ErrMalformed, n, len(rest))
	}
	name, rest = rest[:n], rest[n:]
	size, rest, err = uvarint32(rest, "column size")
	return name, size, rest, err
}

func uvarint32(b []byte, field string) (uint64, []byte, error) {
	v, n := binary.Uvarint(b)
	if n <= 0 || v > 1<<32-1 {
		return 0, nil, fmt.Errorf("%w: invalid %s", ErrMalformed, field)
	}
	return v, b[n:], nil
}
