package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// loadResult is the result of kvctl load and kvctl db load.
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

const loadFormatHelp = `Each line is an object such as {"key": "..", "value": ".."}. Binary data goes into
key64 and value64 as base64. The optional field expires is an RFC 3339 time, and a pair
that has already expired leaves its key absent. Other fields are ignored. If several
lines have the same key, the last one wins. A file whose name ends in .zst is
decompressed. The name - reads stdin, which may also be compressed.

`

func (a *app) loadCommand() *cobra.Command {
	var w writeFlags
	cmd := a.command("load FILE.jsonl[.zst]", "load key-value pairs from a JSON Lines file",
		loadFormatHelp+`Creates the database if needed. When the command succeeds, all pairs are durable
regardless of --sync. If it fails or is interrupted, the database contains a prefix of
the file.`, 1,
		func(ctx context.Context, args []string) error {
			opts, err := w.options()
			if err != nil {
				return err
			}
			return a.withLoader(ctx, args[0], func(l *loader) error {
				return a.withFamily(a.highestLimits(), true, func(db *engine.DB, f *engine.Family) error { return l.loadDB(ctx, db, f, opts) })
			})
		})
	a.dataFlags(cmd)
	w.bind(cmd, false)
	cmd.Flags().Lookup("sync").DefValue, w.sync = engine.SyncNone.String(), engine.SyncNone.String()
	cmd.ValidArgsFunction = nil
	return cmd
}

// loader reads a data set in batches and keeps track of the progress.
type loader struct {
	name   string // of the file, for errors
	src    dataset.Source
	bar    *cli.Progress
	result loadResult
}

// withLoader opens the data set at path, calls do and prints the result.
func (a *app) withLoader(ctx context.Context, path string, do func(l *loader) error) (err error) {
	l := &loader{name: path, result: loadResult{Op: "load", File: path}}
	if path == "-" {
		l.name = "stdin"
		l.src, err = dataset.Read(l.name, cli.Interruptible(ctx, os.Stdin))
	} else {
		l.src, err = dataset.Open(path)
	}
	if err != nil && isDir(path) {
		return usagef("%w", err)
	}
	if err != nil {
		return err
	}
	defer l.src.Close()
	start := time.Now()
	l.bar = cli.NewProgress(a.stderr, "load", "pairs", 0)
	err = do(l)
	l.bar.Finish()
	if err != nil {
		fmt.Fprintf(a.stderr, "load stopped; pairs stored so far: %s\n", cli.Count(l.result.Pairs))
		return err
	}
	l.result.Elapsed = time.Since(start).Seconds()
	return afterWrite(a.printer(false).Report(&l.result))
}

// A batch ends as soon as it reaches either limit.
const (
	loadBatchPairs = 1000
	loadBatchBytes = 1 << 20
)

// run passes the data set to store, one batch at a time. If a line is malformed, or if check
// rejects its pair, run stores the lines before it and returns an error. check may be nil.
func (l *loader) run(ctx context.Context, check func(dataset.Pair) error, store func([]dataset.Pair) error) error {
	for {
		batch, bytes, readErr := l.readBatch(check)
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := store(batch); err != nil {
			return err
		}
		l.result.Pairs, l.result.Bytes = l.result.Pairs+int64(len(batch)), l.result.Bytes+bytes
		now := time.Now()
		for _, p := range batch {
			if !p.Expires.IsZero() && !p.Expires.After(now) {
				l.result.Expired++
			}
		}
		l.bar.Add(int64(len(batch)))
		l.bar.At(l.src.Position())
		if readErr == io.EOF {
			return nil
		}
		if readErr != nil {
			return inputError(readErr)
		}
	}
}

// readBatch returns the next pairs and their size. They are valid even if err is not nil.
func (l *loader) readBatch(check func(dataset.Pair) error) (batch []dataset.Pair, bytes int64, err error) {
	for len(batch) < loadBatchPairs && bytes < loadBatchBytes {
		p, err := l.src.Next()
		if err == nil && check != nil {
			err = l.atLine(p, check(p))
		}
		if err != nil {
			return batch, bytes, err
		}
		batch, bytes = append(batch, p), bytes+int64(len(p.Key)+len(p.Value))
	}
	return batch, bytes, nil
}

// atLine adds the file and the line of p to err, unless err is nil.
func (l *loader) atLine(p dataset.Pair, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: line %d: %w", l.name, p.Line, err)
}

// loadDB stores the data set in the column family f of db, and flushes it.
func (l *loader) loadDB(ctx context.Context, db *engine.DB, f *engine.Family, opts *engine.WriteOptions) error {
	b := db.NewBatch()
	err := l.run(ctx, nil, func(batch []dataset.Pair) error {
		b.Reset()
		for _, p := range batch {
			b.In(f).PutExpiring(p.Key, p.Value, p.Expires)
		}
		return db.Apply(b, opts)
	})
	if err != nil {
		return err
	}
	if err := db.Flush(); err != nil {
		return err
	}
	l.result.Writes = inspect.NewWriteStats(db.Metrics().WriteStats)
	return nil
}

// inputError marks an error from the data set as a usage error, unless it is an I/O error.
func inputError(err error) error {
	if _, ok := errors.AsType[*fs.PathError](err); ok {
		return err
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return &statusError{code: exitUsage, err: err, suggestion: "the file is truncated; load a complete copy"}
	}
	return &statusError{code: exitUsage, err: err, suggestion: "fix the line and load the file again; pairs that are already stored are overwritten"}
}
