package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

func (a *app) counterCommand() *cobra.Command {
	group := a.group("counter", "use a counter that is split over several keys",
		`A counter is stored in the keys KEY#0, KEY#1 and so on, its shards, so that many nodes
share its increments. KEY stores the number of shards. Do not change these keys with put
or del.`)
	group.AddCommand(a.counterAddCommand(), a.counterGetCommand(), a.counterDelCommand(), a.counterCreateCommand())
	return group
}

// splitCommand is like command, for a command whose first argument names a counter. do receives
// the remaining arguments. Unless do returns a statusError, the command must be safe to repeat
// after an unknown outcome.
func (a *app) splitCommand(use, short, long string, args int, do func(ctx context.Context, c *client.Client, key []byte, args []string) error) *cobra.Command {
	cmd := a.command(use, short, long, args, func(ctx context.Context, args []string) error {
		key, err := a.parseKey(args[0])
		if err != nil {
			return err
		}
		err = a.withClient(ctx, func(c *client.Client) error { return do(ctx, c, key, args[1:]) })
		switch e, ok := errors.AsType[*client.Error](err); {
		case errors.As(err, new(*statusError)):
		case errors.Is(err, client.ErrNotFound):
			return &statusError{code: exitNotFound, err: err}
		case ok && e.Outcome == client.Unknown:
			return &statusError{code: exitUnknown, err: err, suggestion: "repeat the command"}
		}
		return err
	})
	a.hexFlag(cmd.Flags())
	return cmd
}

// counterRetryFlags identify an increment with an unknown outcome.
type counterRetryFlags struct {
	shard uint
	opFlags
}

func (a *app) counterAddCommand() *cobra.Command {
	var r counterRetryFlags
	cmd := a.splitCommand("add KEY DELTA", "add a number to a counter",
		`Adds DELTA to one shard, and creates the counter with 16 shards if it does not exist. A
negative DELTA must follow --, as in: kvctl counter add stock -- -3

If the command exits with 4 and the error shows --shard, --op and --since, repeat it with
those flags. The increment then counts once, however often you repeat it.`, 2,
		func(ctx context.Context, c *client.Client, key []byte, args []string) error {
			delta, err := strconv.ParseInt(args[0], 10, 64)
			if err != nil {
				return usagef("DELTA %q: want a decimal number that fits in a signed 64-bit integer", args[0])
			}
			id, since, err := r.parse()
			switch {
			case err != nil:
				return err
			case id == distrib.OpID{}:
				err = c.SplitCounter(key).Add(ctx, delta)
			default:
				first := &client.Error{Key: fmt.Appendf(nil, "%s#%d", key, r.shard), OpID: id, Since: since}
				err = c.SplitCounter(key).Retry(ctx, delta, first)
			}
			if err != nil {
				return suggestCounterRetry(key, err)
			}
			return afterWrite(a.printer(false).Report(&writeResult{"counter add", inspect.NewKey(key), true}))
		})
	cmd.Flags().UintVar(&r.shard, "shard", 0, "with --op, the shard of the first attempt")
	r.bind(cmd, retryOpUsage)
	cmd.MarkFlagsRequiredTogether("shard", "op", "since")
	return cmd
}

// suggestCounterRetry adds the flags for a retry to the error of an increment with an unknown
// outcome. It returns any other error unchanged.
func suggestCounterRetry(key []byte, err error) error {
	e, ok := errors.AsType[*client.Error](err)
	if !ok || e.Outcome != client.Unknown {
		return err
	}
	if errors.Is(e, client.ErrHistoryExpired) || errors.Is(e, client.ErrInvalid) {
		return &statusError{code: exitUnknown, err: err, suggestion: "decide whether to risk a missing or a double increment; further retries cannot tell"}
	}
	flags := fmt.Sprintf("--shard %s %s", e.Key[len(key)+1:], opArgs(e))
	return &statusError{code: exitUnknown, err: err, suggestion: "repeat the command with " + flags + ", which counts the increment once"}
}

// counterResult is the result of kvctl counter get.
type counterResult struct {
	inspect.Key
	Total int64 `json:"total"`
}

// WriteText writes only the total.
func (r *counterResult) WriteText(w io.Writer, _ inspect.Style) { fmt.Fprintln(w, r.Total) }

func (a *app) counterGetCommand() *cobra.Command {
	return a.splitCommand("get KEY", "print the value of a counter",
		"Prints the sum of all shards. Exits with 1 if the counter does not exist, and with 3 if a\nshard is unavailable.", 1,
		func(ctx context.Context, c *client.Client, key []byte, _ []string) error {
			total, err := c.SplitCounter(key).Value(ctx)
			if err != nil {
				return err
			}
			return a.printer(false).Report(&counterResult{inspect.NewKey(key), total})
		})
}

// createResult is the result of kvctl counter create.
type createResult struct {
	inspect.Key
	Shards int `json:"shards"`
}

// WriteText writes only the number of shards.
func (r *createResult) WriteText(w io.Writer, _ inspect.Style) { fmt.Fprintln(w, "shards:", r.Shards) }

func (a *app) counterCreateCommand() *cobra.Command {
	var shards int
	cmd := a.splitCommand("create KEY --shards N", "create a counter, or add shards to it",
		"Prints the resulting number of shards. Never removes a shard or changes the value.", 1,
		func(ctx context.Context, c *client.Client, key []byte, _ []string) error {
			n, err := c.SplitCounter(key).Create(ctx, shards)
			if err != nil {
				return err
			}
			return afterWrite(a.printer(false).Report(&createResult{inspect.NewKey(key), n}))
		})
	cmd.Flags().IntVar(&shards, "shards", 0, "number of keys over which the counter is split, from 1 to 1024")
	requireFlag(cmd, "shards")
	return cmd
}

func (a *app) counterDelCommand() *cobra.Command {
	return a.splitCommand("del KEY", "delete a counter with all of its shards", "Succeeds even if the counter does not exist.", 1,
		func(ctx context.Context, c *client.Client, key []byte, _ []string) error {
			if err := c.SplitCounter(key).Delete(ctx); err != nil {
				return err
			}
			return afterWrite(a.printer(false).Report(&writeResult{"counter del", inspect.NewKey(key), true}))
		})
}
