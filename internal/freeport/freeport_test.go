package freeport_test

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/freeport"
)

func TestFind(t *testing.T) {
	addrs, err := freeport.Find("127.0.0.1", 100)
	require.NoError(t, err)
	seen := map[string]bool{}
	for _, addr := range addrs {
		a, err := net.ResolveTCPAddr("tcp", addr)
		require.NoError(t, err)
		require.Less(t, a.Port, 32768)
		require.False(t, seen[addr], "%s was returned twice", addr)
		seen[addr] = true
		l, err := net.Listen("tcp", addr)
		require.NoError(t, err)
		require.NoError(t, l.Close())
	}
	_, err = freeport.Find("no such host.invalid", 1)
	require.ErrorContains(t, err, "no such host.invalid")
}
