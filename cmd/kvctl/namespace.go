package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/inspect"
)

// namespace describes a namespace and its settings.
type namespace struct {
	Name     string `json:"name"`
	Resolver string `json:"resolver"`
	Promote  string `json:"promote"`
}

func namespaceOf(m *api.Namespace) *namespace {
	return &namespace{m.GetName(), m.GetResolver(), m.GetPromote()}
}

// WriteText writes the name and the settings on one line.
func (n *namespace) WriteText(w io.Writer, _ inspect.Style) {
	fmt.Fprintf(w, "%s\tresolver %s\tpromote %s\n", n.Name, n.Resolver, n.Promote)
}

func (a *app) namespaceCommand() *cobra.Command {
	group := a.group("namespace", "create and list namespaces",
		"A namespace is a separate key space with its own settings. Select one with --namespace.")
	group.AddCommand(a.namespaceCreateCommand(), a.namespaceListCommand())
	return group
}

func (a *app) namespaceCreateCommand() *cobra.Command {
	var resolver, promote string
	cmd := a.command("create NAME", "create a namespace",
		"A namespace cannot be changed or removed. Creating it again with the same settings succeeds.", 1,
		func(ctx context.Context, args []string) error {
			if _, err := distrib.NewNamespace(args[0], resolver, distrib.Promote(promote)); err != nil {
				return usagef("namespace create: %w", err)
			}
			return a.withClusterAPI(ctx, func(ctx context.Context, c api.ClusterClient, node string) error {
				m, err := c.CreateNamespace(ctx, &api.Namespace{Name: args[0], Resolver: resolver, Promote: promote})
				if err != nil {
					return wrapCallError("namespace create", node, err)
				}
				return a.printer(false).Report(namespaceOf(m))
			})
		})
	cmd.Flags().StringVar(&resolver, "resolver", "none", "how readers merge siblings: none, last-write-wins, set-union or max")
	cmd.Flags().StringVar(&promote, "promote", string(distrib.PromoteOnDemand), "which operations are linearizable: on-demand (those that ask) or always")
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
