// Command kvctl inspects and modifies local Cambium databases, and reads, writes and administers
// clusters.
//
//	kvctl db load --db data packages.jsonl.zst
//	kvctl db put --db data user:1 Ada --ttl 30s
//	kvctl db scan --db data --from user: --limit 10 -o jsonl
//	kvctl sst dump data/000012.sst --entries
//	kvctl --endpoint 10.0.0.1:7800 get user:1
//
// Results go to stdout. Errors, warnings and progress go to stderr. docs/reference/kvctl.md
// describes the commands, output formats and exit codes.
//
// The command only parses arguments and formats results. Package engine accesses databases,
// internal/tool/inspect describes their files, and distrib/client talks to clusters.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	a := &app{stdout: os.Stdout, stderr: os.Stderr}
	code := a.run(ctx, os.Args[1:])
	stop()
	os.Exit(code)
}
