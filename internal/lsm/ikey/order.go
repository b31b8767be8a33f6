package ikey

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
)

// Order is a total order of user keys, which RocksDB calls a comparator. An Order is
// immutable, and the nil *Order is Bytewise.
//
// Code that works with any Order must not rely on three properties of the bytewise one. The empty
// key need not be the smallest, a key need not have an immediate successor, and keys with different
// bytes may be equal.
type Order struct {
	name    string
	compare func(a, b []byte) int
	custom  Comparator // the argument of NewOrder
}

// Comparator describes an order that is not built in.
type Comparator struct {
	Name    string
	Compare func(a, b []byte) int
	// Distinct orders keys bytewise if Compare returns 0 for them.
	Distinct bool
	// OnPanic is called if Compare panics. The comparison then has an arbitrary result.
	OnPanic func(error)
}

// These are RocksDB's built-in orders.
var (
	Bytewise *Order
	Reverse  = &Order{name: "rocksdb.ReverseBytewiseComparator", compare: func(a, b []byte) int { return bytes.Compare(b, a) }}
)

// NewOrder returns the order that c defines.
func NewOrder(c Comparator) *Order {
	return &Order{name: c.Name, custom: c, compare: func(a, b []byte) int {
		n, err := c.call(a, b)
		if err != nil {
			c.OnPanic(err)
		}
		if err != nil || (n == 0 && c.Distinct) {
			return bytes.Compare(a, b)
		}
		return n
	}}
}

// Opaque returns a stand-in for an order of which only the name is known. It sorts bytewise.
func Opaque(name string) *Order { return &Order{name: name, compare: bytes.Compare} }

// call turns a panic of c.Compare into an error.
func (c *Comparator) call(a, b []byte) (n int, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the comparator %q panicked on the keys %.48q and %.48q: %v", c.Name, a, b, p)
		}
	}()
	return c.Compare(a, b), nil
}

// CheckKey returns an error if the comparator panics when it compares user with itself. It does not
// call OnPanic.
func (o *Order) CheckKey(user []byte) (err error) {
	if o != nil && o.custom.Compare != nil {
		user = slices.Clip(user) // spare capacity would hide a comparator that slices past the key
		_, err = o.custom.call(user, user)
	}
	return err
}

// Func returns the function that defines the order, without the tie-break of Comparator.Distinct.
// Its panics reach the caller.
func (o *Order) Func() func(a, b []byte) int {
	if o != nil && o.custom.Compare != nil {
		return o.custom.Compare
	}
	return o.Compare
}

// Distinct reports whether keys with different bytes are always different keys. Only then may a key
// be looked up by its hash.
func (o *Order) Distinct() bool { return o == nil || o.custom.Compare == nil || o.custom.Distinct }

// IsCustom reports whether o comes from NewOrder.
func (o *Order) IsCustom() bool { return o != nil && o.custom.Compare != nil }

// Equal reports whether a and b are the same user key.
func (o *Order) Equal(a, b []byte) bool { return string(a) == string(b) || (o != nil && o.ties(a, b)) }

func (o *Order) ties(a, b []byte) bool { return !o.Distinct() && o.compare(a, b) == 0 }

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
