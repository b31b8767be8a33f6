package main

import (
	"os"
	"runtime"
	"runtime/debug"

	"github.com/cambiumdb/cambium/distrib/node"
)

// limitHeap makes the garbage collector run before garbage doubles the heap of a busy node. The
// limit is soft, so the node keeps working if it needs more. GOMEMLIMIT overrides it.
func limitHeap(cfg node.Config) {
	if os.Getenv("GOMEMLIMIT") != "" || runtime.GOOS != "linux" { // elsewhere, memtables are on the heap
		return
	}
	debug.SetMemoryLimit(cfg.HeapLimit())
}
