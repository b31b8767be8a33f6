package ctl

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// namespace describes a namespace and its settings.
type namespace struct {
	Name     string `json:"name"`
	Resolver string `json:"resolver"`
	Promote  string `json:"promote"`
	Ordered  bool   `json:"ordered,omitempty"`
}

func namespaceOf(m *api.Namespace) *namespace {
	return &namespace{m.GetName(), m.GetResolver(), m.GetPromote(), m.GetOrdered()}
}

// WriteText writes the name and the settings on one line.
func (n *namespace) WriteText(w io.Writer, _ inspect.Style) {
	fmt.Fprintf(w, "%s\tresolver %s\tpromote %s", n.Name, n.Resolver, n.Promote)
	if n.Ordered {
		fmt.Fprint(w, "\tordered")
	}
	fmt.Fprintln(w)
}

func (a *app) namespaceCommand() *cobra.Command {
	group := a.group("namespace", "create, list and drop namespaces",
		"A namespace is a separate key space with its own settings. Select one with --namespace.")
	group.AddCommand(a.namespaceCreateCommand(), a.namespaceListCommand(), a.namespaceDropCommand())
	return group
}

func (a *app) namespaceCreateCommand() *cobra.Command {
	var resolver, promote string
	var ordered bool
	cmd := a.command("create NAME", "create a namespace",
		`The settings cannot be changed later. Creating it again with the same settings succeeds.
A name has 1 to 64 characters from a-z, 0-9, underscore, hyphen and dot.

get, batch get and scan apply the resolver to the values that they print. The nodes
themselves apply last-write-wins. With the other resolvers, the stored siblings do not
change, and JSON output still lists them all.`, 1,
		func(ctx context.Context, args []string) error {
			if _, err := distrib.NewNamespace(args[0], resolver, distrib.Promote(promote)); err != nil {
				return usagef("namespace create: %w", err)
			}
			return a.withClusterAPI(ctx, func(ctx context.Context, c api.ClusterClient, node string) error {
				m, err := c.CreateNamespace(ctx, &api.Namespace{Name: args[0], Resolver: resolver, Promote: promote, Ordered: ordered})
				if err != nil {
					return wrapCallError("namespace create", node, err)
				}
				return a.printer(false).Report(namespaceOf(m))
			})
		})
	cmd.Flags().StringVar(&resolver, "resolver", "none", "how readers merge siblings: none, last-write-wins, set-union or max")
	cmd.Flags().StringVar(&promote, "promote", string(distrib.PromoteOnDemand), "which operations are linearizable: on-demand (those that ask) or always")
	cmd.Flags().BoolVar(&ordered, "ordered", false, "store the keys that agree up to their first / together, for scans in order and watches of a prefix")
	return cmd
}

func (a *app) namespaceListCommand() *cobra.Command {
	return a.command("list", "list the namespaces", "Prints one line per namespace, with its settings.", 0,
		func(ctx context.Context, _ []string) error {
			return a.withClusterAPI(ctx, func(ctx context.Context, c api.ClusterClient, node string) error {
				m, err := c.Ring(ctx, &api.RingRequest{})
				if err != nil {
					return wrapCallError("namespace list", node, err)
				}
				p := a.printer(false)
				p.BeginList("namespaces")
				for _, n := range m.GetNamespaces() {
					if err := p.Item(namespaceOf(n)); err != nil {
						return err
					}
				}
				return p.Close(nil)
			})
		})
}

// droppedNamespace is the result of kvctl namespace drop.
type droppedNamespace struct {
	Op          string   `json:"op"`
	Name        string   `json:"name"`
	Unconfirmed []string `json:"unconfirmed,omitempty"` // nodes that may not know of the drop yet
}

// WriteText implements inspect.Report.
func (d *droppedNamespace) WriteText(w io.Writer, _ inspect.Style) {
	fmt.Fprintf(w, "dropped namespace %s; the nodes free its space in the background\n", d.Name)
}

func (a *app) namespaceDropCommand() *cobra.Command {
	yes := false
	cmd := a.command("drop NAME", "delete a namespace with all its keys",
		"Asks for a confirmation, unless --yes is set. The drop cannot be undone. The nodes free the\n"+
			"space in the background. A new namespace with the same name starts empty.", 1,
		func(ctx context.Context, args []string) error {
			if args[0] == "" {
				return usagef("NAME is empty: want the name of a namespace")
			}
			if err := checkConfirmable("namespace drop", yes); err != nil {
				return err
			}
			return a.withClient(ctx, func(c *client.Client) error {
				if !yes {
					if err := a.confirm(ctx, fmt.Sprintf("Drop namespace %s with all its keys, in cluster %s?", args[0], c.ClusterID())); err != nil {
						return err
					}
				}
				return a.dropNamespace(ctx, c, args[0])
			})
		})
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for a confirmation")
	return cmd
}

func (a *app) dropNamespace(ctx context.Context, c *client.Client, name string) error {
	return a.callCluster(ctx, c, a.conn.timeout, func(ctx context.Context, c api.ClusterClient, node string) error {
		m, err := c.DropNamespace(ctx, &api.DropNamespaceRequest{Name: name})
		if err != nil {
			return wrapCallError("namespace drop", node, err)
		}
		if len(m.GetUnconfirmed()) > 0 {
			fmt.Fprintf(a.stderr, "warning: %s did not confirm the drop; a node keeps the keys, and may serve them, until it reaches the cluster again\n",
				strings.Join(m.GetUnconfirmed(), ", "))
		}
		return a.printer(false).Report(&droppedNamespace{"drop", name, m.GetUnconfirmed()})
	})
}
