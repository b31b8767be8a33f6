package collection

import (
	"bytes"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
)

// Rest is an encoded collection with a gap, which Rest.Encode fills. It lets a caller change a few
// members without decoding the others. It aliases the data that it was cut from, which must be
// valid or empty. The zero value has no members.
type Rest struct {
	before, after []byte
	count         int
}

// Len returns the number of members around the gap.
func (r Rest) Len() int { return r.count }

// CutHead returns all members of data, with a gap before them.
func CutHead(data []byte) Rest { return Rest{after: withoutCount(data), count: Len(data)} }

// CutTail returns all members of data, with a gap after them.
func CutTail(data []byte) Rest { return Rest{before: withoutCount(data), count: Len(data)} }

// Cut returns the first member with the given name, and the others with a gap in its place. If
// there is none, found is empty and the gap is at the tail.
func Cut(t distrib.Type, data, name []byte) (found []Member, _ Rest, _ error) {
	return cutFirst(t, data, func(_ int, candidate []byte) bool { return bytes.Equal(candidate, name) })
}

// CutAt is like Cut, for the member at an index.
func CutAt(t distrib.Type, data []byte, index int) (found []Member, _ Rest, _ error) {
	return cutFirst(t, data, func(i int, _ []byte) bool { return i == index })
}

func cutFirst(t distrib.Type, data []byte, matches func(index int, name []byte) bool) (found []Member, _ Rest, _ error) {
	all := withoutCount(data)
	for i, unread := 0, all; len(unread) > 0; i++ {
		m, after, ok := cutMember(t, unread)
		if !ok {
			return nil, Rest{}, fmt.Errorf("decode a %s: the element at offset %d is truncated", t, len(data)-len(unread))
		}
		if matches(i, m.Name) {
			return []Member{m}, Rest{before: all[:len(all)-len(unread)], after: after, count: Len(data) - 1}, nil
		}
		unread = after
	}
	return nil, CutTail(data), nil
}

// movePreceding moves the members of r that precede m to the end of data. In a sorted set, the
// order decides which these are. Otherwise they are those before the gap.
func (r *Rest) movePreceding(t distrib.Type, data []byte, m Member) []byte {
	if t != distrib.TypeSortedSet {
		data, r.before = append(data, r.before...), nil
		return data
	}
	for _, part := range []*[]byte{&r.before, &r.after} {
		unread := *part
		for len(unread) > 0 {
			other, after, ok := cutMember(t, unread)
			if !ok || Compare(other, m) > 0 {
				break
			}
			unread = after
		}
		data, *part = append(data, (*part)[:len(*part)-len(unread)]...), unread
	}
	return data
}

func withoutCount(data []byte) []byte { return data[min(lengthBytes, len(data)):] }
