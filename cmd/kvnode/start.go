package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/node"
)

// drainTimeout is how long a node that is told to stop lets work under way go on.
const drainTimeout = 15 * time.Second

func startCommand() *cobra.Command {
	withParent := false
	c := &cobra.Command{
		Use:   "start --name NAME --dir DIR --listen HOST:PORT [--join HOST:PORT,..]",
		Short: "run a node until SIGTERM",
		Long: `Runs a node until SIGTERM or an interrupt, which let work under way end.

Without --join a node with an empty directory founds a cluster; with it the node
joins the one that the nodes at these addresses belong to. A node comes back with
its directory alone. Settings may stand in a file and in the environment too:
kvnode config init shows all. Once the node serves it prints one line to standard
output:

  ready name=n1 grpc=127.0.0.1:7800 http=127.0.0.1:7801 cluster=5e0f..`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := node.LoadConfig(c.Flags(), os.Environ())
			if err != nil {
				return err
			}
			ctx := c.Context()
			if withParent {
				ctx = untilEOF(ctx, os.Stdin)
			}
			return start(ctx, cfg)
		},
	}
	node.AddFlags(c.Flags())
	c.Flags().BoolVar(&withParent, "with-parent", false, "stop when standard input ends, as it does with the process that started this one")
	return c
}

// untilEOF is a context that also ends when there is no more to read.
func untilEOF(ctx context.Context, r io.Reader) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		_, _ = io.Copy(io.Discard, r) // an error is an end too
		cancel()
	}()
	return ctx
}

// start runs a node until ctx ends.
func start(ctx context.Context, cfg node.Config) error {
	n, err := node.Start(ctx, cfg)
	if err != nil {
		if ctx.Err() != nil {
			return nil // told to stop before it served
		}
		return err
	}
	fmt.Printf("ready name=%s grpc=%s http=%s cluster=%s\n", cfg.Name, n.Addr(), n.HTTPAddr(), n.ClusterID())
	<-ctx.Done()
	cfg.Logger.Info("node stops", "node", cfg.Name)
	drain, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	return n.Close(drain)
}
