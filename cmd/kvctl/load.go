package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/internal/dataset"
	"github.com/cambiumdb/cambium/internal/inspect"
)

// loadResult is the result of kvctl db load.
type loadResult struct {
	Op      string              `json:"op"`
	File    string              `json:"file"`
	Pairs   int64               `json:"pairs"`
	Bytes   int64               `json:"bytes"`             // total size of the keys and values
	Expired int64               `json:"expired,omitempty"` // pairs whose expiry time had passed
	Elapsed float64             `json:"seconds"`
	Writes  *inspect.WriteStats `json:"writes,omitempty"`
}

// WriteText implements inspect.Report.
func (l *loadResult) WriteText(w io.Writer, s inspect.Style) {
	fmt.Fprintf(w, "loaded %s pairs, %s, in %s\n", cli.Count(l.Pairs), cli.Bytes(l.Bytes), cli.Seconds(time.Duration(l.Elapsed*float64(time.Second))))
	if l.Expired > 0 {
		fmt.Fprintf(w, "%s of them had already expired; those keys are absent\n", cli.Count(l.Expired))
	}
	if l.Writes != nil {
		l.Writes.WriteText(w, s)
	}
}

func (a *app) loadCommand() *cobra.Command {
	var w writeFlags
	cmd := a.command("load FILE.jsonl[.zst]", "load key-value pairs from a JSON Lines file",
		`Each line is an object such as {"key": "..", "value": ".."}. Binary data goes into
key64 and value64 as base64. The optional field expires is an RFC 3339 time, and a pair
that has already expired leaves its key absent. Other fields are ignored. A file whose
name ends in .zst is decompressed. Creates the database if needed.

When the command succeeds, all pairs are durable regardless of --sync. If it fails or
is interrupted, the database contains a prefix of the file.`, 1,
		func(ctx context.Context, args []string) error {
			opts, err := w.options()
			if err != nil {
				return err
			}
			src, err := dataset.Open(args[0])
			if err != nil && isDir(args[0]) {
				return usagef("%w", err)
			}
			if err != nil {
				return err
			}
			defer src.Close()
			result := &loadResult{Op: "load", File: args[0]}
			bar := cli.NewProgress(a.stderr, "load", "pairs", 0)
			defer bar.Finish()
			err = a.withDBOptions(a.highestLimits(), true, func(db *engine.DB) error { return a.load(ctx, db, src, opts, bar, result) })
			bar.Finish()
			if err != nil {
				fmt.Fprintf(a.stderr, "load stopped; pairs stored so far: %s\n", cli.Count(result.Pairs))
				return err
			}
			return a.printer(false).Report(result)
		})
	a.dbFlag(cmd)
	w.bind(cmd, false)
	cmd.Flags().Lookup("sync").DefValue, w.sync = engine.SyncNone.String(), engine.SyncNone.String()
	cmd.ValidArgsFunction = nil
	return cmd
}

// load applies a batch as soon as it reaches either limit.
const (
	loadBatchPairs = 1000
	loadBatchBytes = 1 << 20
)

func (a *app) load(ctx context.Context, db *engine.DB, src dataset.Source, opts *engine.WriteOptions, bar *cli.Progress, result *loadResult) error {
	start := time.Now()
	b := db.NewBatch()
	pairs, bytes := int64(0), int64(0) // contents of b
	apply := func() error {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := db.Apply(b, opts); err != nil {
			return err
		}
		b.Reset()
		result.Pairs, result.Bytes = result.Pairs+pairs, result.Bytes+bytes
		bar.Add(pairs)
		bar.At(src.Position())
		pairs, bytes = 0, 0
		return nil
	}
	for {
		p, err := src.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			if e := apply(); e != nil {
				return e
			}
			return inputError(err)
		}
		b.PutExpiring(p.Key, p.Value, p.Expires)
		if !p.Expires.IsZero() && !p.Expires.After(time.Now()) {
			result.Expired++
		}
		pairs, bytes = pairs+1, bytes+int64(len(p.Key)+len(p.Value))
		if pairs == loadBatchPairs || bytes >= loadBatchBytes {
			if err := apply(); err != nil {
				return err
			}
		}
	}
	if err := apply(); err != nil {
		return err
	}
	if err := db.Flush(); err != nil {
		return err
	}
	result.Elapsed = time.Since(start).Seconds()
	result.Writes = inspect.NewWriteStats(db.Metrics().WriteStats)
	return nil
}

// inputError marks an error from the data set as a usage error, unless it is an I/O error.
func inputError(err error) error {
	var path *fs.PathError
	if errors.As(err, &path) {
		return err
	}
	return &statusError{code: exitUsage, err: err, suggestion: "fix the line and load the file again; pairs that are already stored are overwritten"}
}
