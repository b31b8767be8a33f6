package ctl

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
)

// watchWarningInterval limits how often kvctl watch reports that it is retrying.
const watchWarningInterval = 10 * time.Second

func (a *app) watchCommand() *cobra.Command {
	var l levelFlags
	var prefix string
	cmd := a.command("watch (KEY | --prefix P/)", "print a key, or the keys under a prefix, whenever they change",
		`Prints the current state as kvctl scan does. It then prints each key that has changed, until
it is interrupted. A key that was deleted or has expired is printed as "not found". A watch
may skip intermediate values, but it always reaches the latest one, also when nodes fail.

--prefix needs a namespace that was created with --ordered. The prefix must include the first
slash, and may have up to 1,000 keys.`, 0,
		func(ctx context.Context, args []string) error {
			if (len(args) == 0) == (prefix == "") {
				return usagef("want either KEY or --prefix")
			}
			watch, arg := a.watchPrefix, prefix
			if len(args) > 0 {
				watch, arg = a.watchKey, args[0]
			}
			key, err := a.parseKey(arg)
			if err != nil {
				return err
			}
			o := client.WatchOptions{OnRetry: a.retryWarner(key)}
			if o.Level, err = l.level(); err != nil {
				return err
			}
			return a.withClient(ctx, func(c *client.Client) error {
				err := watch(ctx, c, key, o)
				if ctx.Err() != nil {
					return nil // an interrupt is the normal end
				}
				return err
			})
		})
	cmd.Args = cobra.MaximumNArgs(1)
	a.hexFlag(cmd.Flags())
	l.bind(cmd, false)
	cmd.Flags().Lookup("strict").Usage = "has no effect, because a watch is always strict"
	cmd.Flags().StringVar(&prefix, "prefix", "", "watch the keys that start with this prefix")
	return cmd
}

// retryWarner returns a function that prints a watch's errors, with a rate limit.
func (a *app) retryWarner(key []byte) func(error) {
	var last time.Time
	return func(err error) {
		if time.Since(last) >= watchWarningInterval {
			last = time.Now()
			fmt.Fprintf(a.stderr, "warning: cannot watch %q, retrying: %s\n", key, strings.ReplaceAll(err.Error(), "\n", "; "))
		}
	}
}

func (a *app) watchKey(ctx context.Context, c *client.Client, key []byte, o client.WatchOptions) error {
	if bytes.HasSuffix(key, []byte("/")) {
		fmt.Fprintf(a.stderr, "note: watching the single key %q; use --prefix for the keys under it\n", key)
	}
	p := a.printer(true)
	for item, err := range c.Watch(ctx, key, o) {
		if err == nil {
			err = p.Report(itemOf(item, false))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (a *app) watchPrefix(ctx context.Context, c *client.Client, prefix []byte, o client.WatchOptions) error {
	p, before := a.printer(true), []*client.Item(nil)
	for items, err := range c.WatchPrefix(ctx, prefix, o) {
		if err != nil {
			return err
		}
		if len(before) == 0 && len(items) == 0 {
			fmt.Fprintf(a.stderr, "note: no key starts with %q yet\n", prefix)
		}
		for _, item := range changedItems(before, items) {
			if err := p.Report(itemOf(item, false)); err != nil {
				return err
			}
		}
		before = items
	}
	return nil
}

// changedItems returns the keys that differ between two states, in order. A key that is gone has no
// siblings.
func changedItems(before, after []*client.Item) (list []*client.Item) {
	old, changed := map[string]*client.Item{}, map[string]*client.Item{}
	for _, item := range before {
		old[string(item.Key)], changed[string(item.Key)] = item, &client.Item{Key: item.Key}
	}
	sameVersion := func(a, b distrib.Sibling) bool {
		return a.Dot == b.Dot && a.Value.Time == b.Value.Time && a.Value.Deleted == b.Value.Deleted
	}
	for _, item := range after {
		key := string(item.Key)
		changed[key] = item
		if was := old[key]; was != nil && slices.EqualFunc(was.Siblings, item.Siblings, sameVersion) {
			delete(changed, key)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(changed)) {
		list = append(list, changed[key])
	}
	return list
}
