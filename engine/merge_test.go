package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestEarlyFlushOfOperands checks that a read requests a flush only if the flush would speed it up.
func TestEarlyFlushOfOperands(t *testing.T) {
	appendOnly := &MergeOperator{Name: "append", Merge: StringAppend("").Merge} // not associative
	opts := &Options{FS: NewMemFS(), MergeOperator: appendOnly}
	opts.tuning.maintenanceInterval = time.Hour // the request stays pending
	db, err := Open("db", opts)
	require.NoError(t, err)
	defer db.Close()
	key := []byte("k")
	mergeAndRead := func(operands int) (requested bool) {
		for range operands {
			require.NoError(t, db.Merge(key, []byte("x"), nil))
		}
		_, err := db.Get(key)
		require.NoError(t, err)
		return db.foldDue.Swap(false)
	}

	// A flush cannot combine the operands with a value that has yet to expire.
	require.NoError(t, db.Put(key, nil, &WriteOptions{TTL: time.Hour}))
	require.False(t, mergeAndRead(manyOperands-2))
	require.True(t, mergeAndRead(2))
	require.NoError(t, db.Flush())
	require.False(t, mergeAndRead(1))
}
