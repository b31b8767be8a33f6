package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/cmd/internal/importspec"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// importResult is the result of kvctl db import.
type importResult struct {
	Op string `json:"op"`
	*importspec.Result
	Elapsed float64 `json:"seconds"`
}

// WriteText implements inspect.Report.
func (r *importResult) WriteText(w io.Writer, _ inspect.Style) {
	source := r.Source
	if r.Backup != 0 {
		source = fmt.Sprintf("backup %d of %s", r.Backup, source)
	}
	outcome := "imported and verified"
	if r.MayBeIncomplete {
		outcome = "imported"
	}
	fmt.Fprintf(w, "%s %s pairs, %s, from %s in %s\n", outcome,
		cli.Count(r.Pairs), cli.Bytes(r.Bytes), source, cli.Seconds(time.Duration(r.Elapsed*float64(time.Second))))
	if r.Expiring > 0 {
		fmt.Fprintf(w, "pairs with a TTL: %s\n", cli.Count(r.Expiring))
	}
	if len(r.Families) > 1 {
		fmt.Fprintf(w, "column families: %d; kvctl db families lists them\n", len(r.Families))
	}
	if !r.MayBeIncomplete && len(r.Warnings) > 0 {
		fmt.Fprintf(w, "warnings: %d; read them before you delete the source\n", len(r.Warnings))
	}
}

var errIncompleteImport = &statusError{
	code:       exitCorruption,
	err:        errors.New("the import may be incomplete, because the source seems to have lost files or manifest records"),
	suggestion: "read the warnings, and keep the source until you have checked the new database",
}

const importHelp = `Creates the database --db, which must be empty or not exist, from a database of LevelDB,
goleveldb, Pebble, Badger, bbolt, RocksDB or Cambium, or from a directory of RocksDB's
BackupEngine. Then reads both again and compares every pair.

The source is never modified, and no process may have it open for writing. Warnings list
the data that could not be carried over. After an interruption, run the same command again.
The source need not have been closed cleanly, because the writes in its WAL are imported too.

  LevelDB   Refuses a custom comparator, and compression other than Snappy.
  Pebble    Reads v1 and v2, and applies the operands of the default merger. Leaves out range
            keys. Refuses a custom comparer, the operands of a custom merger and a separate
            WAL directory.
  Badger    Reads v3 and v4, and imports the newest version of each key with its expiry time.
            Leaves out UserMeta. Refuses encryption and unmerged operands. The value logs must
            be in the source directory.
  bbolt     Imports each bucket as a column family, and the bucket default as the default
            family. A nested bucket is named by its path, as in users/by-email. In a bucket's
            name, /, % and unprintable bytes become %XX. Leaves out the sequence numbers of
            buckets.
  RocksDB   Copies the files, and refuses the features that the engine cannot read. Checks the
            files of a backup against its checksums.

A refused source exits with 3, and a damaged one with 5. If the source seems to have lost
files, import creates the database but also exits with 5. Some damage cannot be detected,
such as a deleted WAL file or a changed value in bbolt. Keep the source until you have
checked the data.`

func (a *app) importCommand() *cobra.Command {
	var from string
	var opts importspec.Options
	cmd := a.command("import", "create a database from another storage engine's files", importHelp, 0,
		func(ctx context.Context, _ []string) error {
			if from == "" {
				return usagef("--from is empty: want the directory or the file of a database")
			}
			opts.Logger = a.engineOptions().Logger
			opts.AcceptForeignMerges = a.acceptForeignMerges
			opts.StartPhase = func(phase, unit string, total int64) *cli.Progress {
				return cli.NewProgress(a.stderr, phase, unit, total)
			}
			start := time.Now()
			result, err := a.importDB(ctx, from, a.db, opts)
			if err != nil {
				return a.suggestForImport(err)
			}
			for _, warning := range result.Warnings {
				fmt.Fprintln(a.stderr, "warning:", warning)
			}
			err = a.printer(false).Report(&importResult{Op: "import", Result: result, Elapsed: time.Since(start).Seconds()})
			if err == nil && result.MayBeIncomplete {
				err = errIncompleteImport
			}
			return err
		})
	a.dbFlag(cmd)
	cmd.Flags().StringVar(&from, "from", "", "directory of the source, or a bbolt file")
	cmd.Flags().IntVar(&opts.Backup, "backup", 0, "import this backup of a BackupEngine directory (default: the latest)")
	requireFlag(cmd, "from")
	return cmd
}

// suggestForImport replaces the usual next steps, which concern the database in --db.
func (a *app) suggestForImport(err error) error {
	switch {
	case errors.Is(err, engine.ErrLocked):
		return &statusError{code: exitLocked, err: err}
	case errors.Is(err, engine.ErrCorruption):
		return &statusError{
			code:       exitCorruption,
			err:        err,
			suggestion: "nothing was imported; repair a copy of the source with its own engine, or import a backup",
		}
	case errors.Is(err, engine.ErrUnsupported):
		return &statusError{code: exitUnavailable, err: err, suggestion: "export the pairs with the source's own program, and store them with kvctl db load"}
	}
	return suggestForFullTarget(err, a.db)
}
