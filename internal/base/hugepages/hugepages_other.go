//go:build !linux

package hugepages

// Prefer does nothing on this operating system.
func Prefer([]byte) {}

// Avoid does nothing on this system.
func Avoid([]byte) {}
