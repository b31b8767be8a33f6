package script

import (
	"context"
	"errors"
	"io"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	lua "github.com/yuin/gopher-lua"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/internal/base/sysinfo"
)

const (
	// checkInterval is the time between two checks of a running script's limits.
	checkInterval = 2 * time.Millisecond
	// idleMemory is the size of the heap that a worker may keep between scripts.
	idleMemory = 16 << 20
)

// memoryLimit returns the limit of this worker. The pool passes half of it as GOMEMLIMIT, so that
// garbage does not count against a script.
var memoryLimit = sync.OnceValue(func() int64 { return 2 * min(debug.SetMemoryLimit(-1), MaxMemory/2) })

// Serve is the main function of a worker process. It executes the requests on standard input, and
// returns when that is closed. It ends the process if a script exceeds a limit.
func Serve() error {
	// If the container runs out of memory, Linux should kill a worker and not the node.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0) // other systems lack the file
	lua.MaxArrayIndex, lua.CompatVarArg = maxListLength, false
	node := newPipe(os.Stdin, os.Stdout)
	for {
		r, sliced := node.receiveRequest()
		if errors.Is(node.err, io.EOF) {
			return nil
		} else if node.err != nil {
			return node.err
		}
		if result := supervise(r, sliced); result == nil {
			node.send(command.Int(sliceExceeded))
		} else {
			node.sendResult(result)
		}
		if used, free := heapBytes(); used+free > idleMemory {
			debug.FreeOSMemory()
		}
	}
}

// supervise evaluates a script and enforces its limits. It returns nil if sliced is set and the
// script has exceeded timeSlice.
func supervise(r *Request, sliced bool) *Result {
	ctx, interrupt := context.WithCancel(context.Background())
	defer interrupt()
	start, startCPU, checks := time.Now(), sysinfo.CPUTime(), time.NewTicker(checkInterval)
	defer checks.Stop()
	done := make(chan *Result)
	go func() { done <- evaluate(ctx, r) }()
	for allowed := timeSlice; ; {
		select {
		case result := <-done:
			if ctx.Err() != nil {
				return nil
			}
			return result
		case <-checks.C:
		}
		used, _ := heapBytes()
		switch cpu := sysinfo.CPUTime() - startCPU; {
		case int64(used) > memoryLimit():
			os.Exit(exitMemory)
		case cpu > timeLimit, time.Since(start) > killAfter/2:
			os.Exit(exitTime)
		case sliced && cpu > allowed && ctx.Err() == nil:
			interrupt()
			allowed = cpu + timeSlice
		case sliced && cpu > allowed: // the script is in a Go function, such as a pattern match
			os.Exit(exitSlice)
		}
	}
}

// heapBytes counts a large allocation at once, before its pages are touched.
func heapBytes() (used, free uint64) {
	const class = "/memory/classes/heap/"
	s := []metrics.Sample{{Name: class + "objects:bytes"}, {Name: class + "stacks:bytes"}, {Name: class + "free:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64() + s[1].Value.Uint64(), s[2].Value.Uint64()
}
