package distrib

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestAliasesKeepTheirAPI checks the documented members of Sibling and OpID. They are aliases of
// internal types, which make api-check does not compare. The names are strings, so that a tool that
// renames a member does not update this test.
func TestAliasesKeepTheirAPI(t *testing.T) {
	field := func(of reflect.Type, name string) reflect.Type {
		f, ok := of.FieldByName(name)
		require.True(t, ok, "%s has no field %s", of, name)
		return f.Type
	}
	sibling := reflect.TypeFor[Sibling]()
	require.Equal(t, reflect.TypeFor[Value](), field(sibling, "Value"))
	require.Equal(t, reflect.TypeFor[OpID](), field(sibling, "Op"))
	require.True(t, reflect.TypeFor[[16]byte]().AssignableTo(reflect.TypeFor[OpID]()))
	field(sibling, "Past")

	dot := field(sibling, "Dot")
	require.True(t, dot.Comparable())
	for _, name := range []string{"Node", "ActorEpoch", "Counter"} {
		require.Equal(t, reflect.TypeFor[uint64](), field(dot, name))
	}
	for _, name := range []string{"Compare", "String"} {
		_, ok := dot.MethodByName(name)
		require.True(t, ok, "%s has no method %s", dot, name)
	}
}
