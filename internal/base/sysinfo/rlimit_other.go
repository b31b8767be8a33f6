//go:build !unix

package sysinfo

// OpenFileLimit returns 0, because the limit on file descriptors is unknown on this system.
func OpenFileLimit() int { return 0 }
