package ctl

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

func (a *app) batchCommand() *cobra.Command {
	batch := a.group("batch", "read or write several keys in a cluster",
		`A batch is not atomic: each key succeeds or fails independently. The exit code is the
highest of the keys' exit codes. For batch get, a key that is not found counts as 1.
kvctl txn reads or writes several keys atomically.`)
	batch.AddCommand(a.batchGetCommand(), a.batchPutCommand())
	return batch
}

func (a *app) batchGetCommand() *cobra.Command {
	var l levelFlags
	cmd := a.command("get KEY..", "read several keys",
		"Prints one line per key: the escaped key, a tab and the escaped value.", -1,
		func(ctx context.Context, args []string) error {
			keys := make([][]byte, len(args))
			for i, arg := range args {
				var err error
				if keys[i], err = a.parseKey(arg); err != nil {
					return err
				}
			}
			level, err := l.level()
			if err != nil {
				return err
			}
			return a.withClient(ctx, func(c *client.Client) error {
				worst := worstError{app: a}
				p := a.printer(true)
				p.BeginList("items")
				for i, r := range c.BatchGet(ctx, keys, client.GetOptions{Level: level}) {
					var v inspect.Report
					if r.Err != nil {
						v = failedItem{item: &item{Key: inspect.NewKey(keys[i]), Error: r.Err.Error()}}
						worst.add(r.Err)
					} else {
						a.warnFallbacks(r.Item.Answered, fallbackRead)
						read := itemOf(r.Item, false)
						v = read
						if !read.Found {
							worst.add(&statusError{code: exitNotFound, err: fmt.Errorf("get %q: not found", keys[i])})
						}
					}
					if err := p.Item(v); err != nil {
						return err
					}
				}
				return errors.Join(p.Close(nil), worst.error())
			})
		})
	a.hexFlag(cmd.Flags())
	l.bind(cmd, false)
	return cmd
}

func (a *app) batchPutCommand() *cobra.Command {
	var w putFlags
	cmd := a.command("put KEY VALUE [KEY VALUE]..", "write several keys", "Writes each value like kvctl put.", -2,
		func(ctx context.Context, args []string) error {
			if len(args)%2 != 0 {
				return usagef("got %d arguments, want a value for each key", len(args))
			}
			o, err := w.options()
			if err != nil {
				return err
			}
			writes := make([]client.Write, len(args)/2)
			for i := range writes {
				key, value, err := a.parsePair(args[2*i], args[2*i+1])
				if err != nil {
					return err
				}
				writes[i] = client.Write{Key: key, Value: value, Options: o}
			}
			return a.withClient(ctx, func(c *client.Client) error {
				worst := worstError{app: a}
				p := a.printer(true)
				p.BeginList("results")
				for i, r := range c.BatchPut(ctx, writes) {
					v := &putResult{Op: "put", Key: inspect.NewKey(writes[i].Key)}
					if r.Err != nil {
						v.Error = r.Err.Error()
						worst.add(r.Err)
					} else {
						a.warnFallbacks(r.Put.Acknowledged, fallbackWrite)
						v = putResultOf("put", writes[i].Key, r.Put)
					}
					if err := p.Item(v); err != nil {
						return afterWrite(err)
					}
				}
				return errors.Join(afterWrite(p.Close(nil)), worst.error())
			})
		})
	a.hexFlag(cmd.Flags())
	w.levelFlags.bind(cmd, true)
	w.expiryFlags.bind(cmd)
	return cmd
}

// worstError counts the per-key errors of a batch and keeps the first one with the highest exit
// code.
type worstError struct {
	app        *app
	failed     int
	worst      error
	code       int
	suggestion string
}

func (w *worstError) add(err error) {
	code, suggestion := w.app.classify(err)
	w.failed++
	if code > w.code {
		w.worst, w.code, w.suggestion = err, code, suggestion
	}
}

func (w *worstError) error() error {
	switch w.failed {
	case 0:
		return nil
	case 1:
		return w.worst
	}
	return &statusError{code: w.code, err: errors.New(strconv.Itoa(w.failed) + " keys failed, for example: " + w.worst.Error()), suggestion: w.suggestion}
}
