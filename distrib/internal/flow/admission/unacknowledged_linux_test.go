package admission

import (
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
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
	require.Eventually(t, func() bool {
		unsent := 0
		control(t, tcpOf(server), func(fd int) (err error) {
			unsent, err = unix.IoctlGetInt(fd, unix.SIOCOUTQNSD)
			return err
		})
		return unsent > 0 && Unacknowledged(server) == 0
	}, time.Minute, time.Millisecond, "a client that only pauses is not stuck")

	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
	control(t, client, func(fd int) error {
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)
	})
	require.Eventually(t, func() bool { return Unacknowledged(server) > 0 }, time.Minute, time.Millisecond)
	control(t, client, func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) })
	Reset(server)
	_, err = io.Copy(io.Discard, client)
	require.ErrorIs(t, err, syscall.ECONNRESET)
}

func control(t *testing.T, c net.Conn, f func(fd int) error) {
	raw, err := c.(*net.TCPConn).SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) { err = f(int(fd)) }))
	require.NoError(t, err)
}
