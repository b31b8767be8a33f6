package client

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
)

// ErrWrongType means that a key holds a collection where a string was needed. It also means that
// the key of a SplitCounter or of one of its shards holds a different kind of value.
// That value was not changed. The error also matches ErrInvalid.
var ErrWrongType = errors.New("wrong type")

// checkStrings returns ErrWrongType if any sibling is a collection. op names the operation.
func (i *Item) checkStrings(op string) error {
	for _, s := range i.Siblings {
		if s.Value.Type != distrib.TypeString {
			return invalid(op, i.Key, fmt.Errorf("%w: it holds a %s, not a string", ErrWrongType, s.Value.Type))
		}
	}
	return nil
}
