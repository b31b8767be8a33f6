// Command kvbench benchmarks storage engines and clusters. It reports throughput, latency and write
// amplification by cause. Packages perf and perf/cluster implement the measurements.
//
//	kvbench run fillrandom,readrandom --keys 1000000 --value-size 1000
//	kvbench load packages.jsonl.zst
//	kvbench writeamp --keys 2000000 --value-size 500 --memtable 4MiB --compression none
//
// Exit codes:
//
//	0  success
//	1  the measurement failed or was interrupted, or a check failed
//	2  usage error
//	5  corruption
//	6  another process has locked the directory
//
// The checks detect wrong values, and engine write counters that differ from the kernel's by more
// than 3%.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

func main() {
	// Treat a closed standard output (as with "| head") and a terminal hangup like an interrupt, so
	// that temporary files are still removed.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	ctx, cancel := context.WithCancel(ctx)
	broken := make(chan os.Signal, 1)
	signal.Notify(broken, syscall.SIGPIPE)
	go func() {
		for range broken {
			if cli.IsBrokenPipe(os.Stdout) { // SIGPIPE may also come from a killed server's socket
				cancel()
			}
		}
	}()
	code := run(ctx, os.Args[1:])
	cancel()
	stop()
	os.Exit(code)
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, args []string) int {
	parsed := false
	root := rootCommand(&parsed)
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	if ctx.Err() != nil && (err == nil || errors.Is(err, context.Canceled)) {
		err = errors.New("interrupted")
	}
	if err == nil {
		return 0
	}
	fmt.Fprintln(os.Stderr, "kvbench:", err)
	if !parsed {
		fmt.Fprintln(os.Stderr, "try: kvbench --help")
		return 2
	}
	return exitCode(err)
}

func exitCode(err error) int {
	var usage *cli.UsageError
	switch {
	case errors.As(err, &usage):
		return 2
	case errors.Is(err, engine.ErrCorruption):
		return 5
	case errors.Is(err, engine.ErrLocked):
		return 6
	}
	return 1
}
