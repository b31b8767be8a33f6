package freeport_test

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/freeport"
)

func TestFind(t *testing.T) {
	var addrs []string
	for range 500 {
		found, err := freeport.Find("127.0.0.1", 2)
		require.NoError(t, err)
		require.Len(t, found, 2)
		addrs = append(addrs, found...)
	}
	seen := map[string]bool{}
	for _, addr := range addrs {
		a, err := net.ResolveTCPAddr("tcp", addr)
		require.NoError(t, err)
		require.Less(t, a.Port, 32768)
		require.False(t, seen[addr], "%s was returned twice", addr)
		seen[addr] = true
	}
	l, err := net.Listen("tcp", addrs[len(addrs)-1])
	require.NoError(t, err)
	require.NoError(t, l.Close())
	_, err = freeport.Find("no such host.invalid", 1)
	require.ErrorContains(t, err, "no such host.invalid")
}
