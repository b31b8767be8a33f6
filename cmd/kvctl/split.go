package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// splitKey has the methods that split counters and sets have in common.
type splitKey interface {
	Create(ctx context.Context, shards int) (int, error)
	Delete(ctx context.Context) error
}

// splitCommand is like command, for a command whose first argument names a counter or a set. do
// receives the remaining arguments. Unless do returns a statusError, the command must be safe to
// repeat after an unknown outcome.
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

// createResult is the result of kvctl counter create and kvctl set create.
type createResult struct {
	inspect.Key
	Shards int `json:"shards"`
}

// WriteText writes only the number of shards.
func (r *createResult) WriteText(w io.Writer, _ inspect.Style) { fmt.Fprintln(w, "shards:", r.Shards) }

func (a *app) splitCreateCommand(kind string, open func(*client.Client, []byte) splitKey, short, long string) *cobra.Command {
	var shards int
	cmd := a.splitCommand("create KEY --shards N", short, long, 1, func(ctx context.Context, c *client.Client, key []byte, _ []string) error {
		n, err := open(c, key).Create(ctx, shards)
		if err != nil {
			return err
		}
		return a.printer(false).Report(&createResult{inspect.NewKey(key), n})
	})
	cmd.Flags().IntVar(&shards, "shards", 0, "number of keys over which the "+kind+" is split, from 1 to 1024")
	_ = cmd.MarkFlagRequired("shards")
	return cmd
}

func (a *app) splitDelCommand(kind string, open func(*client.Client, []byte) splitKey) *cobra.Command {
	return a.splitCommand("del KEY", "delete a "+kind+" with all of its shards", "Succeeds even if the "+kind+" does not exist.", 1,
		func(ctx context.Context, c *client.Client, key []byte, _ []string) error {
			if err := open(c, key).Delete(ctx); err != nil {
				return err
			}
			return a.printer(false).Report(&writeResult{kind + " del", inspect.NewKey(key), true})
		})
}
