package main

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/cmd/kvnode/internal/demo"
)

// demoError is the exit code of a demo that has already printed its error.
type demoError int

func (e demoError) Error() string { return fmt.Sprintf("exit code %d", int(e)) }

func demoCommand() *cobra.Command {
	opts := demo.Options{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}
	var script string
	c := &cobra.Command{
		Use:   "demo",
		Short: "run a local cluster with an interactive shell, a script or a guided tour",
		Long: `Starts each node as a separate process on a free loopback port, and stops the nodes
on exit. In a terminal, the demo opens a shell that runs kvctl's commands, kills
nodes and partitions the network; \help lists its commands. With --exec, it runs
the given shell statements. Outside a terminal, or with --tour, it runs a guided tour.
The demo also prints the address of a web console, which can kill and partition nodes.

  kvnode demo --exec 'put a 1; \kill 3; put a 2; \start 3; \wait; get a --at 3'

With --exec, watch and top run until the demo is interrupted. top --once prints one sample.

Exit codes with --exec: 0 success; 1 key not found, or compare-and-swap failed;
2 usage error; 3 unavailable; 4 outcome unknown; 130 interrupted.`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if c.Flags().Changed("exec") {
				opts.Exec = &script
			}
			if opts.Executable, err = os.Executable(); err != nil {
				return err
			}
			if code := demo.Run(c.Context(), opts); code != 0 {
				return demoError(code)
			}
			return nil
		},
	}
	f := c.Flags()
	f.IntVar(&opts.Count, "nodes", 0, fmt.Sprintf("number of nodes, 1 to %d (default: the number already in --dir, or 3)", demo.MaxNodes))
	f.StringVar(&opts.Dir, "dir", "", "directory for the nodes' data and logs (default: a temporary directory, removed on exit)")
	f.StringVar(&script, "exec", "", "run these shell statements, stopping at the first failure")
	f.BoolVar(&opts.KeepGoing, "keep-going", false, "continue after a statement fails")
	f.BoolVar(&opts.Tour, "tour", false, "run the guided tour, then open the shell if in a terminal")
	f.BoolVar(&opts.Serve, "serve", false, "keep the cluster running without a shell, until it is interrupted")
	return c
}
