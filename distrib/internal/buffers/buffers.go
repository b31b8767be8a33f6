// Package buffers lends the memory in which messages travel through gRPC.
//
//	server := grpc.NewServer(buffers.ServerOption())
//	conn, err := grpc.NewClient(addr, credentials, buffers.DialOption())
//	b := data.MaterializeToBuffer(buffers.Pool) // in a codec
//
// gRPC's own pool has no size between 32 KiB and 1 MiB, and clears all of a buffer before it lends it: a message of 30 puts had
// 1 MiB cleared at either end, which is more than a processor has cache of its own.
package buffers

import (
	"math/bits"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"

	"github.com/cambiumdb/cambium/internal/invariants"
)

// Pool lends buffers of less than twice the length that is asked for. They hold what they held: who gets one writes all of it.
// It may be used by many goroutines at once.
var Pool mem.BufferPool = new(pool)

// largestLog is log2 of the bytes of the largest buffer that is used again.
const largestLog = 20

// pool has buffers of 1<<i bytes at i.
type pool [largestLog + 1]sync.Pool

// pooled reports whether buffers of so many bytes are used again. gRPC gives no short ones back.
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
	if invariants.Enabled { // who still uses it is found out
		clear(*b)
	}
	if pooled(cap(*b)) {
		p[bits.Len(uint(cap(*b)))-1].Put(b)
	}
}

// ServerOption has a server use Pool.
func ServerOption() grpc.ServerOption { return experimental.BufferPool(Pool) }

// DialOption has a connection use Pool.
func DialOption() grpc.DialOption { return experimental.WithBufferPool(Pool) }
