//go:build linux || freebsd

package vfs

import "github.com/ncw/directio"

const (
	// bufferAlign is the address alignment of all buffers from this package.
	bufferAlign = directio.AlignSize
	// defaultAlignment is the direct I/O alignment to assume if the kernel does not report one.
	defaultAlignment = directio.BlockSize
)

func alignedBlock(n int) []byte { return directio.AlignedBlock(n) }
