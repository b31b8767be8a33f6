package admission

import (
	"net"

	"golang.org/x/sys/unix"
)

// Unacknowledged returns the number of bytes that were written to c, and that the peer's kernel has
// not acknowledged. It returns 0 if c is closed, or is not a TCP connection from Limit.
func Unacknowledged(c net.Conn) (bytes int) {
	tcp := tcpOf(c)
	if tcp == nil {
		return 0
	}
	if raw, err := tcp.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { bytes, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) }) // a failure leaves 0
	}
	return bytes
}
