package collection_test

import (
	"encoding/hex"
	"fmt"
	"log"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/collection"
	codec "github.com/cambiumdb/cambium/distrib/internal/model/collection"
)

func Example() {
	data, err := collection.Encode(distrib.TypeHash, []collection.Member{{Name: []byte("city"), Value: []byte("Oslo")}})
	if err != nil {
		log.Fatal(err)
	}
	members, err := collection.Decode(distrib.TypeHash, data)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s: %s\n", members[0].Name, members[0].Value)
	// Output: city: Oslo
}

var a, b = []byte("a"), []byte("b")

var samples = map[distrib.Type]struct {
	members []collection.Member
	hex     string
}{
	distrib.TypeHash:      {[]collection.Member{{Name: a, Value: b}}, "0000000100000001610000000162"},
	distrib.TypeSet:       {[]collection.Member{{Name: b}, {Name: a}}, "0000000200000001620000000161"},
	distrib.TypeSortedSet: {[]collection.Member{{Name: a, Score: 1}}, "0000000100000001613ff0000000000000"},
	distrib.TypeList:      {[]collection.Member{{Name: a}, {Name: a}}, "0000000200000001610000000161"},
}

func encode(t testing.TB, typ distrib.Type, members ...collection.Member) []byte {
	data, err := collection.Encode(typ, members)
	require.NoError(t, err)
	return data
}

func TestFormat(t *testing.T) {
	for typ, s := range samples {
		data := encode(t, typ, s.members...)
		require.Equal(t, s.hex, hex.EncodeToString(data))
		require.NoError(t, collection.Validate(typ, data))
		for n := range data {
			require.Error(t, collection.Validate(typ, data[:n]))
		}
		require.ErrorContains(t, collection.Validate(typ, append(data, 0)), "follow the last member")
		require.Error(t, collection.Validate(distrib.TypeString, data))
		require.Error(t, collection.Validate(distrib.TypeList+1, data))
	}
}

func TestValidate(t *testing.T) {
	for want, members := range map[string][]collection.Member{
		"number of members": nil,
		"NaN":               {{Name: a, Score: math.NaN()}},
		"out of order":      {{Name: b}, {Name: a}},
		"repeated":          {{Name: a}, {Name: b}, {Name: a, Score: 1}},
	} {
		require.ErrorContains(t, collection.Validate(distrib.TypeSortedSet, encode(t, distrib.TypeSortedSet, members...)), want)
	}
}

func TestLimit(t *testing.T) {
	full := encode(t, distrib.TypeList, collection.Member{Name: make([]byte, collection.MaxBytes-8)})
	require.NoError(t, collection.Validate(distrib.TypeList, full))
	require.ErrorIs(t, collection.Validate(distrib.TypeList, append(full, 0)), collection.ErrTooLarge)
	_, err := collection.Encode(distrib.TypeList, []collection.Member{{Name: make([]byte, collection.MaxBytes-7)}})
	require.ErrorIs(t, err, collection.ErrTooLarge)
}

func FuzzDecode(f *testing.F) {
	for typ, s := range samples {
		f.Add(uint8(typ), encode(f, typ, s.members...))
	}
	f.Fuzz(func(t *testing.T, number uint8, data []byte) {
		typ := distrib.Type(number)
		members, err := collection.Decode(typ, data)
		names := map[string]bool{}
		for _, m := range members {
			names[string(m.Name)] = true
		}
		isValid := err == nil && (typ == distrib.TypeList || len(names) == len(members))
		require.Equal(t, isValid, collection.Validate(typ, data) == nil)
		if err == nil {
			require.Len(t, members, collection.Len(data))
			require.Equal(t, data, encode(t, typ, members...))
		}
		table := codec.NewTable(typ, data, 0)
		refs, err := table.Refs() // must not panic
		if isValid {
			require.NoError(t, err)
			for i, r := range refs {
				require.Equal(t, codec.Member(members[i]), table.Member(r))
			}
			refs[len(refs)/2] = table.Add(codec.Member(members[len(refs)/2]))
			joined, err := table.Encode(refs, len(refs))
			require.NoError(t, err)
			require.Equal(t, data, joined)
		}
	})
}
