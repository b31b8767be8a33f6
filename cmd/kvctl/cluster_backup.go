package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/cmd/kvctl/internal/backup"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/internal/inspect"
)

func (a *app) clusterBackupCommand() *cobra.Command {
	group := a.group("backup", "back up and restore a cluster",
		"Backs up a running cluster, and restores backups into a new one. For a local database, use\n"+
			"kvctl db backup instead.\n\n"+
			"LOCATION is a directory on this machine, or s3://BUCKET/PREFIX. The credentials for S3 come\n"+
			"from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, from ~/.aws/credentials or from an AWS role.")
	group.AddCommand(a.backupCreateCommand(), a.clusterBackupListCommand(), a.clusterBackupVerifyCommand(), a.backupRestoreCommand())
	group.AddCommand(a.clusterBackupPruneCommand())
	return group
}

// locationCommand returns a command whose only argument is the location of cluster backups. do
// returns the report to print, which may accompany an error.
func (a *app) locationCommand(use, short, long string, do func(context.Context, backup.Store, backup.Options) (inspect.Report, error)) *cobra.Command {
	var endpoint string
	cmd := a.command(use+" LOCATION", short, long, 1, func(ctx context.Context, args []string) error {
		if a.conn.namespace != "" {
			return usagef("--namespace cannot be used with kvctl backup, because a backup has all namespaces")
		}
		store, err := openBackupStore(args[0], endpoint)
		if err != nil {
			return err
		}
		progress := &backupProgress{stderr: a.stderr}
		report, err := do(ctx, store, backup.Options{Timeout: a.conn.timeout, Progress: progress.update, Warn: progress.warn})
		progress.finish(err == nil)
		if report != nil {
			err = errors.Join(err, a.printer(true).Report(report))
		}
		switch {
		case errors.Is(err, backup.ErrDamaged):
			return &statusError{
				code:       exitCorruption,
				err:        err,
				suggestion: "kvctl backup verify " + args[0] + " shows the intact backups, and restore selects one with --id",
			}
		case errors.Is(err, backup.ErrNoBackup):
			return &statusError{
				code:       exitUsage,
				err:        err,
				suggestion: "kvctl backup list " + args[0] + ", or kvctl db backup list for the backups of a local database",
			}
		}
		return err
	})
	cmd.Flags().StringVar(&endpoint, "s3-endpoint", "", "URL of an S3-compatible server (default: $AWS_ENDPOINT_URL, or else AWS)")
	cmd.ValidArgsFunction = nil
	return cmd
}

func (a *app) backupCreateCommand() *cobra.Command {
	full := false
	cmd := a.locationCommand("create", "add a backup of the cluster to a location",
		"Copies all keys while the cluster serves reads and writes. The backup contains every write that\n"+
			"was acknowledged at QUORUM or LINEARIZABLE before the command began, but it is not a snapshot.\n"+
			"Only the keys that changed since the previous backup are written. After an interruption, run\n"+
			"the same command again.",
		func(ctx context.Context, store backup.Store, o backup.Options) (report inspect.Report, err error) {
			err = a.withClient(ctx, func(c *client.Client) error {
				o.Full = full
				info, err := backup.Create(ctx, c, store, o)
				if err != nil {
					return err
				}
				if len(info.Unavailable) > 0 {
					o.Warn(describeUnavailable(info))
				}
				report = &clusterBackup{"created", backup.Restored{Info: info}}
				return nil
			})
			return report, err
		})
	cmd.Flags().BoolVar(&full, "full", false, "write all keys, without reading or reusing the previous backup")
	return cmd
}

// describeUnavailable names the nodes that were unavailable during a backup, and the consequence.
func describeUnavailable(b backup.Info) string {
	text := "unavailable during the backup: " + strings.Join(b.Unavailable, ", ")
	if b.MayLackHintedWrites {
		return text + "; the backup may lack QUORUM writes that a fallback node helped to acknowledge"
	}
	return text + "; the other nodes had all QUORUM and LINEARIZABLE writes"
}

func (a *app) clusterBackupListCommand() *cobra.Command {
	return a.locationCommand("list", "list the cluster backups in a location",
		"Lists the backups, oldest first. It reads only their manifests, and needs no cluster.",
		func(ctx context.Context, store backup.Store, _ backup.Options) (inspect.Report, error) {
			if dir, ok := store.(backup.Dir); ok {
				if _, err := os.Stat(string(dir)); err != nil {
					return nil, err
				}
			}
			list, err := backup.List(ctx, store)
			if err != nil {
				return nil, err
			}
			return &clusterBackups{Backups: append([]backup.Info{}, list...)}, nil
		})
}

func (a *app) clusterBackupVerifyCommand() *cobra.Command {
	var id string
	cmd := a.locationCommand("verify", "check cluster backups for damage",
		"Reads every object of the complete backups and compares it with its checksum. It needs no cluster.",
		func(ctx context.Context, store backup.Store, o backup.Options) (inspect.Report, error) {
			list, err := backup.Verify(ctx, store, id, o)
			if list == nil {
				return nil, err
			}
			return &clusterBackups{OK: new(err == nil), Backups: list}, err
		})
	cmd.Flags().StringVar(&id, "id", "", "verify only this backup (default: all)")
	return cmd
}

func (a *app) backupRestoreCommand() *cobra.Command {
	var id string
	acceptLoss := false
	cmd := a.locationCommand("restore", "copy a backup into a new, empty cluster",
		"Verifies a backup and copies it into a cluster that has no keys. The cluster may have any size,\n"+
			"and all of its nodes must be up. It rejects reads and writes until the restore is finished.\n"+
			"After an interruption, run the same command again.",
		func(ctx context.Context, store backup.Store, o backup.Options) (report inspect.Report, err error) {
			err = a.withClient(ctx, func(c *client.Client) error {
				o.AcceptLoss = acceptLoss
				info, err := backup.Restore(ctx, c, store, id, o)
				if err != nil {
					return err
				}
				if info.MayLackHintedWrites {
					o.Warn(describeUnavailable(info.Info))
				}
				if info.Lost != nil {
					o.Warn(fmt.Sprintf("the backup is damaged, and %s of its %s keys were not restored", cli.Count(info.Lost.Keys), cli.Count(info.Keys)))
					o.Warn("split counters and sets may have lost shards, and would then have wrong contents")
				}
				report = &clusterBackup{"restored", info}
				return nil
			})
			return report, err
		})
	cmd.Flags().StringVar(&id, "id", "", "restore this backup (default: the newest complete one)")
	cmd.Flags().BoolVar(&acceptLoss, "accept-loss", false, "restore the intact keys of a damaged backup, and list the token ranges of the others")
	return cmd
}

func (a *app) clusterBackupPruneCommand() *cobra.Command {
	var keep int
	cmd := a.locationCommand("prune", "delete old cluster backups",
		"Deletes all but the newest backups of each cluster, and then the objects that no backup needs.\n"+
			"It verifies the backups that it keeps, and a damaged one does not count. It needs no cluster,\n"+
			"and can run during a backup. After an interruption, run the same command again.",
		func(ctx context.Context, store backup.Store, o backup.Options) (inspect.Report, error) {
			if keep < 1 {
				return nil, usagef("--keep %d: want at least 1", keep)
			}
			pruned, err := backup.Prune(ctx, store, keep, o)
			if err != nil {
				if len(pruned.Deleted) > 0 {
					o.Warn("these backups may have been deleted: " + strings.Join(pruned.Deleted, ", "))
				}
				return nil, err
			}
			return &prunedClusterBackups{pruned}, nil
		})
	cmd.Flags().IntVar(&keep, "keep", 0, "keep this many of the newest intact backups of each cluster")
	_ = cmd.MarkFlagRequired("keep")
	return cmd
}

// prunedClusterBackups is the result of kvctl backup prune.
type prunedClusterBackups struct{ backup.Pruned }

// WriteText implements inspect.Report.
func (p *prunedClusterBackups) WriteText(w io.Writer, _ inspect.Style) {
	for _, id := range p.Deleted {
		fmt.Fprintln(w, "deleted backup", id)
	}
	fmt.Fprintf(w, "backups kept: %d; objects deleted: %s\n", len(p.Kept), cli.Count(int64(p.Chunks)))
}

// clusterBackup is the result of kvctl backup create and restore.
type clusterBackup struct {
	verb string
	backup.Restored
}

// WriteText implements inspect.Report.
func (b *clusterBackup) WriteText(w io.Writer, _ inspect.Style) {
	if b.Lost != nil {
		fmt.Fprintf(w, "restored a part of backup %s of cluster %s: %s of %s keys\n", b.ID, b.ClusterID, cli.Count(b.Keys-b.Lost.Keys), cli.Count(b.Keys))
		for _, r := range b.Lost.Ranges {
			fmt.Fprintf(w, "keys may be missing from token %s to %s: %s is damaged or missing\n", r.First, r.Last, r.Object)
		}
		return
	}
	fmt.Fprintf(w, "%s backup %s of cluster %s: %s keys, %s", b.verb, b.ID, b.ClusterID, cli.Count(b.Keys), cli.Bytes(b.Bytes))
	if b.verb == "created" {
		fmt.Fprintf(w, "; wrote %s", cli.Bytes(b.NewBytes))
	}
	fmt.Fprintln(w)
}

// clusterBackups is the result of kvctl backup list and verify.
type clusterBackups struct {
	OK      *bool         `json:"ok,omitempty"` // nil unless the backups were verified
	Backups []backup.Info `json:"backups"`
}

// WriteText implements inspect.Report.
func (l *clusterBackups) WriteText(w io.Writer, _ inspect.Style) {
	if len(l.Backups) == 0 {
		fmt.Fprintln(w, "no cluster backups")
		return
	}
	g := cli.NewGrid(0, 1, 2)
	g.Row("id", "state", "cluster", "keys", "size", "stored", "written")
	var notes []string
	for _, b := range l.Backups {
		state := string(b.State)
		if l.OK != nil && b.State == backup.Complete {
			state = "ok"
		}
		if b.End.IsZero() {
			g.Row(b.ID, state, b.ClusterID)
		} else {
			g.Row(b.ID, state, b.ClusterID, cli.Count(b.Keys), cli.Bytes(b.Bytes), cli.Bytes(b.StoredBytes), cli.Bytes(b.NewBytes))
		}
		if b.MayLackHintedWrites {
			notes = append(notes, b.ID+": "+describeUnavailable(b))
		}
		for _, problem := range b.Problems {
			notes = append(notes, b.ID+": "+problem)
		}
	}
	g.Print(w)
	for _, note := range notes {
		fmt.Fprintln(w, note)
	}
}

// progressLineInterval is the time between progress lines if stderr is not a terminal.
const progressLineInterval = 5 * time.Second

// backupProgress shows progress as a bar on a terminal, and otherwise as lines for a log.
type backupProgress struct {
	stderr *os.File

	mu       sync.Mutex // guards the fields below
	last     backup.Progress
	bar      *cli.Progress
	nextLine time.Time
}

func (p *backupProgress) update(now backup.Progress) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Phase != p.last.Phase {
		p.bar.Finish()
		p.bar, p.last = cli.NewProgress(p.stderr, now.Phase, "keys", 0), backup.Progress{}
		p.nextLine = time.Now().Add(progressLineInterval)
	}
	const scale = 1 << 20
	p.bar.Add(now.Keys - p.last.Keys)
	p.bar.At(int64(now.Fraction*scale), scale)
	p.last = now
	if time.Now().After(p.nextLine) {
		p.printLine()
	}
}

// printLine prints the latest progress, unless a bar shows it. The caller must hold p.mu.
func (p *backupProgress) printLine() {
	p.nextLine = time.Now().Add(progressLineInterval)
	switch {
	case p.bar != nil || p.last.Phase == "":
	case p.last.Keys == 0:
		fmt.Fprintf(p.stderr, "%s: %.0f %%\n", p.last.Phase, 100*p.last.Fraction)
	default:
		fmt.Fprintf(p.stderr, "%s: %.0f %%, %s keys\n", p.last.Phase, 100*p.last.Fraction, cli.Count(p.last.Keys))
	}
}

func (p *backupProgress) warn(message string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bar != nil {
		fmt.Fprint(p.stderr, "\r\x1b[K") // erase the bar
	}
	fmt.Fprintln(p.stderr, "warning:", message)
}

func (p *backupProgress) finish(succeeded bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bar.Finish()
	if succeeded {
		p.printLine()
	}
}
