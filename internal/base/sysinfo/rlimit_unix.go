//go:build unix

package sysinfo

import (
	"math"
	"syscall"
)

// OpenFileLimit returns the number of file descriptors that the process may have open, which is the
// soft limit of RLIMIT_NOFILE. It returns 0 if the limit is unknown.
func OpenFileLimit() int {
	var r syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r) != nil {
		return 0
	}
	return int(min(uint64(r.Cur), math.MaxInt32))
}
