// Package ctl implements the commands of kvctl.
//
//	code := ctl.Run(ctx, os.Args[1:], ctl.Options{Stdout: os.Stdout, Stderr: os.Stderr, ...})
//
// It only parses arguments and formats results. Package engine accesses databases,
// internal/tool/inspect describes their files, and distrib/client talks to clusters.
//
// Calls of Run share no state and may be concurrent.
package ctl

import (
	"context"
	"os"

	"github.com/cambiumdb/cambium/cmd/internal/backup"
	"github.com/cambiumdb/cambium/cmd/internal/importspec"
)

// ImportFunc creates a database in the directory to from the files of another storage engine.
type ImportFunc func(ctx context.Context, from, to string, opts importspec.Options) (*importspec.Result, error)

// OpenS3Func returns the store at BUCKET/PREFIX. endpoint is the value of --s3-endpoint. An error
// means that an argument is invalid.
type OpenS3Func func(location, endpoint string) (backup.Store, error)

// Options configures Run.
type Options struct {
	Stdout, Stderr *os.File

	// Import and OpenS3 need large libraries, so the program supplies them.
	Import ImportFunc
	OpenS3 OpenS3Func
}

// Run executes one command line, without the program's name, and returns the exit code.
func Run(ctx context.Context, args []string, o Options) int {
	a := &app{stdout: o.Stdout, stderr: o.Stderr, importDB: o.Import, openS3: o.OpenS3}
	return a.run(ctx, args)
}
