package main

import (
	"cmp"
	"os"
	"runtime"
	"runtime/debug"

	"github.com/cambiumdb/cambium/distrib/node"
	"github.com/cambiumdb/cambium/internal/sysinfo"
)

const (
	// baseHeapBytes covers etcd, the node's caches, its connections and the Go runtime.
	baseHeapBytes = 128 << 20
	// copiesInFlight is the number of copies that exist of the bytes in flight: encoded, decoded,
	// in the engine, and on their way to and from other nodes.
	copiesInFlight = 4
)

// limitHeap makes the garbage collector run before garbage doubles the heap of a busy node. The
// limit is soft, so the node keeps working if it needs more. GOMEMLIMIT overrides it.
func limitHeap(cfg node.Config) {
	if os.Getenv("GOMEMLIMIT") != "" || runtime.GOOS != "linux" { // elsewhere, memtables are on the heap
		return
	}
	// The engine's buffers and indexes are on the heap. The limit allows for an eighth of its
	// budget. If the budget is not set, limitHeap assumes half of the available memory or 1 GiB,
	// whichever is more.
	buffers := cmp.Or(cfg.Memory, max(1<<30, sysinfo.AvailableMemory()/2)) / 8
	debug.SetMemoryLimit(baseHeapBytes + copiesInFlight*cfg.MaxOperationBytes + buffers)
}
