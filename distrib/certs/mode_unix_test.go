//go:build unix

package certs

import (
	"io/fs"
	"syscall"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestExposedKeys(t *testing.T) {
	for _, c := range []struct {
		owner   uint32
		mode    fs.FileMode
		exposed bool
	}{
		{7800, 0o600, false}, {7800, 0o440, true},
		{0, 0o440, false}, {0, 0o460, true}, {0, 0o444, true},
	} {
		info, err := fstest.MapFS{"key": {Mode: c.mode, Sys: &syscall.Stat_t{Uid: c.owner}}}.Stat("key")
		require.NoError(t, err)
		require.Equal(t, c.exposed, isExposed(info), "%+v", c)
	}
}
