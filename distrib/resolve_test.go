package distrib

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

func TestResolvers(t *testing.T) {
	sibling := func(node uint64, v Value) Sibling {
		return Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: node}, Counter: 1}, Value: v}
	}
	old := sibling(1, Value{Data: []byte("z"), Time: 1})
	last := sibling(2, Value{Data: []byte("a"), Time: 9})
	same := sibling(3, Value{Data: []byte("b"), Time: 9})
	deleted := sibling(4, Value{Deleted: true, Time: 99})
	cart := sibling(6, Value{Data: []byte("tea\nmilk\n"), Time: 3, Expires: 500})
	other := sibling(7, Value{Data: []byte("bread\ntea"), Time: 2, Expires: 400})
	empty := sibling(8, Value{Time: 1})
	both := Value{Data: []byte("bread\nmilk\ntea\n"), Time: 3, Expires: 500}
	noExpiry := both
	noExpiry.Expires = 0
	for _, c := range []struct {
		name     string
		resolve  Resolver
		siblings []Sibling
		want     Sibling
	}{
		{"the latest timestamp wins", LastWriteWins, []Sibling{old, last}, last},
		{"a tie goes to the higher dot", LastWriteWins, []Sibling{last, same, old}, same},
		{"a later delete wins", LastWriteWins, []Sibling{deleted, old}, deleted},
		{"the greatest value wins", MaxBytes, []Sibling{old, last, deleted}, old},
		{"only a delete", MaxBytes, []Sibling{deleted}, deleted},
		{"union of lines", SetUnion, []Sibling{cart, other, deleted}, Sibling{Value: both}},
		{"an empty set that never expires", SetUnion, []Sibling{other, empty, cart}, Sibling{Value: noExpiry}},
		{"an empty set", SetUnion, []Sibling{empty}, Sibling{Value: Value{Data: []byte{}, Time: empty.Value.Time}}},
		{"only deletes", SetUnion, []Sibling{deleted}, deleted},
	} {
		require.Equal(t, c.want.Value, c.resolve(c.siblings), c.name)
		for i, j := 0, len(c.siblings)-1; i < j; i, j = i+1, j-1 {
			c.siblings[i], c.siblings[j] = c.siblings[j], c.siblings[i]
		}
		require.Equal(t, c.want.Value, c.resolve(c.siblings), "%s, in reverse order", c.name)
	}
}
