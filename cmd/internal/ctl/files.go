package ctl

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// fileCommand returns a command whose only argument is the path of a file.
func (a *app) fileCommand(use, short, long string, do func(ctx context.Context, args []string) error) *cobra.Command {
	cmd := a.command(use, short, long, 1, func(ctx context.Context, args []string) error {
		if isDir(args[0]) {
			return usagef("%s is a directory, want a file", args[0])
		}
		return do(ctx, args)
	})
	cmd.ValidArgsFunction = nil
	return cmd
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func (a *app) sstDumpCommand() *cobra.Command {
	var from, to string
	var limit int
	var entries, blocks, full bool
	cmd := a.fileCommand("dump FILE", "print the metadata and entries of a table",
		"Prints the footer, index, filter, properties and range tombstones. --blocks adds the data\nblocks, and --entries adds the entries.",
		func(_ context.Context, args []string) error {
			if limit < 0 {
				return usagef("--limit %d: want a positive number, or 0 for no limit", limit)
			}
			bounds, err := a.iterOptions(scanFlags{from: from, to: to})
			if err != nil {
				return err
			}
			t, err := inspect.OpenTable(args[0])
			if err != nil {
				return err
			}
			defer t.Close()
			report, damage := t.Describe(blocks)
			p := a.printer(full)
			if !entries {
				if err := p.Report(report); err != nil {
					return err
				}
				return damage
			}
			p.Field("table", report)
			p.BeginList("entries")
			err = t.Entries(inspect.Range{From: bounds.Lower, To: bounds.Upper, Limit: limit}, func(e *inspect.Entry) error { return p.Item(e) })
			if err == nil {
				err = damage
			}
			return p.Close(err)
		})
	a.hexFlag(cmd.Flags())
	f := cmd.Flags()
	f.BoolVar(&entries, "entries", false, "print every entry as KEY#SEQUENCE,KIND => VALUE")
	f.BoolVar(&blocks, "blocks", false, "list the data blocks")
	f.BoolVar(&full, "full", false, "do not truncate long values")
	f.StringVar(&from, "from", "", "with --entries, start at this key (inclusive)")
	f.StringVar(&to, "to", "", "with --entries, stop at this key (exclusive)")
	f.IntVar(&limit, "limit", 0, "print at most this many entries (0: no limit)")
	return cmd
}

func (a *app) sstVerifyCommand() *cobra.Command {
	return a.fileCommand("verify FILE", "check a table for corruption",
		"Reads the whole table. Verifies checksums, key order and entry counts, and that the filter\nmatches every key.",
		func(ctx context.Context, args []string) error {
			check, err := inspect.VerifyTable(ctx, args[0])
			if check.Size > 0 || err == nil {
				e := a.printer(false).Report(check)
				if err == nil {
					err = e
				}
			}
			return err
		})
}

func (a *app) walDumpCommand() *cobra.Command {
	full := false
	cmd := a.fileCommand("dump FILE", "print the records of a write-ahead log",
		"Prints each record with its operations, and then a summary. An incomplete last record (a\n"+
			`torn tail) is normal after a crash. Damage to data that had been synced is corruption.
A column family is shown by its ID, which kvctl db info lists.`,
		func(_ context.Context, args []string) error {
			p := a.printer(full)
			p.BeginList("records")
			sum, err := inspect.DumpLog(args[0], func(r *inspect.LogRecord) error { return p.Item(r) })
			if sum == nil {
				return err
			}
			p.EndList()
			p.Field("log", sum)
			if err = p.Close(err); err == nil && sum.Records == 0 && sum.State == inspect.EndTorn {
				fmt.Fprintf(a.stderr, "no record could be read: is %s a write-ahead log?\n", args[0])
			}
			return err
		})
	a.hexFlag(cmd.Flags())
	cmd.Flags().BoolVar(&full, "full", false, "do not truncate long values")
	return cmd
}

func (a *app) manifestDumpCommand() *cobra.Command {
	cmd := a.fileCommand("dump FILE", "print the edits of a manifest and the resulting LSM tree", "",
		func(_ context.Context, args []string) error {
			p := a.printer(false)
			p.BeginList("edits")
			sum, err := inspect.DumpManifest(args[0], func(e *inspect.Edit) error { return p.Item(e) })
			if sum == nil {
				return err
			}
			p.EndList()
			p.Field("manifest", sum)
			if err = p.Close(err); err == nil && sum.Edits == 0 && sum.State == inspect.EndTorn {
				fmt.Fprintf(a.stderr, "no edit could be read: is %s a manifest?\n", args[0])
			}
			return err
		})
	a.hexFlag(cmd.Flags())
	return cmd
}
