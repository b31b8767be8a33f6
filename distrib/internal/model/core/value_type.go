package core

import (
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/collection"
)

// ParseType converts the number of a type in a request. It returns an error for an unknown type.
func ParseType(number int32) (distrib.Type, error) {
	t := distrib.Type(number)
	if int32(t) != number || !t.Known() {
		return 0, fmt.Errorf("value type is %d, want 0 to %d", number, distrib.TypeList)
	}
	return t, nil
}

// CheckData returns an error unless data is a valid value of type t.
func CheckData(t distrib.Type, data []byte) error {
	if t == distrib.TypeString {
		return distrib.CheckValue(data)
	}
	return collection.Validate(t, data)
}
