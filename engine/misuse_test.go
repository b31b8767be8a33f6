package engine_test

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/cambiumdb/cambium/engine"
	"github.com/stretchr/testify/require"
)

// TestNestedUpdate makes the outer function conflict until it holds back other commits. The inner
// Update must still finish.
func TestNestedUpdate(t *testing.T) {
	db := open(t, "db", &engine.Options{FS: engine.NewMemFS(), MaxStall: 24 * time.Hour})
	defer db.Close()
	attempts := 0
	require.NoError(t, db.Update(func(tx *engine.Tx) error {
		inner := "read"
		attempts++
		if attempts == 4 {
			inner = "other"
		}
		_, err := tx.Has([]byte("read"))
		return errors.Join(err, tx.Put([]byte("outer"), nil), db.Update(func(tx *engine.Tx) error { return tx.Put([]byte(inner), nil) }))
	}))
	require.Equal(t, 4, attempts)
}

func TestCommitInsideUpdate(t *testing.T) {
	db := open(t, "db", &engine.Options{FS: engine.NewMemFS()})
	defer db.Close()
	err := db.Update(func(tx *engine.Tx) error { return errors.Join(tx.Put([]byte("k"), nil), tx.Commit()) })
	require.ErrorIs(t, err, engine.ErrInvalidArgument)
	require.ErrorIs(t, second(db.Get([]byte("k"))), engine.ErrNotFound)
}

// TestPanickingOperator checks that a bad operand fails only the reads of its key.
func TestPanickingOperator(t *testing.T) {
	o := &engine.Options{FS: engine.NewMemFS(), MergeOperator: &engine.MergeOperator{Name: "tail",
		Merge: func(_, _ []byte, operands [][]byte) ([]byte, error) { return operands[0][4:], nil }}}
	db := open(t, "db", o)
	put(t, db, "k=1")
	require.NoError(t, errors.Join(db.Merge([]byte("k"), []byte("2"), nil), db.Close()))
	db = open(t, "db", o)
	defer db.Close()
	compactAndWait(t, db)
	require.ErrorContains(t, second(db.Get([]byte("k"))), "panic")
	put(t, db, "k=3")
	requireValue(t, db, "k", "3")
}

func TestReservedNames(t *testing.T) {
	refused := func(o engine.Options) {
		o.FS = engine.NewMemFS()
		require.ErrorIs(t, second(engine.Open("db", &o)), engine.ErrInvalidArgument)
	}
	for _, name := range []string{"UInt64AddOperator", "uint64add", "StringAppendOperator", "nullptr", "{id=x;}", "x "} {
		refused(engine.Options{MergeOperator: &engine.MergeOperator{Name: name, Merge: engine.StringAppend("").Merge}})
	}
	refused(engine.Options{Comparator: &engine.Comparator{Name: engine.ReverseBytewise().Name, Compare: bytes.Compare}})
	db := open(t, "db", &engine.Options{FS: engine.NewMemFS(), Comparator: &engine.Comparator{Name: "leveldb.BytewiseComparator", Compare: bytes.Compare}})
	require.NoError(t, db.Close())
}

func TestTxMultiGetAndSnapshotAll(t *testing.T) {
	db := open(t, "db", &engine.Options{FS: engine.NewMemFS()})
	defer db.Close()
	put(t, db, "a=1")
	snap, tx := db.NewSnapshot(), db.Begin()
	defer snap.Close()
	require.NoError(t, tx.Put([]byte("b"), []byte("2")))
	values, err := tx.MultiGet([][]byte{[]byte("b"), []byte("c"), []byte("a")})
	require.NoError(t, err)
	require.Equal(t, [][]byte{[]byte("2"), nil, []byte("1")}, values)
	put(t, db, "c=3")
	require.ErrorIs(t, tx.Commit(), engine.ErrConflict)
	var keys string
	for key := range snap.All(nil) {
		keys += string(key)
	}
	require.Equal(t, "a", keys)
}
