package ikey

import (
	"bytes"
	"cmp"
)

// Order is a total order of user keys, which RocksDB calls a comparator. Two keys are equal only if
// their bytes are. An Order is immutable, and the nil *Order is Bytewise.
//
// Code that works with any Order must not rely on two properties of the bytewise one. The empty key
// need not be the smallest, and a key need not have an immediate successor.
type Order struct {
	name    string
	compare func(a, b []byte) int
}

// These are RocksDB's built-in orders.
var (
	Bytewise *Order
	Reverse  = &Order{"rocksdb.ReverseBytewiseComparator", func(a, b []byte) int { return bytes.Compare(b, a) }}
)

// NewOrder returns the order that compare defines. Different keys that compare as equal are ordered
// bytewise.
func NewOrder(name string, compare func(a, b []byte) int) *Order {
	return &Order{name, func(a, b []byte) int {
		if c := compare(a, b); c != 0 {
			return c
		}
		return bytes.Compare(a, b)
	}}
}

// FindOrder returns the built-in order or the element of custom with the given name. The empty name
// stands for Bytewise.
func FindOrder(name string, custom []*Order) (o *Order, ok bool) {
	for _, o := range append([]*Order{Bytewise, Reverse}, custom...) {
		if name == "" || o.Name() == name {
			return o, true
		}
	}
	return nil, false
}

// Name returns the name under which files record the order.
func (o *Order) Name() string {
	if o == nil {
		return "leveldb.BytewiseComparator"
	}
	return o.name
}

// Compare returns a negative number, 0 or a positive number if the user key a sorts before, equal
// to or after b.
func (o *Order) Compare(a, b []byte) int {
	if o == nil {
		return bytes.Compare(a, b)
	}
	return o.compare(a, b)
}

// CompareKeys is like Compare, for internal keys. They sort by ascending user key, and then by
// descending trailer.
func (o *Order) CompareKeys(a, b Key) int {
	var c int
	if o == nil { // saves a call on the hot paths
		c = bytes.Compare(a.User, b.User)
	} else {
		c = o.compare(a.User, b.User)
	}
	if c != 0 {
		return c
	}
	return cmp.Compare(b.Trailer, a.Trailer)
}

// Successor returns a copy of the smallest key that is greater than user. It returns nil for any
// order but Bytewise.
func (o *Order) Successor(user []byte) []byte {
	if o != Bytewise {
		return nil
	}
	return append(append(make([]byte, 0, len(user)+1), user...), 0)
}

// End returns a copy of the smallest user key after a table whose largest key is largest. It
// returns nil if the order has no such key; see Successor.
func (o *Order) End(largest Key) []byte {
	if largest.IsExclusiveBound() {
		return append([]byte{}, largest.User...)
	}
	return o.Successor(largest.User)
}
