package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

func (a *app) setCommand() *cobra.Command {
	group := a.group("set", "use a set that is split over several keys",
		`A set is stored in the keys KEY#0, KEY#1 and so on, its shards, so that many nodes share
its writes. KEY stores the number of shards. Do not change these keys with put or del.
To write an ordinary key, use kvctl put.`)
	open := func(c *client.Client, key []byte) splitKey { return c.SplitSet(key) }
	group.AddCommand(
		a.setChangeCommand("add", "add members to a set", "Creates the set with 16 shards if it does not exist.", (*client.SplitSet).Add),
		a.setChangeCommand("remove", "remove members from a set", "Succeeds even if the set does not have them.", (*client.SplitSet).Remove),
		a.setContainsCommand(), a.setMembersCommand(), a.splitDelCommand("set", open),
		a.splitCreateCommand("set", open, "create a set",
			"Prints the number of shards. A shard holds up to 1 MiB, and an existing set cannot get more."))
	return group
}

// setChangeResult is the result of kvctl set add and kvctl set remove. It has no text output.
type setChangeResult struct {
	writeResult
	Changed int `json:"changed"` // number of members that were added or removed
}

func (a *app) setChangeCommand(verb, short, long string, change func(*client.SplitSet, context.Context, []byte) (bool, error)) *cobra.Command {
	return a.splitCommand(verb+" KEY MEMBER..", short, long+"\nThe members are processed in order, and not atomically.", -2,
		func(ctx context.Context, c *client.Client, key []byte, args []string) (err error) {
			members := make([][]byte, len(args))
			for i, arg := range args {
				if members[i], err = a.parseBytes("MEMBER", arg); err != nil {
					return err
				}
			}
			set, result := c.SplitSet(key), &setChangeResult{writeResult: writeResult{"set " + verb, inspect.NewKey(key), true}}
			for i, member := range members {
				changed, err := change(set, ctx, member)
				switch {
				case err != nil && i > 0:
					return fmt.Errorf("after %d of %d members: %w", i, len(members), err)
				case err != nil:
					return err
				case changed:
					result.Changed++
				}
			}
			return a.printer(false).Report(result)
		})
}

func (a *app) setContainsCommand() *cobra.Command {
	return a.splitCommand("contains KEY MEMBER", "check whether a set has a member", "Exits with 1 if the set does not have the member, or does not exist.", 2,
		func(ctx context.Context, c *client.Client, key []byte, args []string) error {
			member, err := a.parseBytes("MEMBER", args[0])
			if err != nil {
				return err
			}
			found, err := c.SplitSet(key).Contains(ctx, member)
			if err != nil {
				return err
			}
			if err := a.printer(false).Report(&writeResult{"set contains", inspect.NewKey(key), found}); err != nil || found {
				return err
			}
			return &statusError{code: exitNotFound, err: fmt.Errorf("set contains %q: %q is not a member", key, member)}
		})
}

// setMember is one item of kvctl set members.
type setMember struct{ inspect.Value }

// WriteText writes the escaped member on one line.
func (m *setMember) WriteText(w io.Writer, style inspect.Style) {
	fmt.Fprintln(w, style.Bytes(m.Bytes()))
}

func (a *app) setMembersCommand() *cobra.Command {
	cmd := a.splitCommand("members KEY", "list the members of a set",
		"Prints one escaped member per line, in sorted order. Exits with 1 if the set does not exist,\nand with 3 if a shard is unavailable.", 1,
		func(ctx context.Context, c *client.Client, key []byte, _ []string) error {
			members, err := c.SplitSet(key).Members(ctx)
			if err != nil {
				return err
			}
			p := a.printer(true)
			p.BeginList("members")
			for _, m := range members {
				if err := p.Item(&setMember{inspect.NewValue(m)}); err != nil {
					return err
				}
			}
			return p.Close(nil)
		})
	cmd.SuggestFor = []string{"get", "list"}
	return cmd
}
