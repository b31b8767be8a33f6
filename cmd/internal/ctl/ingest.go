package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// ingestResult is the result of kvctl db ingest.
type ingestResult struct {
	Op      string              `json:"op"`
	Tables  int                 `json:"tables"`
	Linked  int                 `json:"linked"` // tables that are hard links to the input files
	Bytes   int64               `json:"bytes"`  // total size of the tables
	Elapsed float64             `json:"seconds"`
	Writes  *inspect.WriteStats `json:"writes,omitempty"`
}

// WriteText implements inspect.Report.
func (r *ingestResult) WriteText(w io.Writer, s inspect.Style) {
	fmt.Fprintf(w, "ingested %d tables, %s\n", r.Tables, cli.Bytes(r.Bytes))
	if r.Linked > 0 {
		fmt.Fprintf(w, "hard-linked %d of the input files: you may remove or rename them, but do not modify them\n", r.Linked)
	}
	if r.Writes != nil {
		r.Writes.WriteText(w, s)
	}
}

func (a *app) ingestCommand() *cobra.Command {
	cmd := a.command("ingest FILE...", "add table files to the database",
		"Adds sorted tables (.sst) as one atomic write that overrides existing data. If the tables\n"+
			"overlap, the later argument wins. Tables from engine.TableWriter or RocksDB's SstFileWriter\n"+
			`are hard-linked or copied, and other tables are rewritten. Creates the database if needed.
You may remove or rename an input file afterwards, but you must not modify it.`, -1,
		func(ctx context.Context, args []string) error {
			result := &ingestResult{Op: "ingest"}
			opts := a.engineOptions()
			opts.Events = &engine.Events{Ingested: func(i engine.IngestInfo) {
				result.Tables, result.Linked, result.Bytes, result.Elapsed = i.Tables, i.Linked, i.Bytes, i.Duration.Seconds()
			}}
			err := a.withFamily(opts, true, func(db *engine.DB, f *engine.Family) error {
				// Closing the database cancels the ingest.
				stop := context.AfterFunc(ctx, func() { _ = db.Close() })
				defer stop()
				err := f.Ingest(args...)
				result.Writes = inspect.NewWriteStats(db.Metrics().WriteStats)
				if errors.Is(err, engine.ErrCorruption) {
					return &statusError{code: exitCorruption, err: err, suggestion: "run kvctl sst verify FILE to locate the damage; no table was ingested"}
				}
				return err
			})
			if err != nil {
				return err
			}
			return a.printer(false).Report(result)
		})
	a.dataFlags(cmd)
	cmd.ValidArgsFunction = nil
	return cmd
}
