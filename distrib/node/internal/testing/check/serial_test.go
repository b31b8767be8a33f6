package check

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStrictlySerializable(t *testing.T) {
	read := func(key string, version uint64) Access { return Access{key, version, false} }
	wrote := func(key string, version uint64) Access { return Access{key, version, true} }
	txn := func(call, ret int64, accesses ...Access) Txn { return Txn{Call: call, Return: ret, Accesses: accesses} }
	both := txn(0, 10, wrote("x", 1), wrote("y", 1))
	for name, c := range map[string]struct {
		valid bool
		txns  []Txn
	}{
		"snapshots around a write":  {true, []Txn{both, txn(1, 9, read("x", 0), read("y", 0)), txn(1, 9, read("x", 1), read("y", 1))}},
		"old after new, overlapped": {true, []Txn{both, txn(1, 3, read("x", 1)), txn(3, 4, read("y", 0))}},
		"unknown outcome":           {true, []Txn{txn(0, never, wrote("x", 1)), txn(5, 6, read("x", 0)), txn(7, 8, read("x", 1))}},
		"torn snapshot":             {false, []Txn{both, txn(1, 9, read("x", 1), read("y", 0))}},
		"old after new":             {false, []Txn{both, txn(1, 2, read("x", 1)), txn(3, 4, read("y", 0))}},
		"stale read":                {false, []Txn{both, txn(11, 12, read("y", 0))}},
		"write skew":                {false, []Txn{txn(0, 9, read("x", 0), wrote("y", 1)), txn(0, 9, read("y", 0), wrote("x", 1))}},
		"interleaved writes":        {false, []Txn{txn(0, 9, wrote("x", 1), wrote("y", 2)), txn(0, 9, wrote("x", 2), wrote("y", 1))}},
	} {
		err := StrictlySerializable(c.txns)
		require.Equal(t, c.valid, err == nil, "%s: %v", name, err)
	}
}
