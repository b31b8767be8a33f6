package distrib

import (
	"bytes"
	"cmp"
	"slices"
)

// A Resolver merges the siblings of a key into one value. The caller can then write that value with
// the context of the read, which replaces the siblings. Resolvers run in clients, except that the
// nodes apply LastWriteWins in a namespace that names it.
//
// The result must not depend on the order of siblings. The slice must not be empty, and expired
// values must be marked as deleted, as they are in the result of client.Item.CurrentSiblings.
type Resolver func(siblings []Sibling) Value

// LastWriteWins is a Resolver that picks the sibling with the latest timestamp, and breaks ties by
// dot. A delete competes like any other write. The other writes are lost.
func LastWriteWins(siblings []Sibling) Value {
	return slices.MaxFunc(siblings, func(a, b Sibling) int {
		return cmp.Or(cmp.Compare(a.Value.Time, b.Value.Time), a.Dot.Compare(b.Dot))
	}).Value
}

// MaxBytes is a Resolver that picks the lexicographically greatest value, and breaks ties like
// LastWriteWins. It picks a delete only if all siblings are deletes.
func MaxBytes(siblings []Sibling) Value {
	return slices.MaxFunc(siblings, func(a, b Sibling) int {
		return cmp.Or(alive(a)-alive(b), bytes.Compare(a.Value.Data, b.Value.Data), cmp.Compare(a.Value.Time, b.Value.Time), a.Dot.Compare(b.Dot))
	}).Value
}

// SetUnion is a Resolver that treats each value as a set of lines. It returns the union of the
// sets, sorted, with a newline after each line. Concurrent additions all survive. A line that one
// writer removed comes back if a concurrent writer kept it.
//
// The result expires when the last of the values does. Deletes are ignored, unless all siblings are
// deletes, in which case SetUnion behaves like LastWriteWins. A collection has no lines, so if a
// sibling is one, SetUnion returns the latest value.
func SetUnion(siblings []Sibling) Value {
	var members [][]byte
	all := Value{Data: []byte{}, Expires: -1}
	for _, s := range siblings {
		if s.Value.Deleted {
			continue
		}
		if s.Value.Type != TypeString {
			return LastWriteWins(slices.DeleteFunc(slices.Clone(siblings), func(s Sibling) bool { return s.Value.Deleted }))
		}
		if len(s.Value.Data) > 0 {
			members = append(members, bytes.Split(bytes.TrimSuffix(s.Value.Data, []byte("\n")), []byte("\n"))...)
		}
		if all.Expires != 0 {
			all.Expires = max(all.Expires, s.Value.Expires)
		}
		if s.Value.Expires == 0 {
			all.Expires = 0
		}
		all.Time = max(all.Time, s.Value.Time)
	}
	if all.Expires < 0 {
		return LastWriteWins(siblings)
	}
	slices.SortFunc(members, bytes.Compare)
	for _, m := range slices.CompactFunc(members, bytes.Equal) {
		all.Data = append(append(all.Data, m...), '\n')
	}
	return all
}

// alive returns 0 for a delete and 1 otherwise, for use as a sort key.
func alive(s Sibling) int {
	if s.Value.Deleted {
		return 0
	}
	return 1
}
