// Package buffers provides the buffer pool that Cambium's gRPC clients and servers use.
//
//	server := grpc.NewServer(buffers.ServerOption())
//	conn, err := dial.GRPC(addr, credentials, buffers.DialOption())
//	b := data.MaterializeToBuffer(buffers.Pool) // in a codec
//
// gRPC's default pool has no size class between 32 KiB and 1 MiB, and it zeroes the whole buffer on
// each use. A message just over 32 KiB would therefore clear 1 MiB at each end of the connection
// and flush the CPU cache. This pool has a size class for every power of two and does not zero
// buffers.
package buffers

import (
	"math/bits"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"

	"github.com/cambiumdb/cambium/internal/base/invariants"
)

// Pool returns buffers whose capacity is less than twice the requested length. A buffer may contain
// old data, so the caller must overwrite all of it. Pool is safe for concurrent use.
var Pool mem.BufferPool = new(pool)

// largestLog is the base-2 logarithm of the size of the largest pooled buffer.
const largestLog = 20

// pool holds, at index i, buffers with a capacity of at least 1<<i bytes.
type pool [largestLog + 1]sync.Pool

// pooled reports whether buffers of the given size are reused. gRPC never returns small buffers to
// a pool.
func pooled(bytes int) bool {
	return !mem.IsBelowBufferPoolingThreshold(bytes) && bytes <= 1<<largestLog
}

// Get implements mem.BufferPool.
func (p *pool) Get(length int) *[]byte {
	if !pooled(length) {
		return new(make([]byte, length))
	}
	log := bits.Len(uint(length - 1))
	b, ok := p[log].Get().(*[]byte)
	if !ok {
		return new(make([]byte, length, 1<<log))
	}
	*b = (*b)[:length]
	return b
}

// Put implements mem.BufferPool.
func (p *pool) Put(b *[]byte) {
	if invariants.Enabled { // expose use after free
		clear(*b)
	}
	if pooled(cap(*b)) {
		p[bits.Len(uint(cap(*b)))-1].Put(b)
	}
}

// ServerOption makes a gRPC server use Pool.
func ServerOption() grpc.ServerOption { return experimental.BufferPool(Pool) }

// DialOption makes a gRPC connection use Pool.
func DialOption() grpc.DialOption { return experimental.WithBufferPool(Pool) }
