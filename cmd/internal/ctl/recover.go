package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// recoverTimeout is the least time that a node gets to start a recovery.
const recoverTimeout = 2 * time.Minute

// tornTransactions describes an effect of any loss of data. The lost key may have been the slot
// with the commit record of a transaction on other keys.
const tornTransactions = "may be torn, with only some of their writes applied, even in intact ranges"

func (a *app) recoverCommand() *cobra.Command {
	request := &api.RecoverRequest{}
	cmd := a.command("recover", "continue after a majority of the replicas or etcd members is lost for good",
		`Removes the lost nodes, gives up the data that only they had, and lists the affected ranges.
Replaces the embedded etcd if it has no quorum, lets nodes with emptied disks rebuild from
the data that is left, and raises the fencing versions of all keys.

All other nodes must be running. The command cannot be undone, so run it with --dry-run
first. It waits until the recovery is complete; interrupting the wait is safe.

Before you run it, read docs/operating/runbook.md#lost-etcd-quorum.`, 0,
		func(ctx context.Context, _ []string) error { return a.recoverCluster(ctx, request) })
	cmd.Flags().StringSliceVar(&request.Lost, "lost", nil, "nodes that will never come back")
	cmd.Flags().BoolVar(&request.DryRun, "dry-run", false, "only report what would be lost")
	return cmd
}

func (a *app) recoverCluster(ctx context.Context, request *api.RecoverRequest) error {
	conn, err := a.dialAnyEndpoint(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	request.ClusterId = a.conn.clusterID
	node := api.NewRecoveryClient(conn)
	call, cancel := context.WithTimeout(ctx, max(a.conn.timeout, recoverTimeout))
	defer cancel()
	m, err := node.Recover(call, request)
	if err != nil {
		return wrapCallError("cluster recover", conn.Target(), err)
	}
	if err := a.printer(false).Report(recoveryOf(m, request.DryRun)); err != nil || request.DryRun {
		return err
	}
	for last := ""; ; {
		call, cancel := context.WithTimeout(ctx, max(a.conn.timeout, recoverTimeout))
		progress, err := node.Progress(call, &api.RecoveryProgressRequest{})
		cancel()
		if err != nil {
			return wrapCallError("cluster recover: the recovery continues, but its progress is unknown", conn.Target(), errors.Join(err, ctx.Err()))
		}
		waiting := strings.Join(progress.GetWaiting(), "; ")
		if waiting == "" {
			if m.GetNeeded() {
				fmt.Fprintln(a.stderr, "the recovery is complete")
			}
			return nil
		}
		if waiting != last {
			fmt.Fprintln(a.stderr, "waiting:", waiting)
		}
		last = waiting
		time.Sleep(250 * time.Millisecond)
	}
}

// dialAnyEndpoint connects to the first endpoint that answers. Unlike a client, it also accepts a
// node that is still starting.
func (a *app) dialAnyEndpoint(ctx context.Context) (*grpc.ClientConn, error) {
	if err := a.conn.prepare(); err != nil {
		return nil, err
	}
	creds, err := a.conn.credentials()
	if err != nil {
		return nil, err
	}
	if creds == nil {
		creds = insecure.NewCredentials()
	}
	var failed error
	for _, addr := range a.conn.endpoints {
		conn, err := api.Dial(addr, creds)
		if err != nil {
			return nil, usagef("%s %q: %w", a.conn.source("endpoint"), addr, err)
		}
		probe, cancel := context.WithTimeout(ctx, a.conn.timeout)
		_, err = healthpb.NewHealthClient(conn).Check(probe, &healthpb.HealthCheckRequest{})
		cancel()
		if err == nil {
			return conn, nil
		}
		failed = errors.Join(failed, wrapCallError("connect", addr, err), conn.Close())
	}
	return nil, &statusError{code: exitUnavailable, err: failed, suggestion: "start a surviving node and give its gRPC address as --endpoint"}
}

// recoveryReport is the result of kvctl cluster recover.
type recoveryReport struct {
	Needed            bool            `json:"needed"`
	DryRun            bool            `json:"dry_run"`
	Removed           []string        `json:"removed"`
	Emptied           []string        `json:"emptied"`
	NewMetadata       bool            `json:"new_metadata"`
	InterruptedChange string          `json:"interrupted_change,omitempty"`
	MinVersion        uint64          `json:"min_version"`
	Ranges            []affectedRange `json:"ranges"`
	// MayTearTransactions applies to all keys, not only to those in Ranges.
	MayTearTransactions bool `json:"may_tear_transactions"`
}

// affectedRange is a token range that has lost a majority of its replicas.
type affectedRange struct {
	First     string   `json:"first"` // inclusive, in the format of kvctl where
	Last      string   `json:"last"`
	Share     float64  `json:"share"` // fraction of all keys
	Owners    []string `json:"owners"`
	Survivors []string `json:"survivors"`
	Corrupt   []string `json:"corrupt"`
}

func recoveryOf(m *api.RecoverResponse, dryRun bool) *recoveryReport {
	list := func(names []string) []string { return append([]string{}, names...) } // never null in JSON
	r := &recoveryReport{
		m.GetNeeded(), dryRun, list(m.GetRemoved()), list(m.GetEmptied()), m.GetNewMetadata(), m.GetInterruptedChange(),
		m.GetMinVersion(), []affectedRange{}, len(m.GetRanges()) > 0,
	}
	for _, x := range m.GetRanges() {
		share := (float64(x.GetLast()-x.GetFirst()) + 1) / math.MaxUint64
		r.Ranges = append(r.Ranges, affectedRange{
			fmt.Sprintf("%016x", x.GetFirst()), fmt.Sprintf("%016x", x.GetLast()), share,
			list(x.GetOwners()), list(x.GetSurvivors()), list(x.GetCorrupt()),
		})
	}
	return r
}

// WriteText implements inspect.Report.
func (r *recoveryReport) WriteText(w io.Writer, _ inspect.Style) {
	switch {
	case !r.Needed:
		fmt.Fprintln(w, "nothing to recover: the metadata is reachable, and no range has lost a majority of its replicas")
		return
	case r.DryRun:
		fmt.Fprintln(w, "dry run, nothing has changed; a forced recovery would have this result:")
	}
	metadata := "kept"
	if r.NewMetadata {
		metadata = "recreated from the latest known topology"
	}
	rows := [][]string{
		{"removed nodes", orDash(strings.Join(r.Removed, " "))},
		{"emptied nodes", orDash(strings.Join(r.Emptied, " "))},
		{"metadata store", metadata},
		{"fencing versions", fmt.Sprintf("raised to %d", r.MinVersion)},
	}
	if r.InterruptedChange != "" {
		rows = append(rows, []string{"interrupted change", r.InterruptedChange})
	}
	for _, row := range rows {
		fmt.Fprintf(w, "%-19s %s\n", row[0]+":", row[1])
	}
	safe := "QUORUM"
	if len(r.Removed)+len(r.Emptied) > 1 {
		safe = "strict QUORUM"
		fmt.Fprintln(w, "\nIn any range, a write that a fallback helped to acknowledge is lost if no intact node has it.")
	}
	if len(r.Ranges) == 0 {
		fmt.Fprintf(w, "\nNo range has lost a majority of its replicas, so no %s or linearizable write is lost.\n", safe)
		return
	}
	fmt.Fprintln(w, "\naffected ranges (-o json lists their tokens; kvctl where shows the replicas of a key):")
	r.writeRanges(w)
	fmt.Fprintln(w, "\nIn these ranges, linearizable writes may have been lost too. A lock may be free although a")
	fmt.Fprintln(w, "client still holds it, or be held by an earlier owner. New fencing versions exceed all earlier ones.")
	fmt.Fprintf(w, "Transactions %s.\n", tornTransactions)
}

// writeRanges prints one row for each set of replicas, and of corrupt ones among them.
func (r *recoveryReport) writeRanges(w io.Writer) {
	groups := map[string][]affectedRange{}
	for _, x := range r.Ranges {
		key := fmt.Sprint(x.Owners, x.Corrupt)
		groups[key] = append(groups[key], x)
	}
	var rows [][]string
	for _, ranges := range groups {
		share := 0.0
		for _, x := range ranges {
			share += x.Share
		}
		survivors, effect := strings.Join(ranges[0].Survivors, " "), "writes that the survivors missed are lost"
		if corrupt := ranges[0].Corrupt; len(corrupt) > 0 {
			effect = "corrupt on " + strings.Join(corrupt, " ") + ": unavailable until kvctl repair --accept-loss gives up the unreadable keys"
		} else if survivors == "" {
			effect = "all keys are lost, unless data.aside-N has an old copy"
		}
		rows = append(rows, []string{strings.Join(ranges[0].Owners, " "), orDash(survivors), fmt.Sprint(len(ranges)), fmt.Sprintf("%.1f%%", 100*share), effect})
	}
	slices.SortFunc(rows, slices.Compare)
	cli.PrintRows(w, append([][]string{{"replicas", "survivors", "ranges", "of all keys", "effect"}}, rows...))
}
