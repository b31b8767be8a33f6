package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/internal/inspect"
)

func (a *app) onlineDelCommand() *cobra.Command {
	var w putFlags
	var prefix string
	yes := false
	cmd := a.command("del (KEY | --prefix P)", "delete a key, or all keys with a prefix, from a cluster",
		`Deletes the key. Succeeds even if the key does not exist. --context has the same
meaning as for kvctl put.

With --prefix, scans the namespace and deletes each key that starts with P. It first
asks for a confirmation, unless --yes is set. The deletion is not atomic, and may miss
keys that are written meanwhile. After a failure, run the same command again.`, 1,
		func(ctx context.Context, args []string) error {
			o, err := w.options()
			if err != nil {
				return err
			}
			if len(args) == 0 {
				return a.deletePrefix(ctx, prefix, o.Level, yes)
			}
			key, err := a.parseKey(args[0])
			if err != nil {
				return err
			}
			return a.writeOnline(ctx, &w, o.Level, "del", key, func(c *client.Client) (*client.Put, error) {
				return c.Delete(ctx, key, client.DeleteOptions{
					Level: o.Level, Context: o.Context, Ticket: o.Ticket, OpID: o.OpID, Retried: o.Retried, Since: o.Since,
				})
			})
		})
	oneKey := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		switch {
		case !cmd.Flags().Changed("prefix") && yes:
			return errors.New("kvctl del: --yes applies only to --prefix")
		case !cmd.Flags().Changed("prefix"):
			return oneKey(cmd, args)
		case len(args) > 0:
			return errors.New("kvctl del: got both a key and --prefix, want one of them")
		}
		return nil
	}
	a.hexFlag(cmd.Flags())
	w.bind(cmd)
	cmd.Flags().StringVar(&prefix, "prefix", "", "delete all keys that start with this prefix")
	cmd.Flags().BoolVar(&yes, "yes", false, "with --prefix, do not ask for a confirmation")
	for _, flag := range []string{"context", "ticket", "op", "since", "trace", "write"} {
		cmd.MarkFlagsMutuallyExclusive("prefix", flag)
	}
	return cmd
}

// deletedPrefix is the result of kvctl del --prefix.
type deletedPrefix struct {
	Op      string `json:"op"`
	Deleted int64  `json:"deleted"`
	place   string // see describeNamespace
}

// WriteText implements inspect.Report.
func (d *deletedPrefix) WriteText(w io.Writer, _ inspect.Style) {
	fmt.Fprintf(w, "keys deleted %s: %s\n", d.place, cli.Count(d.Deleted))
}

func (a *app) deletePrefix(ctx context.Context, arg string, level client.Level, confirmed bool) error {
	prefix, err := a.parseBytes("--prefix", arg)
	switch {
	case err != nil:
		return err
	case len(prefix) == 0: // an unset shell variable must not empty the cluster
		return usagef("--prefix is empty, which would delete every key")
	case level.Consistency == client.One:
		return usagef("--prefix needs at least --consistency quorum, because a delete at one can leave the value as a sibling")
	}
	if err := checkConfirmable("--prefix", confirmed); err != nil {
		return err
	}
	// A scan of fewer than a majority of the replicas could miss acknowledged writes.
	scan := client.ScanOptions{Prefix: prefix, KeysOnly: true}
	if level.Consistency == client.All {
		scan.Level.Consistency = client.All
	}
	return a.withClient(ctx, func(c *client.Client) error {
		if !confirmed {
			if err := a.confirmDeletion(ctx, c, scan); err != nil {
				return err
			}
		}
		n, err := a.deleteScanned(ctx, c, scan, level)
		if err != nil {
			fmt.Fprintf(a.stderr, "warning: stopped after deleting at least %s of the keys; run the command again to finish\n", cli.Count(n))
			return err
		}
		return a.printer(false).Report(&deletedPrefix{"del", n, a.describeNamespace()})
	})
}

func (a *app) describeNamespace() string {
	if a.conn.namespace == "" {
		return "outside any namespace"
	}
	return "in namespace " + a.conn.namespace
}

// confirmDeletion counts the keys of a scan, and returns an error unless the user agrees to delete
// them.
func (a *app) confirmDeletion(ctx context.Context, c *client.Client, scan client.ScanOptions) error {
	n := int64(0)
	if err := c.Scan(ctx, scan, func(*client.Item) error {
		n++
		return nil
	}); err != nil {
		return err
	}
	return a.confirm(ctx, fmt.Sprintf("Keys that start with %q %s, in cluster %s: %s\nDelete them?",
		scan.Prefix, a.describeNamespace(), c.ClusterID(), cli.Count(n)))
}

// deleteConcurrency is the number of deletes in flight. They share fsyncs.
const deleteConcurrency = 64

// deleteScanned deletes the keys of a scan, and returns the number of successful deletes.
func (a *app) deleteScanned(ctx context.Context, c *client.Client, scan client.ScanOptions, level client.Level) (deleted int64, _ error) {
	bar := cli.NewProgress(a.stderr, "delete", "keys", 0)
	defer bar.Finish()
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(deleteConcurrency)
	var mu sync.Mutex // guards deleted and the warning
	scanErr := c.Scan(ctx, scan, func(item *client.Item) error {
		g.Go(func() error {
			p, err := c.Delete(ctx, item.Key, client.DeleteOptions{Level: level})
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			a.warnFallbacks(p.Acknowledged, fallbackWrite)
			deleted++
			bar.Add(1)
			return nil
		})
		return ctx.Err()
	})
	err := g.Wait()
	return deleted, cmp.Or(err, scanErr)
}
