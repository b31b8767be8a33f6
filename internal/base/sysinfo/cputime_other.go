//go:build !unix

package sysinfo

import "time"

// CPUTime returns 0, because this system has no getrusage.
func CPUTime() time.Duration { return 0 }
