package ctl

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

func (a *app) onlineScanCommand() *cobra.Command {
	var l levelFlags
	var first, last, after, prefix, start, end string
	var limit int
	var keysOnly, count, reverse bool
	cmd := a.command("scan", "list the keys and values in a cluster",
		`Prints one line per key: the escaped key, a tab and the escaped value.
With --hex, prints both in hex, separated by a space. A key with siblings gets one line
per sibling. kvctl load and kvctl db load can read the output of -o jsonl if every key
has one value. A collection is printed as its type and its members, and only kvctl load
can read it.

In a namespace that was created with --ordered, a --prefix that includes the first slash
selects one partition. Such a scan reads one set of replicas, lists the keys in byte order,
and accepts --start, --end and --reverse. Any other scan reads the whole cluster, and lists
the keys in the order of their hashes.

A scan is not a snapshot, and cannot be linearizable. --timeout limits each wait for data,
not the whole scan.`, 0,
		func(ctx context.Context, _ []string) error {
			o := client.ScanOptions{Limit: limit, KeysOnly: keysOnly || count, Reverse: reverse}
			var err error
			if o.Level, err = l.level(); err != nil {
				return err
			}
			if limit < 0 {
				return usagef("--limit %d: want a positive number, or 0 for no limit", limit)
			}
			if o.First, err = parseToken("--first", first); err != nil {
				return err
			}
			if o.Last, err = parseToken("--last", last); err != nil {
				return err
			}
			if o.Prefix, err = a.parseBytes("--prefix", prefix); err != nil {
				return err
			}
			if o.Start, err = a.parseBytes("--start", start); err != nil {
				return err
			}
			if o.End, err = a.parseBytes("--end", end); err != nil {
				return err
			}
			if o.After, err = a.parseBytes("--after", after); err != nil {
				return err
			}
			return a.withClient(ctx, func(c *client.Client) error { return a.scanOnline(ctx, c, o, count) })
		})
	a.hexFlag(cmd.Flags())
	l.bind(cmd, false)
	f := cmd.Flags()
	f.StringVar(&first, "first", "", "first token to scan, in hex as printed by kvctl where (default: start of the ring)")
	f.StringVar(&last, "last", "", "last token to scan, inclusive (default: end of the ring)")
	f.StringVar(&prefix, "prefix", "", "list only the keys that start with this prefix")
	f.StringVar(&start, "start", "", "lowest key to list, including its partition")
	f.StringVar(&end, "end", "", "list only the keys below this one")
	f.BoolVar(&reverse, "reverse", false, "list a partition in descending order")
	f.StringVar(&after, "after", "", "resume an earlier scan after this key")
	f.IntVar(&limit, "limit", 0, "print at most this many keys (0: no limit)")
	f.BoolVar(&keysOnly, "keys-only", false, "print only the keys")
	f.BoolVar(&count, "count", false, "print only the number of keys")
	return cmd
}

func parseToken(flag, s string) (uint64, error) {
	if s == "" {
		return 0, nil
	}
	t, err := strconv.ParseUint(s, 16, 64)
	if err != nil {
		return 0, usagef("%s %q: want up to 16 hexadecimal digits", flag, s)
	}
	return t, nil
}

// scannedKey is one result of a scan with --keys-only.
type scannedKey struct{ inspect.Key }

// WriteText implements inspect.Report.
func (k *scannedKey) WriteText(w io.Writer, s inspect.Style) { fmt.Fprintln(w, s.Bytes(k.Bytes())) }

func (a *app) scanOnline(ctx context.Context, c *client.Client, o client.ScanOptions, count bool) error {
	if c.ScansWholeCluster(o) && o.First == 0 && o.Last == 0 {
		fmt.Fprintln(a.stderr, "note: this scan reads the whole cluster, in hash order; kvctl scan --help explains ordered partitions")
	}
	p := a.printer(true)
	if !count {
		p.BeginList("items")
	}
	n, withSiblings := int64(0), 0
	err := c.Scan(ctx, o, func(i *client.Item) error {
		if !i.Found() { // the resolver chose a delete
			return nil
		}
		if len(i.Live()) > 1 {
			withSiblings++
		}
		n++
		switch {
		case count:
			return nil
		case o.KeysOnly:
			return p.Item(&scannedKey{inspect.NewKey(i.Key)})
		}
		return p.Item(itemOf(i, false))
	})
	if withSiblings > 0 {
		fmt.Fprintf(a.stderr, "keys with siblings (concurrent values): %d\n", withSiblings)
	}
	if count && err == nil {
		return p.Report(countResult{n})
	}
	return p.Close(err)
}

// keyLocation is the result of kvctl where.
type keyLocation struct {
	inspect.Key
	Token     string   `json:"token"` // upper 64 bits of the key's position on the ring
	Owners    []string `json:"owners"`
	Fallbacks []string `json:"fallbacks"` // in order of preference
}

// WriteText implements inspect.Report.
func (v *keyLocation) WriteText(w io.Writer, _ inspect.Style) {
	fmt.Fprintf(w, "token      %s\nowners     %s\nfallbacks  %s\n", v.Token, joinNames(v.Owners), joinNames(v.Fallbacks))
}

func (a *app) whereCommand() *cobra.Command {
	cmd := a.command("where KEY", "show which nodes store a key",
		"Prints the key's token, its owners (the nodes that store its replicas) and their fallback nodes.", 1,
		func(ctx context.Context, args []string) error {
			key, err := a.parseKey(args[0])
			if err != nil {
				return err
			}
			return a.withClusterAPI(ctx, func(ctx context.Context, c api.ClusterClient, node string) error {
				m, err := c.Where(ctx, &api.WhereRequest{Key: key, Namespace: a.conn.namespace})
				if err != nil {
					return wrapCallError("where", node, err)
				}
				return a.printer(false).Report(&keyLocation{
					inspect.NewKey(key), fmt.Sprintf("%016x", m.GetToken()), namesOf(m.GetOwners()), namesOf(m.GetFallbacks()),
				})
			})
		})
	a.hexFlag(cmd.Flags())
	return cmd
}

func namesOf(members []*api.Member) []string {
	names := []string{}
	for _, m := range members {
		names = append(names, m.GetName())
	}
	return names
}
