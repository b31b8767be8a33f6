package ctl

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cambiumdb/cambium/cmd/internal/help"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// app holds the state of one kvctl invocation.
type app struct {
	stdout, stderr io.Writer
	importDB       ImportFunc
	openS3         OpenS3Func

	output              string // -o
	verbose             bool
	db                  string // --db, if the command has that flag
	acceptForeignMerges bool
	cf                  string // --cf, or empty without that flag
	hex                 bool   // --hex, if the command has that flag
	conn                connection

	format       inspect.Format
	argsAccepted bool // set once flags and arguments are validated

	warnedOfFallback bool
}

// run executes one command line and returns the exit code.
func (a *app) run(ctx context.Context, args []string) int {
	root := a.rootCommand()
	root.SetArgs(append([]string{}, args...)) // cobra replaces nil with os.Args
	root.SetOut(a.stdout)
	root.SetErr(a.stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return exitOK
	}
	if !a.argsAccepted {
		if cmd.Name() == "help" { // the help of the root lists the topics
			cmd = root
		}
		err = &statusError{code: exitUsage, err: rewordFlagError(err), suggestion: cmd.CommandPath() + " --help"}
	}
	return a.reportError(ctx, err)
}

const longHelp = `The commands db, sst, wal, manifest and cert work on local files. Most other commands
connect to the cluster given by --endpoint, and so do cert revoke and cert revoked.

CAMBIUM_ENDPOINT, CAMBIUM_CA, CAMBIUM_CERT, CAMBIUM_KEY and CAMBIUM_NAMESPACE supply
the flags of the same names. A flag overrides its variable. CAMBIUM_NAMESPACE applies
only to commands on keys, not to top, backup or other commands on the whole cluster.
CAMBIUM_ENCRYPTION_KEY supplies the flag --encryption-key of kvctl backup.

Results go to stdout, in the format selected by -o. Errors, warnings and progress go
to stderr. Set NO_COLOR to disable color. A key or value that starts with - must
follow --, as in: kvctl cas --old 0 -- counter -1

kvctl completion bash|zsh|fish|powershell prints a completion script for that shell.

Exit codes
  0    success
  1    the key was not found, or the condition of a write failed
  2    usage error: an invalid flag, argument, path or input line
  3    unavailable: I/O error, full disk, permission denied, unsupported feature,
       or too few nodes answered and the write was not applied
  4    the outcome of a write is unknown; the error shows how to retry it safely
  5    data corruption
  6    another process has the database open for writing
  7    kvctl doctor found warnings, but no critical problem
  8    kvctl doctor found a critical problem
  130  interrupted`

// nodeHelp replaces longHelp if Options.Node is set.
const nodeHelp = `Add --at N to send a command to node N. \help lists the commands that control the nodes
and the network.

The commands on local files, such as db and backup, need the program bin/kvctl. So do the
flags and environment variables that the topic connecting describes.

A key or value that starts with - must follow --, as in: cas --old 0 -- counter -1`

const dbHelp = `get, scan, info, lsm, check, explain and backup only read the database, and so does families
without create or drop. They need no write permission, and work while another process has
the database open. The commands that modify a database, and checkpoint and repair --dry-run,
exit with 6 in that case.

--cf selects a column family. Without it, a command on keys uses the family default. The
commands on the whole database, such as check and backup, cover all families. To export a
whole database, run scan for each family. Scans and key ranges follow the family's
comparator, so --from is the bound that sorts first.

Reads apply the built-in merge operators. kvctl cannot open a database that has a program's
own comparator. While there are operands of a program's own merge operator, kvctl can only
read, and only the keys without operands.`

// Help texts of flags that several commands have.
const (
	ttlUsage     = "time to live of the value, such as 30s or 24h (default: no expiry)"
	retryOpUsage = "operation ID, to retry a linearizable write with an unknown outcome without applying it twice"
)

func (a *app) rootCommand() *cobra.Command {
	root := a.group("kvctl", "inspect and modify local Cambium databases, and operate Cambium clusters", longHelp)
	root.SilenceErrors, root.SilenceUsage = true, true
	root.Version = cli.Version()
	root.Flags().Bool("version", false, "print the version and exit")
	f := root.PersistentFlags()
	f.StringVarP(&a.output, "output", "o", string(inspect.Text), "output format: table, json or jsonl")
	f.BoolVar(&a.verbose, "verbose", false, "print the storage engine's log to stderr")
	a.conn.bind(f)
	_ = root.RegisterFlagCompletionFunc("output",
		cobra.FixedCompletions([]string{string(inspect.Text), string(inspect.JSON), string(inspect.JSONLines)}, cobra.ShellCompDirectiveNoFileComp))

	if a.conn.node != "" {
		root.Short = "operate on the demo's cluster"
		root.Long = nodeHelp
		root.CompletionOptions.DisableDefaultCmd = true
	}
	for _, cmd := range a.fileCommands() {
		if a.conn.node != "" {
			cmd = a.unavailableCommand(cmd.Name())
		}
		root.AddCommand(cmd)
	}
	root.AddCommand(a.topCommand(), a.hintsCommand(), a.repairCommand(), a.doctorCommand(), a.clusterCommand(), a.namespaceCommand())
	keyCommands := []*cobra.Command{
		a.onlineGetCommand(), a.onlinePutCommand(), a.onlineDelCommand(), a.onlineCasCommand(), a.batchCommand(), a.onlineLoadCommand(),
		a.onlineScanCommand(), a.watchCommand(), a.whereCommand(), a.resolveCommand(), a.counterCommand(), a.txnCommand(),
	}
	for _, cmd := range keyCommands {
		cmd.PersistentPreRun = func(*cobra.Command, []string) { a.conn.onKeys = true }
	}
	root.AddCommand(keyCommands...)
	root.AddCommand(helpTopics()...)
	help.Install(root)
	return root
}

// fileCommands returns the commands that read or write local files.
func (a *app) fileCommands() []*cobra.Command {
	db := a.group("db", "read and write a local database directory", dbHelp)
	db.PersistentFlags().BoolVar(&a.acceptForeignMerges, "accept-foreign-merges", false,
		"open the database even if RocksDB may have changed merged values; see docs/engine/merge-operators.md")
	db.AddCommand(a.loadCommand(), a.ingestCommand(), a.putCommand(), a.getCommand(), a.delCommand(), a.deleteRangeCommand(), a.casCommand(), a.scanCommand(),
		a.infoCommand(), a.estimateCommand(), a.lsmCommand(), a.checkCommand(), a.explainCommand(), a.compactCommand(), a.checkpointCommand(),
		a.dbRepairCommand(), a.backupCommand(), a.restoreCommand(), a.importCommand(), a.familiesCommand())
	sst := a.group("sst", "inspect a table file (.sst)", "")
	sst.AddCommand(a.sstDumpCommand(), a.sstVerifyCommand())
	wal := a.group("wal", "inspect a write-ahead log file (.log)", "")
	wal.AddCommand(a.walDumpCommand())
	manifest := a.group("manifest", "inspect a manifest file", "")
	manifest.AddCommand(a.manifestDumpCommand())
	return []*cobra.Command{db, sst, wal, manifest, a.certCommand(), a.clusterBackupCommand()}
}

// unavailableCommand returns the hidden command that replaces a file command if Options.Node is
// set.
func (a *app) unavailableCommand(name string) *cobra.Command {
	text := "kvctl " + name + " uses local files, so it needs the program bin/kvctl: run it in another terminal"
	return &cobra.Command{Use: name, Long: text, Hidden: true, DisableFlagParsing: true, RunE: func(*cobra.Command, []string) error {
		a.argsAccepted = true
		return usagef("%s", text)
	}}
}

// group returns a command that only contains subcommands. Run on its own, it prints its help.
func (a *app) group(use, short, long string) *cobra.Command {
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			return unknownCommand(cmd, args[0])
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			a.argsAccepted = true
			return cmd.Help()
		},
		SuggestionsMinimumDistance: 2,
	}
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if cmd.HasSubCommands() && cmd.Flags().NArg() > 0 { // a misspelled subcommand caused the flag error
			return unknownCommand(cmd, cmd.Flags().Arg(0))
		}
		return err
	})
	return cmd
}

// unknownCommand returns the error for a subcommand that group does not have.
func unknownCommand(group *cobra.Command, name string) error {
	err := fmt.Errorf("%s: unknown command %q", group.CommandPath(), name)
	near := group.SuggestionsFor(name)
	if !strings.HasPrefix(name, "d") { // "get" is close to "del", but the user wants to keep the data
		near = slices.DeleteFunc(near, func(command string) bool { return command == "del" })
	}
	if len(near) > 0 {
		err = fmt.Errorf("%w: did you mean %s?", err, strings.Join(near, ", "))
	}
	return err
}

// command returns a leaf command that validates the common flags and then calls do. It takes
// exactly args arguments, or at least -args if args is negative.
func (a *app) command(use, short, long string, args int, do func(ctx context.Context, args []string) error) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short, Long: long,
		Args: func(cmd *cobra.Command, got []string) error {
			want := strconv.Itoa(args)
			if args < 0 {
				want = fmt.Sprintf("%d or more", -args)
			}
			if len(got) != args && (args >= 0 || len(got) < -args) {
				return fmt.Errorf("%s: got %d arguments, want %s: %s", cmd.CommandPath(), len(got), want, cmd.UseLine())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			if a.format, err = inspect.ParseFormat(a.output); err != nil {
				return err
			}
			a.conn.isRetry = cmd.Flags().Changed("op") || cmd.Flags().Changed("ticket")
			if cmd.Flags().Lookup("db") != nil {
				if a.conn.namespace != "" {
					return errors.New("--namespace applies only to clusters and cannot be used with --db")
				}
				if a.db == "" {
					return errors.New("--db is empty: want the directory of a database")
				}
				if cmd.Flags().Changed("cf") && a.cf == "" { // for example, an unset shell variable
					return errors.New("--cf is empty: want the name of a column family")
				}
				if info, err := os.Stat(a.db); err == nil && !info.IsDir() {
					return fmt.Errorf("--db %s is a file, want the directory of a database", a.db)
				}
			}
			a.argsAccepted = true
			return do(cmd.Context(), args)
		},
		ValidArgsFunction: cobra.NoFileCompletions,
	}
}

// requireFlag makes a flag of cmd mandatory, and says so in its help.
func requireFlag(cmd *cobra.Command, name string) {
	_ = cmd.MarkFlagRequired(name)
	cmd.Flags().Lookup(name).Usage += " (required)"
}

// dbFlag adds the required --db flag to cmd.
func (a *app) dbFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&a.db, "db", "", "database directory")
	requireFlag(cmd, "db")
	_ = cmd.MarkFlagDirname("db")
}

func (a *app) hexFlag(f *pflag.FlagSet) {
	f.BoolVar(&a.hex, "hex", false, "use hex for keys and values, in arguments and in text output")
}

// printer returns a printer for stdout. If full is false, text output truncates long values.
func (a *app) printer(full bool) *inspect.Printer {
	return inspect.NewPrinter(a.stdout, a.format, inspect.Style{
		Hex: a.hex, Full: full,
		Color: os.Getenv("NO_COLOR") == "" && cli.IsTerminal(a.stdout),
	})
}

// parseKey decodes a key argument for a cluster. Unlike a local database, a cluster has no empty
// key.
func (a *app) parseKey(arg string) ([]byte, error) {
	key, err := a.parseBytes("KEY", arg)
	if err == nil && len(key) == 0 {
		err = usagef("KEY is empty: a key must have at least one byte")
	}
	return key, err
}

// parseBytes decodes a key or value argument, as hex if --hex is set. name identifies the argument
// in the error.
func (a *app) parseBytes(name, arg string) ([]byte, error) {
	if !a.hex {
		return []byte(arg), nil
	}
	digits := strings.TrimPrefix(arg, "0x")
	b, err := hex.DecodeString(digits)
	if err != nil {
		return nil, usagef("%s %q is not hex: want an even number of digits 0-9a-f", name, arg)
	}
	return b, nil
}

// engineOptions returns the options with which commands open a database.
func (a *app) engineOptions() *engine.Options {
	opts := &engine.Options{AcceptForeignMerges: a.acceptForeignMerges}
	if a.verbose {
		opts.Logger = slog.New(slog.NewTextHandler(a.stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return opts
}

// highestLimits is like engineOptions, but accepts every key and value that a database can hold.
func (a *app) highestLimits() *engine.Options {
	o := a.engineOptions()
	o.MaxKeyBytes, o.MaxValueBytes = engine.LimitKeyBytes, engine.LimitValueBytes
	return o
}

// withReadOnlyDB opens the database read-only, calls do and closes the database.
func (a *app) withReadOnlyDB(do func(db *engine.DB) error) error {
	db, err := engine.OpenReadOnly(a.db, a.engineOptions())
	if err != nil {
		return err
	}
	a.warnDroppedTails(db)
	err = do(db)
	e := db.Close()
	if err == nil {
		err = e
	}
	return err
}

// warnDroppedTails prints a warning for each torn tail that opening db ignored.
func (a *app) warnDroppedTails(db *engine.DB) {
	for _, t := range db.Metrics().DroppedTails {
		a.warnDroppedTail(t)
	}
}

func (a *app) warnDroppedTail(t engine.DroppedTail) {
	fmt.Fprintf(a.stderr, "warning: %s; this is expected only after a crash or while another process is writing\n", t)
}
