package collection

import (
	"encoding/binary"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
)

// RefBytes is the size of a Ref in memory.
const RefBytes = 8

// Ref refers to a member of a Table. The zero value refers to none.
type Ref struct {
	start, end int32 // in the table's data; if start is negative, ^start is an index of added
}

// IsAdded reports whether r is a result of Table.Add.
func (r Ref) IsAdded() bool { return r.start < 0 }

// Table holds the members of an encoded collection, and the members that a caller adds. The caller
// changes the collection by rearranging a slice of references, which costs far less than decoding.
//
// A Table never modifies the data. It is not safe for concurrent use.
type Table struct {
	typ   distrib.Type
	data  []byte
	added []Member
}

// NewTable returns a table with the members in data, and capacity for room added members. An empty
// collection has no data.
func NewTable(t distrib.Type, data []byte, room int) Table {
	return Table{typ: t, data: data, added: make([]Member, 0, room)}
}

// Refs returns a reference to each member in the data, with spare capacity for the table's room. It
// checks only the lengths of the members.
func (t *Table) Refs() ([]Ref, error) {
	data := t.data
	start := min(lengthBytes, len(data))
	refs := make([]Ref, Len(data), Len(data)+cap(t.added))
	for i := range refs {
		end := skipString(data, start)
		switch t.typ {
		case distrib.TypeHash:
			end = skipString(data, end)
		case distrib.TypeSortedSet:
			end += scoreBytes
		}
		if end > len(data) {
			return nil, fmt.Errorf("decode a %s: element %d is truncated", t.typ, i)
		}
		refs[i] = Ref{int32(start), int32(end)}
		start = end
	}
	if start < len(data) {
		return nil, fmt.Errorf("decode a %s: %d bytes follow the last member", t.typ, len(data)-start)
	}
	return refs, nil
}

// skipString returns the end of the string at offset. The result exceeds len(data) if the string is
// truncated.
func skipString(data []byte, offset int) int {
	if offset+lengthBytes > len(data) {
		return len(data) + 1
	}
	return offset + lengthBytes + int(min(binary.BigEndian.Uint32(data[offset:]), MaxBytes))
}

// Whole returns one reference to all members in the data. Only Encode accepts it.
func (t *Table) Whole() Ref { return Ref{int32(min(lengthBytes, len(t.data))), int32(len(t.data))} }

// Add returns a reference to m, whose bytes it retains.
func (t *Table) Add(m Member) Ref {
	t.added = append(t.added, m)
	return Ref{start: ^int32(len(t.added) - 1)}
}

// Member returns a member, which aliases the data.
func (t *Table) Member(r Ref) Member {
	if r.IsAdded() {
		return t.added[^r.start]
	}
	m, _, _ := cutMember(t.typ, t.data[r.start:r.end])
	return m
}

// Name is a faster form of t.Member(r).Name.
func (t *Table) Name(r Ref) []byte {
	if r.IsAdded() {
		return t.added[^r.start].Name
	}
	b := t.data[r.start:]
	end := lengthBytes + binary.BigEndian.Uint32(b)
	return b[lengthBytes:end:end]
}

// Encode is like the function Encode, for references to count members.
func (t *Table) Encode(refs []Ref, count int) ([]byte, error) {
	size := lengthBytes
	for _, r := range refs {
		if r.IsAdded() {
			size += encodedSize(t.typ, t.added[^r.start])
		} else {
			size += int(r.end - r.start)
		}
		if size > MaxBytes {
			return nil, ErrTooLarge
		}
	}
	data := binary.BigEndian.AppendUint32(make([]byte, 0, size), uint32(count))
	var run Ref // adjacent members, which are copied at once
	for _, r := range refs {
		switch {
		case r.IsAdded():
			data = appendMember(append(data, t.data[run.start:run.end]...), t.typ, t.added[^r.start])
			run = Ref{}
		case r.start == run.end:
			run.end = r.end
		default:
			data = append(data, t.data[run.start:run.end]...)
			run = r
		}
	}
	return append(data, t.data[run.start:run.end]...), nil
}
