package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
)

func (a *app) onlineLoadCommand() *cobra.Command {
	var flags levelFlags
	cmd := a.command("load FILE.jsonl[.zst]", "load key-value pairs from a JSON Lines file into a cluster",
		loadFormatHelp+`Each pair overwrites its key like kvctl put, so a load can be repeated. The load slows
down while the cluster is overloaded, and stops if writes keep failing for another
reason for three times --timeout. A collection has type and members in place of value, as
kvctl scan -o jsonl prints them.`, 1,
		func(ctx context.Context, args []string) error {
			level, err := flags.level()
			if err != nil {
				return err
			}
			return a.withClient(ctx, func(c *client.Client) error {
				return a.withLoader(ctx, args[0], func(l *loader) error {
					dataset.AcceptCollections(l.src, encodeCollection)
					put := func(ctx context.Context, writes []client.Write) []client.PutResult {
						results := c.BatchPut(ctx, writes)
						for _, r := range results {
							if r.Err == nil {
								a.warnFallbacks(r.Put.Acknowledged, fallbackWrite)
							}
						}
						return results
					}
					w := &loadWriter{
						put: put, level: level, retryFor: 3 * a.conn.timeout, atLine: l.atLine,
						warnings: a.stderr, window: loadBatchPairs,
					}
					return l.run(ctx, checkClusterPair, func(batch []dataset.Pair) error { return w.store(ctx, batch) })
				})
			})
		})
	flags.bind(cmd, true)
	cmd.ValidArgsFunction = nil
	return cmd
}

func checkClusterPair(p dataset.Pair) error {
	return cmp.Or(distrib.CheckKey(p.Key), distrib.CheckValue(p.Value))
}

// loadPause is the shortest pause before failed writes are sent again.
const loadPause = 100 * time.Millisecond

// loadWriter writes the batches of a load to a cluster.
type loadWriter struct {
	put      func(context.Context, []client.Write) []client.PutResult
	level    client.Level
	retryFor time.Duration // how long writes may keep failing, unless the reason is overload
	atLine   func(dataset.Pair, error) error
	warnings io.Writer

	window int // the number of writes to send together; it shrinks while writes fail
	warned bool
}

// loadWrite is a write that has not been acknowledged yet.
type loadWrite struct {
	dataset.Pair
	options client.PutOptions
}

func (w *loadWriter) optionsFor(p dataset.Pair) client.PutOptions {
	return client.PutOptions{Level: w.level, Expires: p.Expires, Type: distrib.Type(p.Type)}
}

// store returns nil once the last pair of each key in batch has been acknowledged. The next batch
// therefore overwrites this one.
func (w *loadWriter) store(ctx context.Context, batch []dataset.Pair) error {
	last := make(map[string]int, len(batch))
	for i, p := range batch {
		last[string(p.Key)] = i
	}
	var queue []loadWrite
	for i, p := range batch {
		if last[string(p.Key)] == i {
			queue = append(queue, loadWrite{p, w.optionsFor(p)})
		}
	}
	for progress := time.Now(); len(queue) > 0; {
		n := min(len(queue), w.window)
		failed, err := w.send(ctx, queue[:n])
		if err == nil {
			queue, w.window, progress = queue[n:], min(2*w.window, loadBatchPairs), time.Now()
			continue
		}
		overloaded := errors.Is(err, client.ErrOverloaded)
		if len(failed) < n || overloaded {
			progress = time.Now()
		}
		if isPermanent(err) || time.Since(progress) >= w.retryFor {
			return err
		}
		if overloaded && !w.warned {
			fmt.Fprintf(w.warnings, "\rwarning: the cluster is overloaded, so the load slows down: %s\n", err)
			w.warned = true
		}
		queue, w.window = slices.Concat(failed, queue[n:]), max(n/2, 1)
		pause := loadPause
		if e := (*client.Error)(nil); errors.As(err, &e) {
			pause = max(pause, e.RetryAfter)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// send performs the writes concurrently. It returns those that failed, ready to be sent again, and
// the first permanent error, or else the first error.
func (w *loadWriter) send(ctx context.Context, list []loadWrite) (failed []loadWrite, err error) {
	writes := make([]client.Write, len(list))
	for i, p := range list {
		writes[i] = client.Write{Key: p.Key, Value: p.Value, Options: p.options}
	}
	for i, r := range w.put(ctx, writes) {
		if r.Err == nil {
			continue
		}
		p := list[i]
		var e *client.Error
		switch {
		case errors.Is(r.Err, client.ErrAborted), isExpired(r.Err) && !isUnknown(r.Err):
			// No attempt has been applied, so the write can start over with a new identity.
			p.options = w.optionsFor(p.Pair)
		case errors.As(r.Err, &e) && e.Outcome == client.Unknown:
			p.options.Ticket, p.options.OpID, p.options.Since = e.Ticket, e.OpID, e.Since
			p.options.Retried = e.OpID != distrib.OpID{}
		}
		failed = append(failed, p)
		if err == nil || (isPermanent(r.Err) && !isPermanent(err)) {
			err = w.atLine(p.Pair, r.Err)
		}
	}
	return failed, err
}

// isPermanent reports whether a write cannot be retried after err. If an earlier attempt may have
// been applied, a new identity could bring back a value that has been overwritten since.
func isPermanent(err error) bool {
	return errors.Is(err, client.ErrInvalid) || errors.Is(err, client.ErrTooLarge) || errors.Is(err, client.ErrUnimplemented) ||
		(isExpired(err) && isUnknown(err))
}

// isExpired reports whether err means that the ticket or the operation ID of a write is too old.
func isExpired(err error) bool {
	return errors.Is(err, client.ErrTicketExpired) || errors.Is(err, client.ErrHistoryExpired)
}

func isUnknown(err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return ok && e.Outcome == client.Unknown
}
