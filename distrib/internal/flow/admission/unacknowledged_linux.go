package admission

import (
	"net"

	"golang.org/x/sys/unix"
)

// Unacknowledged returns the number of bytes that were written to c, and that the peer's kernel has
// not acknowledged. It returns 0 if c is closed, or is not a TCP connection from Limit.
//
// It also returns 0 if the peer has answered every segment and window probe. The bytes then wait
// only for a slow reader, whose window may stay closed for minutes while it makes progress.
func Unacknowledged(c net.Conn) (bytes int) {
	tcp := tcpOf(c)
	if tcp == nil {
		return 0
	}
	if raw, err := tcp.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // a failure leaves 0
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			if err == nil && (info.Unacked > 0 || info.Probes > 0) {
				bytes, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ)
			}
		})
	}
	return bytes
}
