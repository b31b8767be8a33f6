package ctl

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/cmd/internal/backup"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

func TestBackupProgressLine(t *testing.T) {
	line := progressLine(backup.Progress{Phase: "restore", Keys: 5000, Bytes: 50 << 20, Fraction: 0.25}, 10*time.Second)
	require.Equal(t, "restore: 25 %, 5,000 keys, "+cli.Bytes(50<<20)+", "+cli.Bytes(5<<20)+"/s, 30s left", line)
}
