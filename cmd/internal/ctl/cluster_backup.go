package ctl

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cambiumdb/cambium/cmd/internal/backup"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

func (a *app) clusterBackupCommand() *cobra.Command {
	group := a.group("backup", "back up and restore a cluster",
		"The cluster keeps running during a backup. A restore fills a new cluster or a new namespace.\n"+
			"For a local database, use kvctl db backup instead.\n\n"+
			"LOCATION is a directory on this machine, or s3://BUCKET/PREFIX. The credentials for S3 come\n"+
			`from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, from ~/.aws/credentials or from an AWS role.

With --encryption-key, create encrypts the backup with the first key in that file, which
age-keygen writes. Every command on that location then needs the file.

--timeout does not limit the duration. create and restore give up once a request has kept
failing for three times --timeout.`)
	group.AddCommand(a.backupCreateCommand(), a.clusterBackupListCommand(), a.clusterBackupVerifyCommand(), a.backupRestoreCommand())
	group.AddCommand(a.clusterBackupPruneCommand())
	return group
}

// locationCommand returns a command whose only argument is the location of cluster backups. do
// returns the report to print, which may accompany an error.
func (a *app) locationCommand(use, short, long string, do func(context.Context, backup.Store, backup.Options) (inspect.Report, error)) *cobra.Command {
	var endpoint string
	var cmd *cobra.Command
	cmd = a.command(use+" LOCATION", short, long, 1, func(ctx context.Context, args []string) error {
		if a.conn.namespace != "" && use != "restore" {
			return usagef("--namespace cannot be used with kvctl backup %s, because a backup has all namespaces", use)
		}
		store, err := a.openBackupStore(args[0], endpoint)
		if err != nil {
			return err
		}
		keys, err := readEncryptionKeys(cmd.Flag(encryptionKeyFlag))
		if err != nil {
			return err
		}
		progress := &backupProgress{stderr: a.stderr}
		report, err := do(ctx, store, backup.Options{Keyring: keys, Timeout: a.conn.timeout, Progress: progress.update, Warn: progress.warn})
		progress.finish(err == nil)
		if report != nil {
			err = errors.Join(err, a.printer(true).Report(report))
		}
		switch {
		case errors.Is(err, backup.ErrDamaged):
			suggestion := "restore --id selects an intact backup; if there is none, create a new backup or use restore --accept-loss"
			if use != "verify" {
				suggestion = "kvctl backup verify " + args[0] + " checks all backups, and " + suggestion
			}
			return &statusError{code: exitCorruption, err: err, suggestion: suggestion}
		case errors.Is(err, backup.ErrEncryptionKey):
			return &statusError{
				code:       exitUsage,
				err:        err,
				suggestion: encryptionKeySuggestion,
			}
		case errors.Is(err, backup.ErrSelection):
			return &statusError{code: exitUsage, err: err}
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
	cmd.Flags().String(encryptionKeyFlag, "", "file with the secret age keys of encrypted backups (default: $"+variableOf(encryptionKeyFlag)+")")
	cmd.ValidArgsFunction = nil
	return cmd
}

const (
	encryptionKeyFlag       = "encryption-key"
	encryptionKeySuggestion = "set --encryption-key or CAMBIUM_ENCRYPTION_KEY only for an encrypted location, to a file with all of its keys; " +
		"to start encrypting, use an empty location (docs/operating/backup.md#encrypt-backups)"
)

// readEncryptionKeys reads the file that the flag or its variable names. An empty name is an error,
// because an unset shell variable must not turn encryption off.
func readEncryptionKeys(flag *pflag.Flag) (backup.Keyring, error) {
	source := variableOf(flag.Name)
	path, isSet := os.LookupEnv(source)
	if flag.Changed {
		source, path, isSet = "--"+flag.Name, flag.Value.String(), true
	}
	switch {
	case !isSet:
		return nil, nil
	case path == "":
		return nil, usagef("%s is empty, want the name of a file from age-keygen", source)
	case strings.Contains(path, "AGE-SECRET-KEY-"): // the errors below would print the key
		return nil, usagef("%s is a secret key, want the name of a file with that key", source)
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, usagef("%s: %w; want a file from age-keygen", source, err)
	}
	keys, err := backup.ParseKeyring(bytes.NewReader(content))
	if err != nil {
		return nil, usagef("%s %s: %w; want a file from age-keygen, with lines that start with AGE-SECRET-KEY-", source, path, err)
	}
	return keys, nil
}

func (a *app) backupCreateCommand() *cobra.Command {
	full := false
	cmd := a.locationCommand("create", "add a backup of the cluster to a location",
		"Copies all keys while the cluster serves reads and writes. The backup contains every write that\n"+
			"was acknowledged at QUORUM or LINEARIZABLE before the command began, but it is not a snapshot.\n"+
			"It may contain only a part of a transaction that ran meanwhile. Only the keys that changed\n"+
			"since the previous backup are copied. After an interruption, run the same command again.",
		func(ctx context.Context, store backup.Store, o backup.Options) (report inspect.Report, err error) {
			err = a.withClient(ctx, func(c *client.Client) error {
				o.Full = full
				info, err := backup.Create(ctx, c, store, o)
				if err != nil {
					return err
				}
				if len(info.Unavailable) > 0 {
					o.Warn(describeUnavailable(info) + "; if such a node is running, add an address that reaches it to --endpoint")
				}
				report = &createdClusterBackup{info}
				return nil
			})
			return report, err
		})
	cmd.Flags().BoolVar(&full, "full", false, "write all keys, without reusing the previous backup")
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
		"The oldest backup comes first. The command needs no cluster. It checks only the manifests, but\n"+
			"also reports the damage that verify, prune or restore has found.",
		func(ctx context.Context, store backup.Store, o backup.Options) (inspect.Report, error) {
			if dir, ok := store.(backup.Dir); ok {
				if _, err := os.Stat(string(dir)); errors.Is(err, fs.ErrNotExist) {
					return nil, usagef("list backups: the directory %s does not exist; give the location that kvctl backup create wrote to", dir)
				}
			}
			list, err := backup.List(ctx, store, o.Keyring)
			if err != nil {
				return nil, err
			}
			return &clusterBackups{Backups: append([]backup.Info{}, list...)}, backup.CheckStates("list", store, list)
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
	var id, prefix, into string
	var cmd *cobra.Command
	acceptLoss := false
	cmd = a.locationCommand("restore", "copy a backup into an empty cluster or a new namespace",
		"Verifies the backup before it copies any key. The cluster must have no keys. It may have any size,\n"+
			"and all of its nodes must be up. It rejects reads and writes until the restore is finished.\n"+
			"After an interruption, run the same command again.\n\n"+
			"--namespace restores only that namespace of the backup; CAMBIUM_NAMESPACE does not apply.\n"+
			"If it is not set, --prefix and --into apply to the keys outside any namespace. With --into, the\n"+
			"cluster may have keys and keeps serving them, and the new namespace appears once it is complete.",
		func(ctx context.Context, store backup.Store, o backup.Options) (report inspect.Report, err error) {
			o.AcceptLoss = acceptLoss
			if o.Selection, err = a.parseSelection(cmd, prefix, into); err != nil {
				return nil, err
			}
			if !o.Selection.IsZero() && !cmd.Flags().Changed("namespace") && os.Getenv(variableOf("namespace")) != "" {
				o.Warn("CAMBIUM_NAMESPACE does not apply to a restore; without --namespace, it takes the keys outside any namespace")
			}
			a.conn.namespace = "" // it names a namespace of the backup, which the cluster may not have
			err = a.withClient(ctx, func(c *client.Client) error {
				result, err := backup.Restore(ctx, c, store, id, o)
				if err != nil {
					return err
				}
				if result.MayLackHintedWrites {
					o.Warn(describeUnavailable(result.Info))
				}
				if result.Lost != nil {
					o.Warn(describeLoss(result, o.Selection))
					o.Warn("split counters may have lost shards, and would then have wrong contents")
					o.Warn("transactions " + tornTransactions)
				}
				report = &restoredClusterBackup{result, into}
				return nil
			})
			if err != nil && ctx.Err() != nil {
				const resume = "the same command resumes the restore; add --id if a newer backup exists by then"
				err = &statusError{code: exitInterrupted, err: ctx.Err(), suggestion: resume}
			}
			return report, err
		})
	cmd.Flags().StringVar(&id, "id", "", "restore this backup (default: the newest complete one)")
	cmd.Flags().StringVar(&prefix, "prefix", "", "restore only the keys that start with this prefix")
	cmd.Flags().StringVar(&into, "into", "", "restore into this new namespace of a running cluster")
	cmd.Flags().BoolVar(&acceptLoss, "accept-loss", false, "restore the intact keys of a damaged backup, and list the token ranges of the others")
	return cmd
}

// parseSelection converts --namespace, --prefix and --into. An empty --prefix or --into is an
// error, because an unset shell variable must not turn into a restore of the whole cluster.
func (a *app) parseSelection(cmd *cobra.Command, prefix, into string) (s backup.Selection, err error) {
	s = backup.Selection{Namespace: a.conn.namespace, Into: into}
	s.Prefix, err = a.parseBytes("--prefix", prefix)
	switch {
	case err != nil:
		return s, err
	case cmd.Flags().Changed("prefix") && len(s.Prefix) == 0:
		return s, usagef("--prefix is empty; omit it to restore the keys with any prefix")
	case cmd.Flags().Changed("into") && into == "":
		return s, usagef("--into is empty, want the name of a new namespace")
	}
	return s, nil
}

func describeLoss(r backup.Restored, s backup.Selection) string {
	text := fmt.Sprintf("the backup is damaged, and %s of its %s keys", cli.Count(r.Lost.Keys), cli.Count(r.Keys))
	if s.IsZero() {
		return text + " were not restored"
	}
	return text + " are lost; they may include selected keys"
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
	requireFlag(cmd, "keep")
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

// createdClusterBackup is the result of kvctl backup create.
type createdClusterBackup struct{ backup.Info }

// WriteText implements inspect.Report.
func (b *createdClusterBackup) WriteText(w io.Writer, _ inspect.Style) {
	fmt.Fprintf(w, "created backup %s of cluster %s: %s, %s; wrote %s\n", b.ID, b.ClusterID, countKeys(b.Keys), cli.Bytes(b.Bytes), cli.Bytes(b.NewBytes))
	if b.EncryptionKey != "" {
		fmt.Fprintln(w, "encrypted to the public key that ends in", b.EncryptionKey)
	}
}

func countKeys(n int64) string {
	if n == 1 {
		return "1 key"
	}
	return cli.Count(n) + " keys"
}

// restoredClusterBackup is the result of kvctl backup restore.
type restoredClusterBackup struct {
	backup.Restored
	Into string `json:"into,omitempty"`
}

// WriteText implements inspect.Report.
func (b *restoredClusterBackup) WriteText(w io.Writer, _ inspect.Style) {
	name := fmt.Sprintf("backup %s of cluster %s", b.ID, b.ClusterID)
	if b.Into != "" {
		name += " into namespace " + b.Into
	}
	switch {
	case b.Lost != nil:
		fmt.Fprintf(w, "restored a part of %s: %s of %s keys\n", name, cli.Count(b.RestoredKeys), cli.Count(b.Keys))
		for _, r := range b.Lost.Ranges {
			fmt.Fprintf(w, "keys may be missing from token %s to %s: %s is damaged or missing\n", r.First, r.Last, r.Object)
		}
	case b.RestoredKeys != b.Keys:
		fmt.Fprintf(w, "restored %s: %s of %s keys\n", name, cli.Count(b.RestoredKeys), cli.Count(b.Keys))
	default:
		fmt.Fprintf(w, "restored %s: %s, %s\n", name, countKeys(b.Keys), cli.Bytes(b.Bytes))
	}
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
	stderr io.Writer

	mu       sync.Mutex // guards the fields below
	last     backup.Progress
	bar      *cli.Progress
	began    time.Time // of the phase
	nextLine time.Time
}

func (p *backupProgress) update(now backup.Progress) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Phase != p.last.Phase {
		p.bar.Finish()
		p.bar, p.last = cli.NewProgress(p.stderr, now.Phase, "bytes", 0), backup.Progress{}
		p.began = time.Now()
		p.nextLine = p.began.Add(progressLineInterval)
	}
	const scale = 1 << 20
	p.bar.Add(now.Bytes - p.last.Bytes)
	p.bar.At(int64(now.Fraction*scale), scale)
	p.last = now
	if time.Now().After(p.nextLine) {
		p.printLine()
	}
}

// printLine prints the latest progress, unless a bar shows it. The caller must hold p.mu.
func (p *backupProgress) printLine() {
	p.nextLine = time.Now().Add(progressLineInterval)
	if p.bar == nil && p.last.Phase != "" {
		fmt.Fprintln(p.stderr, progressLine(p.last, time.Since(p.began)))
	}
}

// progressLine describes a phase that has been running for the given time.
func progressLine(p backup.Progress, elapsed time.Duration) string {
	line := fmt.Sprintf("%s: %.0f %%", p.Phase, 100*p.Fraction)
	if p.Keys > 0 {
		line += ", " + countKeys(p.Keys)
	}
	line += ", " + cli.Bytes(p.Bytes)
	if elapsed > 0 {
		line += fmt.Sprintf(", %s/s", cli.Bytes(int64(float64(p.Bytes)/elapsed.Seconds())))
	}
	if p.Fraction > 0 && p.Fraction < 1 {
		left := time.Duration(float64(elapsed) * (1 - p.Fraction) / p.Fraction)
		line += fmt.Sprintf(", %s left", left.Round(time.Second))
	}
	return line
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

// openBackupStore returns the store at a location, which is a directory or s3://BUCKET/PREFIX.
func (a *app) openBackupStore(location, endpoint string) (backup.Store, error) {
	switch scheme, rest, isURL := strings.Cut(location, "://"); {
	case location == "", isURL && scheme != "s3", !isURL && strings.HasPrefix(location, "s3:"):
		return nil, usagef("LOCATION is %q, want a directory or s3://BUCKET/PREFIX", location)
	case isURL:
		store, err := a.openS3(rest, endpoint)
		if err != nil {
			return nil, usagef("%w", err)
		}
		return store, nil
	case endpoint != "":
		return nil, usagef("--s3-endpoint is set, but LOCATION is the directory %s; want s3://BUCKET/PREFIX", location)
	}
	return backup.Dir(location), nil
}
