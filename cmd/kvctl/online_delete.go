package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/api"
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
asks for a confirmation, unless --yes is set. The deletion is not atomic, and keeps
writes made after the scan. After a failure, run the same command again.`, 1,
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
		list, err := os.CreateTemp("", "kvctl-del-")
		if err != nil {
			return fmt.Errorf("create the list of keys: %w; set TMPDIR to a writable directory", err)
		}
		defer list.Close()
		_ = os.Remove(list.Name()) // the open file stays usable
		count, err := listVersions(ctx, c, scan, list)
		if err != nil {
			return err
		}
		if !confirmed {
			question := fmt.Sprintf("Keys that start with %q %s, in cluster %s: %s\nDelete them?",
				prefix, a.describeNamespace(), c.ClusterID(), cli.Count(count))
			if err := a.confirm(ctx, question); err != nil {
				return err
			}
		}
		n, err := a.deleteListed(ctx, c, list, count, level)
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

// listedKey is a key with the context of the versions to delete.
type listedKey struct{ Key, Context []byte }

// listVersions writes a listedKey for each key of a scan to list, and rewinds it. The scan ends
// before the first delete, so a client that sees a deletion and then writes does not lose that
// write.
func listVersions(ctx context.Context, c *client.Client, scan client.ScanOptions, list io.WriteSeeker) (count int64, err error) {
	buffer := bufio.NewWriter(list)
	encoder := gob.NewEncoder(buffer)
	err = c.Scan(ctx, scan, func(item *client.Item) error {
		count++
		return encoder.Encode(listedKey{item.Key, item.Context})
	})
	if err = cmp.Or(err, buffer.Flush()); err == nil {
		_, err = list.Seek(0, io.SeekStart)
	}
	return count, err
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

// deleteConcurrency is the number of deletes in flight. They share fsyncs.
const deleteConcurrency = 64

// deleteListed deletes the versions in a list from listVersions, and returns the number of
// successful deletes.
func (a *app) deleteListed(ctx context.Context, c *client.Client, list io.Reader, count int64, level client.Level) (deleted int64, _ error) {
	ignoresContext, err := a.isLastWriteWins(ctx, c)
	if err != nil {
		return 0, err
	}
	bar := cli.NewProgress(a.stderr, "delete", "keys", count)
	defer bar.Finish()
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(deleteConcurrency)
	var mu sync.Mutex // guards deleted and the warning
	for decoder := gob.NewDecoder(list); count > 0; count-- {
		var k listedKey
		if err = cmp.Or(ctx.Err(), decoder.Decode(&k)); err != nil {
			break
		}
		g.Go(func() error {
			p, err := k.delete(ctx, c, level, ignoresContext || c.IsLinearizable(level))
			if err != nil || p == nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			a.warnFallbacks(p.Acknowledged, fallbackWrite)
			deleted++
			bar.Add(1)
			return nil
		})
	}
	err = cmp.Or(g.Wait(), err)
	return deleted, err
}

// delete deletes the listed versions. Its result is nil if a swap finds them overwritten.
func (k listedKey) delete(ctx context.Context, c *client.Client, level client.Level, useSwap bool) (*client.Put, error) {
	if useSwap {
		switch swap, err := c.DeleteIf(ctx, k.Key, client.Expected{Context: k.Context}, client.SwapOptions{}); {
		case err != nil:
			return nil, err
		case swap.Swapped:
			return &client.Put{}, nil
		case len(swap.Current.Siblings) < 2:
			return nil, nil
		}
		level = client.Level{Strict: true} // only an eventual delete can spare a later sibling
	}
	return c.Delete(ctx, k.Key, client.DeleteOptions{Level: level, Context: k.Context})
}
