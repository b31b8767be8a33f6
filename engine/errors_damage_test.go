package engine_test

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
)

// damagedOpenDatabases provokes the errors of a database that stays open in spite of damaged or
// deleted files.
func damagedOpenDatabases(t *testing.T, check func(string, error)) {
	dir := withOneTable(t)
	first := onlyFile(t, dir, "*.sst")
	db := open(t, dir, nil)
	require.NoError(t, errors.Join(db.Put([]byte("z"), nil, nil), db.Flush()))
	reader, err := engine.OpenReadOnly(dir, &engine.Options{MaxOpenFiles: 1})
	require.NoError(t, err)
	require.NoError(t, second(reader.Get([]byte("z"))))
	copied := filepath.Join(t.TempDir(), "copy")
	require.NoError(t, errors.Join(db.Checkpoint(copied), db.Compact(nil, nil), db.WaitIdle(t.Context())))
	check("deleted table", second(reader.Get([]byte("key000"))))
	require.NoError(t, errors.Join(reader.Close(), db.Close()))

	editFile(t, filepath.Join(copied, filepath.Base(first)), func(b []byte) []byte {
		b[len(b)-1]++
		return b
	})
	db = open(t, copied, nil)
	check("read of a bad footer", second(db.Get([]byte("key000"))))
	check("verify", db.Verify(t.Context()))
	check("compact around damage", db.Compact(nil, nil))
	require.NoError(t, db.Close())
}
