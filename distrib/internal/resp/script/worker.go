package script

import (
	"encoding/gob"
	"errors"
	"io"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// checkInterval is the time between two checks of a running script's limits.
const checkInterval = 2 * time.Millisecond

// Serve is the main function of a worker process. It executes the requests on standard input, and
// returns when that is closed. It ends the process if a script exceeds a limit.
func Serve() error {
	debug.SetMemoryLimit(memoryLimit / 2) // garbage must not count against a script
	requests, results := gob.NewDecoder(os.Stdin), gob.NewEncoder(os.Stdout)
	for {
		var r Request
		if err := requests.Decode(&r); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		done := make(chan struct{})
		watch := time.AfterFunc(checkInterval, func() { enforceLimits(done) })
		result := evaluate(&r)
		watch.Stop()
		close(done)
		if err := results.Encode(result); err != nil {
			return err
		}
	}
}

// enforceLimits ends the process if it exceeds a limit before done is closed. A large allocation
// counts at once, before its pages are touched.
func enforceLimits(done <-chan struct{}) {
	deadline := time.Now().Add(timeLimit)
	memory := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	for {
		metrics.Read(memory)
		select {
		case <-done:
			return
		default:
		}
		if memory[0].Value.Uint64()+memory[1].Value.Uint64() > memoryLimit {
			os.Exit(exitMemory)
		}
		if time.Now().After(deadline) {
			os.Exit(exitTime)
		}
		time.Sleep(checkInterval)
	}
}
