package ctl

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// clusterCall uses the administrative API of the named node.
type clusterCall func(ctx context.Context, c api.ClusterClient, node string) error

// withClusterAPI connects to the cluster, and runs do on a node that responds, with a context that
// expires after --timeout.
func (a *app) withClusterAPI(ctx context.Context, do clusterCall) error {
	return a.withClient(ctx, func(c *client.Client) error { return a.callCluster(ctx, c, a.conn.timeout, do) })
}

// callCluster runs do on a node that responds, with a context that expires after timeout.
func (a *app) callCluster(ctx context.Context, c *client.Client, timeout time.Duration, do clusterCall) error {
	connect, cancel := context.WithTimeout(ctx, a.conn.timeout)
	defer cancel()
	cluster, node, err := c.Cluster(connect)
	if err != nil {
		return err
	}
	ctx, cancel = context.WithTimeout(ctx, timeout)
	defer cancel()
	return do(ctx, cluster, node)
}

// withPlanning is like withClusterAPI, for calls that plan or commit a change. They measure the
// ranges that would move, which can take a large cluster far longer than the default --timeout.
func (a *app) withPlanning(ctx context.Context, do clusterCall) error {
	return a.withClient(ctx, func(c *client.Client) error { return a.callCluster(ctx, c, a.planTimeout(), do) })
}

func (a *app) planTimeout() time.Duration { return max(a.conn.timeout, 10*time.Minute) }

func (a *app) clusterCommand() *cobra.Command {
	cluster := a.group("cluster", "show and change the membership of a cluster",
		"A topology change is first planned and then committed. The cluster then rebalances in the\n"+
			"background while it serves reads and writes. kvctl cluster status shows the progress.")
	cluster.AddCommand(a.statusCommand(), a.ringCommand(), a.planCommand(), a.commitCommand(), a.abortCommand(), a.recoverCommand(), a.finalizeUpgradeCommand(),
		a.rotateGossipKeyCommand())
	cluster.AddCommand(a.changeCommands()...)
	return cluster
}

func (a *app) statusCommand() *cobra.Command {
	return a.command("status", "show the state of each node, and the progress of copies and topology changes",
		`Shows the cluster as one node sees it, after the same checks as kvctl doctor. Problems do
not affect the exit code. The first line says how many slots need repair, and background
repair brings that number back to 0. The table has these columns, among others:

  since     when the reporting node saw the node enter its state, in UTC
  share     the fraction of all keys of which the node stores a replica; JSON divides it by
            the number of replicas, so that the shares sum to 1
  data      the disk space of the node's store, including WAL files, hints and the engine's
            reserve, so it can far exceed the size of the keys and values
  hints     the size of the hints that the node holds for other nodes
  versions  the cluster versions that the node's release supports`, 0,
		func(ctx context.Context, _ []string) error {
			m, err := a.checkCluster(ctx, "cluster status")
			if err != nil {
				return err
			}
			return a.printer(false).Report(statusOf(m))
		})
}

func (a *app) ringCommand() *cobra.Command {
	return a.command("ring", "list the members of the ring", "During a topology change, also lists the future members.", 0,
		func(ctx context.Context, _ []string) error {
			return a.withClusterAPI(ctx, func(ctx context.Context, c api.ClusterClient, node string) error {
				m, err := c.Ring(ctx, &api.RingRequest{})
				if err != nil {
					return wrapCallError("cluster ring", node, err)
				}
				return a.printer(false).Report(ringOf(m))
			})
		})
}

func (a *app) planCommand() *cobra.Command {
	var join, leave, replace, weight []string
	var replicas uint32
	var cmd *cobra.Command
	cmd = a.command("plan", "plan a topology change and show the data that it would move",
		`Does not start the change. Run kvctl cluster commit with the plan's ID to start it.

The plan can list copies between nodes that stay. A node that gains a range copies it from
the range's old replicas. If a range ends up with fewer replicas, those that stay also copy
it from the others. Planning measures the ranges, so it may take up to 10 minutes.`, 0,
		func(ctx context.Context, _ []string) error {
			changes, err := changesOf(join, leave, replace, weight)
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("replicas") {
				changes = append(changes, &api.Change{Kind: "replicas", Replicas: replicas})
			}
			return a.withPlanning(ctx, func(ctx context.Context, c api.ClusterClient, node string) error {
				m, err := c.Plan(ctx, &api.PlanRequest{Changes: changes})
				if err != nil {
					return wrapCallError("cluster plan", node, err)
				}
				if err := a.printer(false).Report(planOf(m)); err != nil {
					return err
				}
				fmt.Fprintf(a.stderr, "to start this change: kvctl cluster commit %s\n", m.GetId())
				return nil
			})
		})
	f := cmd.Flags()
	f.StringSliceVar(&join, "join", nil, "nodes to add to the ring; they must be running and waiting to join")
	f.StringSliceVar(&leave, "leave", nil, "nodes to remove from the ring after their data is transferred")
	f.StringSliceVar(&replace, "replace", nil, "OLD=NEW: replace the dead node OLD with the waiting node NEW")
	f.StringSliceVar(&weight, "weight", nil, "NODE=WEIGHT: set a node's share of the data relative to other nodes")
	f.Uint32Var(&replicas, "replicas", 0, "new replication factor")
	cmd.MarkFlagsOneRequired("join", "leave", "replace", "weight", "replicas")
	return cmd
}

// changesOf converts the flags of kvctl cluster plan to API changes.
func changesOf(join, leave, replace, weight []string) (changes []*api.Change, err error) {
	changes = append(changeEach("join", join), changeEach("leave", leave)...)
	for _, pair := range replace {
		old, replacement, ok := strings.Cut(pair, "=")
		if !ok || old == "" || replacement == "" {
			return nil, usagef("--replace %q: want OLD=NEW with two node names", pair)
		}
		changes = append(changes, &api.Change{Kind: "replace", Node: old, Replacement: replacement})
	}
	for _, pair := range weight {
		node, number, _ := strings.Cut(pair, "=")
		w, err := strconv.ParseFloat(number, 64)
		if err != nil || node == "" || w <= 0 {
			return nil, usagef("--weight %q: want NODE=WEIGHT, such as n1=1.5", pair)
		}
		changes = append(changes, &api.Change{Kind: "weight", Node: node, Weight: w})
	}
	return changes, nil
}

// changeResult is the result of committing or aborting a topology change.
type changeResult struct {
	Op    string `json:"op"`
	ID    string `json:"id"`
	Epoch uint64 `json:"epoch"` // topology epoch after the command
	// Completed is set if the command has waited for the end of the change.
	Completed bool `json:"completed,omitempty"`
}

const commitHelp = `Returns as soon as the change has started. kvctl cluster status shows the progress.
With --wait, shows the progress until the change has ended, regardless of --timeout, and
fails if the change is aborted. An interrupt leaves the change running.`

func waitFlag(cmd *cobra.Command, wait *bool) {
	cmd.Flags().BoolVar(wait, "wait", false, "show the progress until the change has ended")
}

func (a *app) commitCommand() *cobra.Command {
	wait := false
	cmd := a.command("commit ID", "start a planned topology change", commitHelp, 1,
		func(ctx context.Context, args []string) error {
			return a.commit(ctx, wait, func(context.Context, api.ClusterClient, string) (string, error) { return args[0], nil })
		})
	waitFlag(cmd, &wait)
	return cmd
}

// commit starts the plan whose ID planID returns. If wait is set, it also waits for the end of the
// change. planID and the commit use the same node, which then need not measure the ranges twice.
func (a *app) commit(ctx context.Context, wait bool, planID func(ctx context.Context, c api.ClusterClient, node string) (string, error)) error {
	return a.withClient(ctx, func(c *client.Client) error {
		t := &changeTracker{}
		err := a.callCluster(ctx, c, a.planTimeout(), func(ctx context.Context, c api.ClusterClient, node string) (err error) {
			if wait {
				if t.last, err = c.Status(ctx, &api.StatusRequest{}); err != nil {
					return wrapCallError("cluster status", node, err)
				}
			}
			if t.id, err = planID(ctx, c, node); err != nil {
				return err
			}
			m, err := c.Commit(ctx, &api.CommitRequest{Id: t.id})
			t.epoch = m.GetEpoch()
			return wrapCallError("cluster commit "+t.id, node, err)
		})
		switch {
		case err != nil && ctx.Err() != nil:
			if t.id != "" {
				fmt.Fprintln(a.stderr, "the change may have started; kvctl cluster status shows whether it has")
			}
			return ctx.Err()
		case err == nil && wait:
			err = a.awaitChange(ctx, c, t)
		}
		if err != nil {
			return err
		}
		return a.printer(false).Report(&changeResult{Op: "commit", ID: t.id, Epoch: t.epoch, Completed: wait})
	})
}

// changeCommands returns the commands that plan a change and commit it in one step.
func (a *app) changeCommands() []*cobra.Command {
	const long = "Plans the change and commits it immediately. Use kvctl cluster plan for a dry run.\n" + commitHelp
	wait := false
	commands := []*cobra.Command{
		a.command("join NODE..", "add nodes that are waiting to join", long, -1,
			func(ctx context.Context, args []string) error {
				return a.planAndCommit(ctx, wait, changeEach("join", args))
			}),
		a.command("leave NODE..", "transfer the data of nodes to the others, then remove them", long, -1,
			func(ctx context.Context, args []string) error {
				return a.planAndCommit(ctx, wait, changeEach("leave", args))
			}),
		a.command("replace OLD NEW", "replace a dead node with one that is waiting to join", long, 2,
			func(ctx context.Context, args []string) error {
				return a.planAndCommit(ctx, wait, []*api.Change{{Kind: "replace", Node: args[0], Replacement: args[1]}})
			}),
	}
	for _, cmd := range commands {
		waitFlag(cmd, &wait)
	}
	return commands
}

// planAndCommit plans changes and commits the plan. It prints the plan to stderr, so that stdout
// holds a single report.
func (a *app) planAndCommit(ctx context.Context, wait bool, changes []*api.Change) error {
	return a.commit(ctx, wait, func(ctx context.Context, c api.ClusterClient, node string) (string, error) {
		m, err := c.Plan(ctx, &api.PlanRequest{Changes: changes})
		if err != nil {
			return "", wrapCallError("cluster "+changes[0].GetKind(), node, err)
		}
		planOf(m).WriteText(a.stderr, inspect.Style{})
		return m.GetId(), nil
	})
}

func changeEach(kind string, nodes []string) (changes []*api.Change) {
	for _, node := range nodes {
		changes = append(changes, &api.Change{Kind: kind, Node: node})
	}
	return changes
}

func (a *app) abortCommand() *cobra.Command {
	return a.command("abort ID", "cancel a topology change in progress",
		"A change can be cancelled until it reaches the switch stage, in which reads move to the\nnew replicas.", 1,
		func(ctx context.Context, args []string) error {
			return a.withClusterAPI(ctx, func(ctx context.Context, c api.ClusterClient, node string) error {
				m, err := c.Abort(ctx, &api.AbortRequest{Id: args[0]})
				if err != nil {
					return wrapCallError("cluster abort "+args[0], node, err)
				}
				return a.printer(false).Report(&changeResult{Op: "abort", ID: args[0], Epoch: m.GetEpoch()})
			})
		})
}

// forEachNode runs call for every member of the cluster in turn, and prints each failure to
// stderr. It returns an error only if no call succeeds.
func (a *app) forEachNode(ctx context.Context, op string, call clusterCall) error {
	return a.withClient(ctx, func(c *client.Client) error {
		var failed error
		answered := 0
		for _, m := range c.Members() {
			cluster, err := c.ClusterAt(m.GetName())
			if err == nil {
				err = call(ctx, cluster, m.GetName())
			}
			if err == nil {
				answered++
				continue
			}
			failed = wrapCallError(op, m.GetName(), err)
			fmt.Fprintln(a.stderr, failed)
		}
		if answered == 0 {
			return fmt.Errorf("%s failed on every node; last error: %w", op, failed)
		}
		return nil
	})
}

func (a *app) hintsCommand() *cobra.Command {
	return a.command("hints", "show the hints that nodes hold for unreachable nodes",
		`A hint is a write that one node stores until it can deliver it to another. Queries every node.
Exits with 0 if at least one node answered.

Prints the current backlog, and the hints that each node has stored, delivered and rejected
since it started. The state drained means that no hint is left. stored can then still exceed
delivered, because the writes to one key merge into one hint.`, 0,
		func(ctx context.Context, _ []string) error {
			report := &hintsReport{Hints: []hintStats{}}
			err := a.forEachNode(ctx, "hints", func(ctx context.Context, c api.ClusterClient, _ string) error {
				ctx, cancel := context.WithTimeout(ctx, a.conn.timeout)
				defer cancel()
				m, err := c.Hints(ctx, &api.HintsRequest{})
				report.incomplete = report.incomplete || err != nil
				for _, h := range m.GetHints() {
					report.add(hintStatsOf(h))
				}
				return err
			})
			if err != nil {
				return err
			}
			return a.printer(false).Report(report)
		})
}

func (a *app) repairCommand() *cobra.Command {
	request := &api.RepairRequest{}
	cmd := a.command("repair", "synchronize the replicas of a cluster",
		"Compares the replicas of every dirty range and copies missing versions. A range is dirty\n"+
			"if a replica may have missed a write. Runs on one node after another. --timeout does not\n"+
			`limit the duration. Exits with 3 if any range could not be repaired.`, 0,
		func(ctx context.Context, _ []string) error {
			if request.AcceptLoss {
				fmt.Fprintln(a.stderr, "warning: if any data is given up, transactions", tornTransactions)
			}
			report := &repairReport{Nodes: []*nodeRepair{}}
			var coverage repairCoverage
			repair := func(ctx context.Context, c api.ClusterClient, node string) error {
				n := report.entryFor(node)
				err := repairNode(ctx, c, request, n, &coverage)
				if err != nil {
					n.Error = client.SimplifyRPCError(err).Error()
				}
				return err
			}
			err := a.forEachNode(ctx, "repair", repair)
			// A second round covers the ranges that were delegated to a node after its turn.
			if err == nil && report.err() == nil && !request.All {
				err = a.forEachNode(ctx, "repair", repair)
			}
			if err != nil {
				return err
			}
			if err := a.printer(false).Report(report); err != nil {
				return err
			}
			if err := report.err(); err != nil || !request.All {
				return err
			}
			return coverage.err()
		})
	cmd.Flags().BoolVar(&request.All, "all", false, "scrub every node's files, and repair all ranges, not only the dirty ones")
	cmd.Flags().BoolVar(&request.AcceptLoss, "accept-loss", false,
		"serve damaged ranges again although too few healthy replicas remain; their keys may be missing or outdated; "+
			"see docs/operating/runbook.md#corrupt-file")
	return cmd
}

// repairNode runs a repair on one node and adds its progress to n.
func repairNode(ctx context.Context, c api.ClusterClient, request *api.RepairRequest, n *nodeRepair, coverage *repairCoverage) error {
	if err := coverage.observe(ctx, c, n.Node); err != nil {
		return err
	}
	before := *n
	stream, err := c.Repair(ctx, request)
	for err == nil {
		var m *api.RepairProgress
		if m, err = stream.Recv(); err == nil {
			n.Ranges = before.Ranges + m.GetRanges()
			n.TotalRanges = before.TotalRanges + m.GetTotalRanges()
			n.Compared = before.Compared + m.GetCompared()
			n.Listed = before.Listed + m.GetListed()
			n.Sent = before.Sent + m.GetSent()
			n.Error = m.GetError()
		}
	}
	if err == io.EOF {
		return coverage.observe(ctx, c, n.Node)
	}
	return err
}
