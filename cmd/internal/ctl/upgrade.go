package ctl

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

func (a *app) finalizeUpgradeCommand() *cobra.Command {
	return a.command("finalize-upgrade", "end an upgrade, after which it cannot be rolled back",
		"Raises the cluster version, which lets the nodes use the stored formats of their release.\n"+
			"All nodes must be running that release. Earlier releases then refuse to start.\n\n"+
			"Before you run it, read docs/operating/runbook.md#upgrade.", 0,
		func(ctx context.Context, _ []string) error {
			return a.withClusterAPI(ctx, func(ctx context.Context, c api.ClusterClient, node string) error {
				m, err := c.FinalizeUpgrade(ctx, &api.FinalizeUpgradeRequest{})
				if err != nil {
					return wrapCallError("cluster finalize-upgrade", node, err)
				}
				return a.printer(false).Report(&finalizedUpgrade{m.GetPreviousVersion(), m.GetVersion()})
			})
		})
}

// finalizedUpgrade is the result of kvctl cluster finalize-upgrade.
type finalizedUpgrade struct {
	Previous uint32 `json:"previous_version"`
	Version  uint32 `json:"cluster_version"`
}

// WriteText implements inspect.Report.
func (f *finalizedUpgrade) WriteText(w io.Writer, _ inspect.Style) {
	if f.Version == f.Previous {
		fmt.Fprintf(w, "nothing to finalize: the cluster already has version %d\n", f.Version)
		return
	}
	fmt.Fprintf(w, "raised the cluster version from %d to %d\n", f.Previous, f.Version)
}
