// Package collection implements the public package distrib/collection, which documents the format.
// It adds Table, with which a node changes a few members without decoding the others.
//
// All functions are safe for concurrent use.
package collection

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
)

// MaxBytes is the size limit of an encoded collection. Every change rewrites all of it.
const MaxBytes = 1 << 20

const lengthBytes, scoreBytes = 4, 8

// ErrTooLarge means that a collection exceeds MaxBytes.
var ErrTooLarge = errors.New("a collection holds at most 1 MiB")

// Member is a field of a hash, a member of a set or a sorted set, or an element of a list.
type Member struct {
	Name  []byte
	Value []byte  // only in a hash
	Score float64 // only in a sorted set
}

// Compare defines the order of a sorted set.
func Compare(a, b Member) int {
	if c := cmp.Compare(a.Score, b.Score); c != 0 {
		return c
	}
	return bytes.Compare(a.Name, b.Name)
}

// Encode returns the data of a collection, or ErrTooLarge. The members must follow the rules of the
// format. Validate checks that, and so does every node that receives the data.
func Encode(t distrib.Type, members []Member) ([]byte, error) {
	size := lengthBytes
	for _, m := range members {
		size += encodedSize(t, m)
		if size > MaxBytes {
			return nil, ErrTooLarge
		}
	}
	data := binary.BigEndian.AppendUint32(make([]byte, 0, size), uint32(len(members)))
	for _, m := range members {
		data = appendMember(data, t, m)
	}
	return data, nil
}

func encodedSize(t distrib.Type, m Member) int {
	size := lengthBytes + len(m.Name) + len(m.Value)
	switch t {
	case distrib.TypeHash:
		return size + lengthBytes
	case distrib.TypeSortedSet:
		return size + scoreBytes
	}
	return size
}

func appendMember(data []byte, t distrib.Type, m Member) []byte {
	data = appendString(data, m.Name)
	switch t {
	case distrib.TypeHash:
		return appendString(data, m.Value)
	case distrib.TypeSortedSet:
		return binary.BigEndian.AppendUint64(data, math.Float64bits(m.Score))
	}
	return data
}

func appendString(data, s []byte) []byte {
	return append(binary.BigEndian.AppendUint32(data, uint32(len(s))), s...)
}

// Len returns the number of members without decoding them. It is 0 if data cannot hold that many.
func Len(data []byte) int {
	if len(data) < lengthBytes || len(data) > MaxBytes || binary.BigEndian.Uint32(data) > uint32(len(data)/lengthBytes) {
		return 0
	}
	return int(binary.BigEndian.Uint32(data))
}

// Decode returns the members of a collection, which alias data. It returns an error if t is not a
// collection or data is malformed, but it does not look for repeated names.
func Decode(t distrib.Type, data []byte) ([]Member, error) {
	members := make([]Member, 0, Len(data)+1) // callers often add one
	if err := Visit(t, data, func(m Member, _ int) { members = append(members, m) }); err != nil {
		return nil, err
	}
	return members, nil
}

// Validate returns an error unless data is a collection of type t that follows all rules of the
// format. It allocates at most len(data) bytes.
func Validate(t distrib.Type, data []byte) error {
	offsets := make([]int32, 0, Len(data))
	err := Visit(t, data, func(_ Member, offset int) { offsets = append(offsets, int32(offset)) })
	if err != nil || t == distrib.TypeList {
		return err
	}
	nameAt := func(offset int32) []byte {
		name, _, _ := cutString(data[offset:])
		return name
	}
	slices.SortFunc(offsets, func(a, b int32) int { return bytes.Compare(nameAt(a), nameAt(b)) })
	for i, offset := range offsets[1:] {
		if bytes.Equal(nameAt(offsets[i]), nameAt(offset)) {
			return fmt.Errorf("decode a %s: the name %.64q is repeated", t, nameAt(offset))
		}
	}
	return nil
}

// Visit calls visit with each member and its offset in data. It returns the errors of Decode,
// possibly after some calls, and allocates nothing.
func Visit(t distrib.Type, data []byte, visit func(m Member, offset int)) error {
	switch {
	case t == distrib.TypeString || !t.Known():
		return fmt.Errorf("decode a collection: got %s, want hash, set, zset or list", t)
	case len(data) > MaxBytes:
		return fmt.Errorf("decode a %s of %d bytes: %w", t, len(data), ErrTooLarge)
	case Len(data) == 0:
		return fmt.Errorf("decode a %s of %d bytes: the number of members is invalid", t, len(data))
	}
	rest := data[lengthBytes:]
	var previous Member
	for i := range Len(data) {
		m, next, ok := cutMember(t, rest)
		switch {
		case !ok:
			return fmt.Errorf("decode a %s: element %d is truncated", t, i)
		case math.IsNaN(m.Score):
			return fmt.Errorf("decode a %s: the score of element %d is NaN", t, i)
		case t == distrib.TypeSortedSet && i > 0 && Compare(previous, m) >= 0:
			return fmt.Errorf("decode a %s: element %d is out of order", t, i)
		}
		visit(m, len(data)-len(rest))
		previous = m
		rest = next
	}
	if len(rest) > 0 {
		return fmt.Errorf("decode a %s: %d bytes follow the last member", t, len(rest))
	}
	return nil
}

func cutMember(t distrib.Type, data []byte) (m Member, rest []byte, ok bool) {
	m.Name, rest, ok = cutString(data)
	switch t {
	case distrib.TypeHash:
		m.Value, rest, ok = cutString(rest)
	case distrib.TypeSortedSet:
		if len(rest) < scoreBytes {
			return m, nil, false
		}
		m.Score = math.Float64frombits(binary.BigEndian.Uint64(rest))
		rest = rest[scoreBytes:]
	}
	return m, rest, ok
}

func cutString(data []byte) (s, rest []byte, ok bool) {
	if len(data) < lengthBytes || binary.BigEndian.Uint32(data) > uint32(len(data)-lengthBytes) {
		return nil, nil, false
	}
	end := lengthBytes + binary.BigEndian.Uint32(data)
	return data[lengthBytes:end:end], data[end:], true
}
