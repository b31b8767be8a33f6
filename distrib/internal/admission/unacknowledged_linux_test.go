package admission

import (
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestResetOvertakesUnacknowledgedBytes(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	server, err := Limit(l, Limits{Unauthenticated: 1}).Accept()
	require.NoError(t, err)
	require.Zero(t, Unacknowledged(server))
	go func() { _, _ = server.Write(make([]byte, 32<<20)) }() // the reset ends it
	require.Eventually(t, func() bool { return Unacknowledged(server) > 0 }, time.Minute, time.Millisecond)
	Reset(server)
	_, err = io.Copy(io.Discard, client)
	require.ErrorIs(t, err, syscall.ECONNRESET)
}
