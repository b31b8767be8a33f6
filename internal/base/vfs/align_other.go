//go:build !linux && !freebsd

package vfs

// Package directio does not compile on OpenBSD, and does not align its blocks on Darwin.
const bufferAlign, defaultAlignment = 4096, 4096

func alignedBlock(n int) []byte {
	b := make([]byte, n+bufferAlign)
	return b[-addressOf(b)%bufferAlign:][:n]
}
