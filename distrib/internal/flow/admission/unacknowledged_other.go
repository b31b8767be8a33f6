//go:build !linux

package admission

import "net"

// Unacknowledged returns 0, because it can read the size of a send queue only on Linux.
func Unacknowledged(net.Conn) int { return 0 }
