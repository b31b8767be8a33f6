// Package distrib defines the data model of a Cambium cluster: values, siblings, conflict
// resolvers, namespaces and size limits. Use package client to talk to a cluster, and package node
// to run a node inside a Go program.
//
// A cluster stores each key on N replicas and, by default, accepts writes even while some of them
// are unreachable. Writes that did not see each other are all kept, as siblings of the key. The
// reader merges the siblings, for example with a Resolver, and writes the result back:
//
//	item, err := c.Get(ctx, key, client.GetOptions{})
//	value, err := item.Resolve(distrib.LastWriteWins)
//	_, err = c.Put(ctx, key, value, client.PutOptions{Context: item.Context})
//
// The types in this package are plain values, and its functions are safe for concurrent use.
package distrib

import (
	"errors"
	"fmt"
)

const (
	// MaxKeyBytes is the maximum length of a key. See Namespace for keys in a namespace.
	MaxKeyBytes = 1 << 10
	// MaxWatchKeys limits the number of keys under a watched prefix.
	MaxWatchKeys = 1000
	// MaxWatchBytes limits the size of those keys and their values.
	MaxWatchBytes = 16 << 20
	// MaxValueBytes is the maximum length of a value.
	MaxValueBytes = 10 << 20
	// MaxTxnKeys is the maximum number of keys in a transaction.
	MaxTxnKeys = 256
	// MaxTxnBytes is the maximum total size, in bytes, of the values that a transaction writes. The
	// same limit applies to the values that it reads or replaces.
	MaxTxnBytes = 16 << 20

	// SiblingWarningThreshold is the number of siblings at which nodes and kvctl warn about a key.
	// So many siblings usually mean that a client keeps writing with an old context.
	SiblingWarningThreshold = 25
	// MaxSiblings is the number of siblings at which a key rejects writes whose context covers none
	// of them. Expired siblings do not count. A write without a context, or with a current one, is
	// never rejected. Writes that are in flight at the same time can together exceed the limit.
	MaxSiblings = 100
)

// CheckKey returns an error if key is empty or longer than MaxKeyBytes.
func CheckKey(key []byte) error {
	switch {
	case len(key) == 0:
		return errors.New("key is empty: a key has at least one byte")
	case len(key) > MaxKeyBytes:
		return fmt.Errorf("key of %d bytes, the limit is %d", len(key), MaxKeyBytes)
	}
	return nil
}

// CheckValue returns an error if value is longer than MaxValueBytes. An empty value is valid.
func CheckValue(value []byte) error {
	if len(value) > MaxValueBytes {
		return fmt.Errorf("value of %d bytes, the limit is %d", len(value), MaxValueBytes)
	}
	return nil
}
