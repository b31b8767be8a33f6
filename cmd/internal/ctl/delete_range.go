package ctl

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// deleteRangeResult is the result of kvctl db del-range. It has no text output.
type deleteRangeResult struct {
	Op   string       `json:"op"`
	From inspect.Key  `json:"from"`
	To   *inspect.Key `json:"to,omitempty"` // nil if the range has no end
	OK   bool         `json:"ok"`
}

// WriteText writes nothing.
func (*deleteRangeResult) WriteText(io.Writer, inspect.Style) {}

func (a *app) deleteRangeCommand() *cobra.Command {
	var w writeFlags
	var from, to string
	all := false
	cmd := a.command("del-range ([--from K] [--to K] | --all)", "delete a range of keys",
		`Atomically deletes the keys from --from up to but not including --to. Without --from the
range starts at the first key, and without --to it includes the last key. Deleting every
key requires --all.`, 0,
		func(_ context.Context, _ []string) error {
			lo, err := a.parseBytes("--from", from)
			if err != nil {
				return err
			}
			result := &deleteRangeResult{Op: "del-range", From: inspect.NewKey(lo), OK: true}
			if !w.flags.Changed("from") {
				lo = nil // with a comparator, the empty key need not be the first
			}
			var hi []byte
			if w.flags.Changed("to") {
				if hi, err = a.parseBytes("--to", to); err != nil {
					return err
				}
				end := inspect.NewKey(hi)
				result.To = &end
			}
			// An unset shell variable in --from must not empty the database.
			if len(lo) == 0 && hi == nil && !all {
				return usagef("the range includes every key: pass --from or --to, or --all to delete everything")
			}
			opts, err := w.options()
			if err != nil {
				return err
			}
			err = a.withFamily(a.highestLimits(), false, func(db *engine.DB, f *engine.Family) error {
				a.noteOtherFamilies(db)
				return f.DeleteRange(lo, hi, opts)
			})
			if err != nil {
				return err
			}
			return a.printer(false).Report(result)
		})
	a.dataFlags(cmd)
	a.hexFlag(cmd.Flags())
	w.bind(cmd, false)
	cmd.Flags().StringVar(&from, "from", "", "start of the key range (inclusive)")
	cmd.Flags().StringVar(&to, "to", "", "end of the key range (exclusive); '' is the empty key, not an open end")
	cmd.Flags().BoolVar(&all, "all", false, "delete every key of the column family")
	cmd.MarkFlagsMutuallyExclusive("all", "from")
	cmd.MarkFlagsMutuallyExclusive("all", "to")
	return cmd
}
