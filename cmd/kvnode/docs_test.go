package main

import (
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cambiumdb/cambium/cmd/internal/helpdoc"
	"github.com/cambiumdb/cambium/distrib/node"
)

func TestReference(t *testing.T) {
	root := rootCommand(new(bool))
	hideSettings(root)
	helpdoc.Check(t, root, "../../docs/reference/kvnode.md", "./cmd/kvnode", *update)
}

// hideSettings hides the flags of the node's settings in cmd and its descendants. Three commands
// share those flags, and docs/reference/config.md already lists them.
func hideSettings(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		hideSettings(sub)
	}
	if cmd.Flags().Lookup("config") == nil {
		return
	}
	var settings pflag.FlagSet
	node.AddFlags(&settings)
	settings.VisitAll(func(f *pflag.Flag) { cmd.Flags().Lookup(f.Name).Hidden = f.Name != "config" })
}
