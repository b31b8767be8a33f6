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
// Package cmd/internal/ctl implements the commands. This package adds the importer and the S3
// client.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/cambiumdb/cambium/cmd/internal/ctl"
	"github.com/cambiumdb/cambium/cmd/kvctl/internal/importer"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := ctl.Run(ctx, os.Args[1:], ctl.Options{Stdout: os.Stdout, Stderr: os.Stderr, Import: importer.Import, OpenS3: openS3})
	stop()
	os.Exit(code)
}
