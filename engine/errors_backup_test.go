package engine_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
)

func backupsAndRepairs(t *testing.T, check checkFunc) {
	ctx, dir, backups, target := t.Context(), withOneTable(t), t.TempDir(), t.TempDir()
	check("repair of nothing", second(engine.Repair(target, nil)))
	check("backup into a database", second(engine.Backup(ctx, dir, dir, nil)))
	require.NoError(t, second(engine.Backup(ctx, dir, backups, nil)))
	check("open of backups", second(engine.Open(backups, nil)))
	check("unknown backup", second(engine.Restore(ctx, backups, 2, target, nil)))
	check("restore over a database", second(engine.Restore(ctx, backups, 0, dir, nil)))
	editFile(t, onlyFile(t, dir, "*.sst"), func(b []byte) []byte {
		b[5]++
		return b
	})
	check("backup of damage", second(engine.Backup(ctx, dir, backups, nil)))
	editFile(t, onlyFile(t, filepath.Join(backups, "backup-files"), "*"), func(b []byte) []byte {
		b[6]++
		return b
	})
	check("damaged backup", engine.VerifyBackup(ctx, backups, 0, nil))
	check("restore of damage", second(engine.Restore(ctx, backups, 0, target, nil)))
	check("unfinished restore", second(engine.Open(target, nil)))
}
