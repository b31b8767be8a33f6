package ctl

import (
	"context"
	"errors"
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/cmd/internal/backup"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

const damagedBackupSuggestion = "kvctl db backup verify lists the damaged backups; pick an intact one with --id"

func (a *app) backupCommand() *cobra.Command {
	cmd := a.command("backup BACKUPS", "back up a local database (for a cluster, use kvctl backup)",
		"Adds a backup of the database to the directory BACKUPS, and copies only the files that BACKUPS\n"+
			"does not have yet. The database may be open in another process, and is not modified. An\n"+
			"interrupted backup does not affect earlier ones, and the next one resumes it.", 1,
		func(ctx context.Context, args []string) error {
			info, err := engine.Backup(ctx, a.db, args[0], a.backupOptions())
			if err != nil {
				return suggestForFullTarget(err, args[0])
			}
			return a.printer(false).Report(inspect.NewBackup("created", info, inspect.FamilyNamesOf(a.db)))
		})
	a.dbFlag(cmd)
	cmd.ValidArgsFunction = nil
	cmd.AddCommand(a.backupListCommand(), a.backupVerifyCommand(), a.backupPruneCommand())
	return cmd
}

// backupOptions returns the engine options for commands that may have to wait for the lock of a
// backup directory. The engine announces that with a warning.
func (a *app) backupOptions() *engine.Options {
	opts := a.engineOptions()
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.NewTextHandler(a.stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
		opts.FS = engine.NewOSFS(nil) // as in other commands, its warnings need --verbose
	}
	return opts
}

// suggestForFullTarget replaces the usual next step for a full disk, which is to delete keys.
func suggestForFullTarget(err error, target string) error {
	if errors.Is(err, engine.ErrNoSpace) {
		return &statusError{code: exitUnavailable, err: err, suggestion: "free some space on the disk of " + target + ", and run the command again"}
	}
	return err
}

// backupDirCommand returns a command whose only argument is a backup directory. If id is not nil,
// the command has the flag --id.
func (a *app) backupDirCommand(use, short, long string, id *int, idUsage string, do func(ctx context.Context, dir string) error) *cobra.Command {
	cmd := a.command(use, short, long, 1, func(ctx context.Context, args []string) error {
		err := do(ctx, args[0])
		if errors.Is(err, engine.ErrInvalidArgument) && holdsClusterBackups(ctx, args[0]) {
			return &statusError{code: exitUsage, err: err, suggestion: "kvctl backup list " + args[0] + ", because these are the backups of a cluster"}
		}
		return suggestForCorruption(err, damagedBackupSuggestion)
	})
	if id != nil {
		cmd.Flags().IntVar(id, "id", 0, idUsage)
	}
	cmd.ValidArgsFunction = nil
	return cmd
}

func holdsClusterBackups(ctx context.Context, dir string) bool {
	backups, _ := backup.List(ctx, backup.Dir(dir), nil) // the caller reports its own error
	return len(backups) > 0
}

func (a *app) backupListCommand() *cobra.Command {
	return a.backupDirCommand("list BACKUPS", "list the backups in a backup directory", "", nil, "",
		func(_ context.Context, dir string) error {
			infos, err := engine.ListBackups(dir, a.engineOptions())
			if err != nil {
				return err
			}
			return inspect.PrintBackups(a.printer(false), infos)
		})
}

func (a *app) backupVerifyCommand() *cobra.Command {
	var id int
	return a.backupDirCommand("verify BACKUPS", "check backups for corruption",
		"Reads every file of the backups in BACKUPS and compares it with its checksum.", &id, "verify only this backup (default: all)",
		func(ctx context.Context, dir string) error {
			report, err := inspect.VerifyBackups(ctx, dir, id, a.engineOptions())
			if err != nil {
				return err
			}
			if err := a.printer(true).Report(report); err != nil {
				return err
			}
			return report.Err()
		})
}

func (a *app) backupPruneCommand() *cobra.Command {
	var id, keep int
	var cmd *cobra.Command
	cmd = a.backupDirCommand("prune BACKUPS", "delete old backups",
		"Deletes backups from BACKUPS, and then the files that no remaining backup needs.", &id, "delete this backup",
		func(ctx context.Context, dir string) (err error) {
			deleted := []int{id}
			if cmd.Flags().Changed("id") {
				err = engine.DeleteBackup(ctx, dir, id, a.backupOptions())
			} else {
				deleted, err = engine.PruneBackups(ctx, dir, keep, a.backupOptions())
			}
			if err != nil {
				return suggestForCorruption(err, "delete the damaged backup with kvctl db backup prune --id")
			}
			return a.printer(false).Report(&inspect.PrunedBackups{Deleted: append([]int{}, deleted...)})
		})
	cmd.Flags().IntVar(&keep, "keep", 0, "keep this many of the newest backups of each database")
	cmd.MarkFlagsOneRequired("keep", "id")
	cmd.MarkFlagsMutuallyExclusive("keep", "id")
	return cmd
}

func (a *app) restoreCommand() *cobra.Command {
	var id int
	cmd := a.backupDirCommand("restore BACKUPS", "create a database from a backup",
		"Copies a backup in BACKUPS to the directory given by --db, which must be empty or not exist.\n"+
			"Verifies each file as it copies it. After an interruption, run the same command again.", &id, "restore this backup (default: the newest)",
		func(ctx context.Context, dir string) error {
			info, err := engine.Restore(ctx, dir, id, a.db, a.engineOptions())
			if err != nil {
				return suggestForFullTarget(err, a.db)
			}
			return a.printer(false).Report(inspect.NewBackup("restored", info, inspect.FamilyNamesOf(a.db)))
		})
	a.dbFlag(cmd)
	return cmd
}
