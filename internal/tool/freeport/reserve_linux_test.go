package freeport

import (
	"net"
	"os/exec"
	"sync"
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

// A child process has copies of its parent's sockets between fork and exec.
func TestFindWhileProcessesStart(t *testing.T) {
	var children sync.WaitGroup
	t.Cleanup(children.Wait)
	children.Go(func() {
		for t.Context().Err() == nil {
			_ = exec.Command("/dev/null").Run() // only the fork matters
		}
	})
	for range 2000 {
		addrs, err := Find("127.0.0.1", 1)
		require.NoError(t, err)
		l, err := net.Listen("tcp", addrs[0])
		require.NoError(t, err)
		require.NoError(t, l.Close())
	}
}
