// Package distrib defines the types that users of a cluster see.
package distrib

import (
	"errors"
	"fmt"
)

// Limits of what users give. The store beneath must take MaxStoreKeyBytes and MaxStoreValueBytes.
const (
	MaxKeyBytes   = 1 << 10
	MaxValueBytes = 10 << 20

	// SiblingWarningThreshold is how many siblings are worth a warning: somebody writes without context.
	SiblingWarningThreshold = 25
	// MaxSiblings is how many a record may have. A write that would add one more is refused.
	MaxSiblings = 100
)

// CheckKey says what is wrong with a key of a user.
func CheckKey(key []byte) error {
	switch {
	case len(key) == 0:
		return errors.New("key is empty: a key has at least one byte")
	case len(key) > MaxKeyBytes:
		return fmt.Errorf("key of %d bytes, the limit is %d", len(key), MaxKeyBytes)
	}
	return nil
}

// CheckValue says what is wrong with a value of a user.
func CheckValue(value []byte) error {
	if len(value) > MaxValueBytes {
		return fmt.Errorf("value of %d bytes, the limit is %d", len(value), MaxValueBytes)
	}
	return nil
}
