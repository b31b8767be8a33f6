package distrib

import (
	"fmt"
	"slices"
)

// Type says how to interpret the data of a Value. Every type but TypeString is a collection, in the
// encoding of package collection. In JSON, a Type is its name.
type Type uint8

// The types. Their numbers are stored on disk.
const (
	TypeString Type = iota // arbitrary bytes
	TypeHash
	TypeSet
	TypeSortedSet
	TypeList
)

var typeNames = []string{"string", "hash", "set", "zset", "list"}

// Known reports whether t is one of the constants above.
func (t Type) Known() bool { return int(t) < len(typeNames) }

// String returns the name that the Redis command TYPE gives t.
func (t Type) String() string {
	if !t.Known() {
		return fmt.Sprintf("type %d", uint8(t))
	}
	return typeNames[t]
}

// MarshalText implements encoding.TextMarshaler.
func (t Type) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *Type) UnmarshalText(name []byte) error {
	i := slices.Index(typeNames, string(name))
	if i < 0 {
		return fmt.Errorf("unknown type %.64q: want string, hash, set, zset or list", name)
	}
	*t = Type(i)
	return nil
}
