package testenv

import (
	"cmp"
	"hash/fnv"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Orders lists the key orders under which the model tests run. The last one sorts by a hash, so it
// has nothing in common with the bytewise order, and the empty key lies in the middle.
var Orders = []*ikey.Order{
	ikey.Bytewise,
	ikey.Reverse,
	ikey.NewOrder(ikey.Comparator{Name: "test.Hashed", Distinct: true, Compare: func(a, b []byte) int {
		return cmp.Compare(shortHash(a), shortHash(b))
	}}),
}

// shortHash returns few bits, so that many different keys compare as equal.
func shortHash(key []byte) uint32 {
	h := fnv.New32a()
	h.Write(key)
	return h.Sum32() >> 25
}
