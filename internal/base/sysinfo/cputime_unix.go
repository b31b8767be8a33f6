//go:build unix

package sysinfo

import (
	"syscall"
	"time"
)

// CPUTime returns the user and system time that the current process has used.
func CPUTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for bad arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
