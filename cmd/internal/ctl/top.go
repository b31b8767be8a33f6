package ctl

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

const (
	// topNodeTimeout is how long kvctl top waits for a node, unless --timeout is given. A frozen
	// node must not hold up the display for long.
	topNodeTimeout = 2 * time.Second
	maxTopKeys     = 100
	// clearScreen moves a terminal's cursor to the top left corner, and erases the screen.
	clearScreen = "\x1b[H\x1b[2J"
)

// topOptions holds the flags of kvctl top.
type topOptions struct {
	once              bool
	interval, timeout time.Duration
	limit             int
	sort              string
}

func (a *app) topCommand() *cobra.Command {
	var o topOptions
	var cmd *cobra.Command
	cmd = a.command("top", "show the hottest keys of a cluster",
		"Shows the keys with the most reads and writes in the last few seconds, until it is interrupted.\n"+
			"The rates are estimates from a sample of the requests. Lists the keys that the certificate may\n"+
			"read, or those of --namespace. The role monitor sees the rates without the keys.\n"+
			`In an ordered namespace, the entry P/* is the total of the partition P, including its scans.
Without --once, use -o jsonl to get one sample per line.`, 0,
		func(ctx context.Context, _ []string) error {
			switch {
			case o.interval < 100*time.Millisecond:
				return usagef("--interval %s: want at least 100ms", o.interval)
			case o.limit < 1 || o.limit > maxTopKeys:
				return usagef("--limit %d: want 1 to %d", o.limit, maxTopKeys)
			case o.sort != "operations" && o.sort != "bytes":
				return usagef("--sort %q: want operations or bytes", o.sort)
			}
			o.timeout = topNodeTimeout
			if cmd.Flags().Changed("timeout") {
				o.timeout = a.conn.timeout
			}
			return a.withClient(ctx, func(c *client.Client) error { return a.top(ctx, c, o) })
		})
	f := cmd.Flags()
	f.BoolVar(&o.once, "once", false, "print one sample and exit")
	f.DurationVar(&o.interval, "interval", time.Second, "time between two samples, at least 100ms")
	f.IntVar(&o.limit, "limit", 10, "number of keys to show for reads, and for writes")
	f.StringVar(&o.sort, "sort", "operations", "rank the keys by operations or by bytes")
	a.hexFlag(f)
	return cmd
}

// top prints samples until ctx ends. It fails if no node contributes to the first sample, but keeps
// running if all nodes become unavailable later.
func (a *app) top(ctx context.Context, c *client.Client, o topOptions) error {
	ticker := time.NewTicker(o.interval)
	defer ticker.Stop()
	for first := true; ; first = false {
		r, err := a.sampleTop(ctx, c, o)
		switch {
		case ctx.Err() != nil && !o.once: // an interrupt is the normal way to stop
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && first:
			return err
		case o.once:
			return a.printer(false).Report(r)
		case a.format == inspect.Text && cli.IsTerminal(a.stdout):
			fmt.Fprint(a.stdout, clearScreen)
		case a.format == inspect.Text && !first:
			fmt.Fprintln(a.stdout)
		}
		if err := a.printer(false).Report(r); err != nil {
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// sampleTop queries all nodes concurrently. It also returns an error if no node has reported.
func (a *app) sampleTop(ctx context.Context, c *client.Client, o topOptions) (*topReport, error) {
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	// A key that several nodes coordinate ranks lower on each of them than in the cluster.
	request := &api.TopRequest{Limit: uint32(3 * o.limit), Namespace: a.conn.namespace}
	members := c.Members()
	responses, errs := make([]*api.TopResponse, len(members)), make([]error, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		all.Go(func() {
			conn, err := c.ConnTo(m.GetName())
			if err == nil {
				responses[i], err = api.NewHotKeysClient(conn).Top(ctx, request)
			}
			errs[i] = err
		})
	}
	all.Wait()
	r := &topReport{Time: time.Now().UTC(), Nodes: len(members), Missing: []missingNode{}}
	reads, writes := hotKeys{}, hotKeys{}
	var lastErr error
	for i, m := range members {
		if errs[i] != nil {
			r.Missing = append(r.Missing, missingNode{m.GetName(), client.SimplifyRPCError(errs[i]).Error()})
			lastErr = wrapCallError("top", m.GetName(), errs[i])
		}
		reads.add(m.GetName(), responses[i].GetReads())
		writes.add(m.GetName(), responses[i].GetWrites())
	}
	r.Reads, r.Writes = reads.ranked(o), writes.ranked(o)
	if lastErr != nil && len(r.Missing) == len(members) {
		return r, fmt.Errorf("top failed on every node; last error: %w", lastErr)
	}
	return r, nil
}

// topReport is one sample of kvctl top.
type topReport struct {
	Time    time.Time     `json:"time"`
	Nodes   int           `json:"nodes"`   // including the missing ones
	Missing []missingNode `json:"missing"` // nodes whose requests are not included
	Reads   []*hotKey     `json:"reads"`
	Writes  []*hotKey     `json:"writes"`
}

type missingNode struct {
	Node  string `json:"node"`
	Error string `json:"error"`
}

// hotKey is the traffic of one key in the whole cluster.
type hotKey struct {
	Namespace string `json:"namespace,omitempty"`
	inspect.Key
	Hidden     bool     `json:"hidden,omitempty"` // the caller may not read the key
	Operations float64  `json:"operations_per_second"`
	Bytes      float64  `json:"bytes_per_second"`
	Nodes      []string `json:"nodes"` // the nodes that received the requests
}

// hotKeys adds up the reports of the nodes. Hidden keys cannot be matched across nodes, so each
// gets its own entry.
type hotKeys map[hotKeyID]*hotKey

type hotKeyID struct {
	namespace, key string
	hidden         int
}

func (all hotKeys) add(node string, list []*api.KeyTraffic) {
	for _, t := range list {
		id := hotKeyID{namespace: t.GetNamespace(), key: string(t.GetKey())}
		k := all[id]
		if k == nil {
			k = &hotKey{Namespace: id.namespace, Hidden: id.key == ""}
			if k.Hidden {
				id.hidden = len(all) + 1
			} else {
				k.Key = inspect.NewKey(t.GetKey())
			}
			all[id] = k
		}
		k.Operations += t.GetOperationsPerSecond()
		k.Bytes += t.GetBytesPerSecond()
		k.Nodes = append(k.Nodes, node)
	}
}

// ranked returns the hottest keys.
func (all hotKeys) ranked(o topOptions) []*hotKey {
	list := make([]*hotKey, 0, len(all))
	for _, k := range all {
		k.Operations, k.Bytes = math.Round(k.Operations*100)/100, math.Round(k.Bytes)
		list = append(list, k)
	}
	slices.SortFunc(list, func(a, b *hotKey) int {
		first, second := cmp.Compare(b.Operations, a.Operations), cmp.Compare(b.Bytes, a.Bytes)
		if o.sort == "bytes" {
			first, second = second, first
		}
		return cmp.Or(first, second, cmp.Compare(a.Namespace, b.Namespace), bytes.Compare(a.Key.Bytes(), b.Key.Bytes()))
	})
	return list[:min(len(list), o.limit)]
}

// WriteText implements inspect.Report.
func (r *topReport) WriteText(w io.Writer, s inspect.Style) {
	fmt.Fprintf(w, "hottest keys at %s, from %d of %d nodes\n", r.Time.Format(time.RFC3339), r.Nodes-len(r.Missing), r.Nodes)
	for _, m := range r.Missing {
		fmt.Fprintf(w, "warning: the requests of %s are missing: %s\n", m.Node, m.Error)
	}
	writeHotKeys(w, s, "reads", r.Reads)
	writeHotKeys(w, s, "writes", r.Writes)
}

func writeHotKeys(w io.Writer, s inspect.Style, kind string, list []*hotKey) {
	const maxNodeNames = 5
	fmt.Fprintln(w)
	if len(list) == 0 {
		fmt.Fprintf(w, "no key stands out for %s\n", kind)
		return
	}
	g := cli.NewGrid(2, 3, 4)
	g.Row(kind+"/s", "bytes/s", "nodes", "namespace", "key")
	for _, k := range list {
		operations, nodes, key := cli.Count(int64(math.Round(k.Operations))), strings.Join(k.Nodes, ","), s.Bytes(k.Key.Bytes())
		if k.Operations < 10 {
			operations = fmt.Sprintf("%.1f", k.Operations)
		}
		if len(k.Nodes) > maxNodeNames {
			nodes = fmt.Sprintf("%d nodes", len(k.Nodes))
		}
		if k.Hidden {
			key = "(hidden)"
		}
		g.Row(operations, cli.Bytes(int64(k.Bytes)), nodes, orDash(k.Namespace), key)
	}
	g.Print(w)
}
