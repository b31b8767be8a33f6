package freeport

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Another process may try the same port while its server is down. Rewinding the walk imitates it.
func TestFindSkipsReservedPort(t *testing.T) {
	var first []string
	synctest.Test(t, func(t *testing.T) {
		var err error
		first, err = Find("127.0.0.1", 1)
		require.NoError(t, err)
		time.Sleep(time.Hour)
	})
	steps.Store(steps.Load() - 1)
	second, err := Find("127.0.0.1", 1)
	require.NoError(t, err)
	require.NotEqual(t, first, second)
	l, err := net.Listen("tcp", first[0])
	require.NoError(t, err)
	require.NoError(t, l.Close())
}
