package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/bulkdelete"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

func (a *app) onlineDelCommand() *cobra.Command {
	var w putFlags
	var prefix string
	yes := false
	cmd := a.command("del (KEY | --prefix P)", "delete a key, or all keys with a prefix, from a cluster",
		`Succeeds even if the key does not exist. --context has the same meaning as for kvctl put.

With --prefix, scans the namespace and deletes each key that starts with P. It first
asks for a confirmation, unless --yes is set. The deletion is not atomic, and keeps
writes made after the scan. After a failure, run the same command again. The scan can
miss a key that only a fallback node or a minority of the replicas has. Delete a split
counter with kvctl counter del instead.`, 1,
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
	scan := client.ScanOptions{Prefix: prefix}
	if level.Consistency == client.All {
		scan.Level.Consistency = client.All
	}
	return a.withClient(ctx, func(c *client.Client) error {
		list, err := bulkdelete.Scan(ctx, c, scan)
		if err != nil {
			return err
		}
		defer list.Close()
		if !confirmed {
			question := fmt.Sprintf("Keys that start with %q %s, in cluster %s: %s\nDelete them?",
				prefix, a.describeNamespace(), c.ClusterID(), cli.Count(list.Keys))
			if err := a.confirm(ctx, question); err != nil {
				return err
			}
		}
		n, err := a.deleteListed(ctx, c, list, level)
		if err != nil {
			fmt.Fprintf(a.stderr, "warning: stopped after deleting at least %s of the keys; run the command again to finish\n", cli.Count(n))
			return err
		}
		return afterWrite(a.printer(false).Report(&deletedPrefix{"del", n, a.describeNamespace()}))
	})
}

func (a *app) describeNamespace() string {
	if a.conn.namespace == "" {
		return "outside any namespace"
	}
	return "in namespace " + a.conn.namespace
}

// isLastWriteWins reports whether the namespace ignores the context of an eventual delete.
func (a *app) isLastWriteWins(ctx context.Context, c *client.Client) (lastWriteWins bool, err error) {
	err = a.callCluster(ctx, c, a.conn.timeout, func(ctx context.Context, cluster api.ClusterClient, node string) error {
		ring, err := cluster.Ring(ctx, &api.RingRequest{})
		lastWriteWins = slices.ContainsFunc(ring.GetNamespaces(), func(n *api.Namespace) bool {
			return n.Name == a.conn.namespace && n.Resolver == "last-write-wins"
		})
		return wrapCallError("del", node, err)
	})
	return lastWriteWins, err
}

// deleteListed deletes the versions in list, and returns the number of successful deletes.
func (a *app) deleteListed(ctx context.Context, c *client.Client, list *bulkdelete.List, level client.Level) (deleted int64, _ error) {
	lastWriteWins, err := a.isLastWriteWins(ctx, c)
	if err != nil {
		return 0, err
	}
	bar := cli.NewProgress(a.stderr, "delete", "keys", list.Keys)
	defer bar.Finish()
	err = list.Delete(ctx, bulkdelete.Options{Level: level, LastWriteWins: lastWriteWins, OnDelete: func(p *client.Put) {
		a.warnFallbacks(p.Acknowledged, fallbackWrite)
		deleted++
		bar.Add(1)
	}})
	return deleted, err
}
