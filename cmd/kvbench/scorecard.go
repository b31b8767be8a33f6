package main

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cambiumdb/cambium/perf"
)

// setupFlags defines the flags that scorecard and growth share, and returns the value of --scale.
func setupFlags(f *pflag.FlagSet, c *perf.Command) *float64 {
	f.StringVar(&c.Config.Engine, "engine", perf.ScorecardEngines, "cambium, followed by the comma-separated engines to compare it with")
	f.IntVar(&c.Runs, "runs", c.Runs, "number of rounds; the median is reported")
	peerCacheFlag(f, c)
	profileFlag(f, c)
	outputFlags(f, c)
	return f.Float64("scale", 1, "multiply the keys, memory and durations by this fraction, for a quick check")
}

func scorecardCommand(parsed *bool) *cobra.Command {
	c := perf.NewCommand()
	c.Runs = 3
	cmd := &cobra.Command{
		Use:   "scorecard [ROW[,ROW..]]",
		Short: "compare cambium with the best peer on fixed workloads, and check the targets",
		Long: "Measures the given rows, or all of them. Every engine runs under the same memory\n" +
			"limit, and the engines alternate within each round. The rows are:\n" +
			formatHelp(perf.ScorecardHelp()),
		Example: "  kvbench scorecard\n" +
			"  kvbench scorecard reads,scans --engine cambium --runs 1 --profile profiles\n" +
			"  kvbench scorecard --scale 0.01 --runs 1",
	}
	scale := setupFlags(cmd.Flags(), c)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		*parsed = true
		return c.Scorecard(cmd.Context(), *scale, args...)
	}
	return cmd
}

func growthCommand(parsed *bool) *cobra.Command {
	c := perf.NewCommand()
	cmd := &cobra.Command{
		Use:   "growth [SIZE[,SIZE..]]",
		Short: "measure loads and reads as the data outgrows the memory",
		Long: `Loads data in random order under a memory limit of 1 GiB, and then reads random
keys. The sizes are 1GiB, 4GiB, 16GiB and metadata. In the last, cambium's filters
and indexes exceed its block cache. Without arguments, all sizes run.`,
		Example: "  kvbench growth --svg growth.svg\n  kvbench growth metadata --engine cambium",
	}
	scale := setupFlags(cmd.Flags(), c)
	cmd.Flags().StringVar(&c.SVG, "svg", c.SVG, "write a chart of the results to this file")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		*parsed = true
		return c.Growth(cmd.Context(), *scale, args...)
	}
	return cmd
}
