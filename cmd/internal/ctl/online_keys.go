package ctl

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// printTrace prints the line that --trace requests, if trace is set.
func (a *app) printTrace(trace bool, c *client.Client, key []byte, since time.Time, detail string) {
	if trace {
		owners, _ := c.Where(key)
		fmt.Fprintf(a.stderr, "trace: %s; replicas %s; %s\n", detail, joinNames(owners), time.Since(since).Round(10*time.Microsecond))
	}
}

func (a *app) onlineGetCommand() *cobra.Command {
	var l levelFlags
	var raw, repair, trace bool
	var maxStaleness time.Duration
	cmd := a.command("get KEY", "read a key from a cluster",
		`Prints the value followed by a newline. If the key has several siblings (concurrent
values), prints each with its version metadata. The next put or del replaces all of
them. Exits with 1 if the key is not found.`, 1,
		func(ctx context.Context, args []string) error {
			key, err := a.parseKey(args[0])
			if err != nil {
				return err
			}
			level, err := l.level()
			if err != nil {
				return err
			}
			return a.withClient(ctx, func(c *client.Client) error {
				start := time.Now()
				got, err := c.Get(ctx, key, client.GetOptions{Level: level, Repair: repair, MaxStaleness: maxStaleness})
				if err != nil {
					return err
				}
				detail := "answered by " + describeAcks(got.Answered)
				if got.Repaired {
					detail += " (at least one was stale)"
				}
				if got.Age > 0 {
					detail += fmt.Sprintf(" up to %s earlier, through a read replica", got.Age)
				}
				a.printTrace(trace, c, key, start, detail)
				a.warnFallbacks(got.Answered, fallbackRead)
				return a.printItem(args[0], got, raw)
			})
		})
	a.hexFlag(cmd.Flags())
	l.bind(cmd, false)
	cmd.Flags().BoolVar(&raw, "raw", false, "print only the bytes of the value, without a newline")
	cmd.Flags().BoolVar(&repair, "repair", false, "wait until read repair has updated the stale replicas")
	cmd.Flags().DurationVar(&maxStaleness, "max-staleness", 0,
		"accept a result that is up to this old, such as 500ms, so that a read replica of a hot key can answer")
	traceFlag(cmd.Flags(), &trace)
	return cmd
}

// The consequences of a fallback, for warnFallbacks.
const (
	fallbackRead  = "this read may miss acknowledged writes"
	fallbackWrite = "reads may miss this write for now, and earlier values may remain as siblings"
)

// warnFallbacks prints a warning with the given consequence if a fallback counted towards a quorum.
// A command that handles many keys warns only once.
func (a *app) warnFallbacks(acks []client.Ack, consequence string) {
	i := slices.IndexFunc(acks, func(p client.Ack) bool { return p.FallbackFor != "" })
	if i < 0 || a.warnedOfFallback {
		return
	}
	a.warnedOfFallback = true
	fmt.Fprintf(a.stderr, "warning: %s counted in place of the replica %s, so %s; --strict fails instead\n",
		acks[i].Node, acks[i].FallbackFor, consequence)
}

// warnSiblings prints a warning if a write left key with so many siblings that it is approaching
// the limit.
func (a *app) warnSiblings(key []byte, n int) {
	if n >= distrib.SiblingWarningThreshold {
		fmt.Fprintf(a.stderr, "warning: %q has %d siblings, and puts with a stale context are rejected at %d; a client is probably reusing an old context\n",
			key, n, distrib.MaxSiblings)
	}
}

func traceFlag(f *pflag.FlagSet, to *bool) {
	f.BoolVar(to, "trace", false, "print the nodes involved and the latency to stderr")
}

// printItem prints the result of a get. arg is the key as it appeared on the command line.
func (a *app) printItem(arg string, got *client.Item, raw bool) error {
	live := got.Live()
	value, err := got.Value()
	isCollection := errors.Is(err, client.ErrWrongType)
	if got.Resolved() && !isCollection {
		fmt.Fprintf(a.stderr, "%d siblings were merged by the namespace's resolver; use -o json to see them all\n", len(got.Siblings))
	}
	if a.format != inspect.Text && !raw {
		if err := a.printer(true).Report(itemOf(got, true)); err != nil {
			return err
		}
	}
	switch {
	case !got.Found():
		return &statusError{code: exitNotFound, err: fmt.Errorf("get %q: not found", got.Key)}
	case a.format != inspect.Text && !raw:
		return nil
	case err == nil:
		return a.printValue(got.Key, value, time.Time{}, raw)
	case isCollection && raw:
		return &statusError{code: exitUsage, err: err, suggestion: "kvctl get " + a.keyArgs(arg)}
	case isCollection && len(live) == 1:
		_, err := fmt.Fprintln(a.stdout, contentOf(live[0]).collectionText(inspect.Style{Hex: a.hex}))
		return err
	case raw:
		return &statusError{
			code:       exitUsage,
			err:        fmt.Errorf("get %q: the key has %d siblings, but --raw can print only one value", got.Key, len(live)),
			suggestion: "kvctl get " + a.keyArgs(arg),
		}
	}
	for _, s := range siblingsOf(got) {
		s.WriteText(a.stdout, inspect.Style{Hex: a.hex, Full: true})
	}
	fmt.Fprintf(a.stderr, "the key has %d siblings (concurrent values); the next kvctl put or del replaces them all\n", len(live))
	return nil
}

// putFlags are the flags of put, del and batch put.
type putFlags struct {
	levelFlags
	expiryFlags
	op              opFlags
	context, ticket tokenFlag
	trace           bool
}

// bind adds the flags that put and del have in common.
func (w *putFlags) bind(cmd *cobra.Command) {
	w.levelFlags.bind(cmd, true)
	cmd.Flags().Var(&w.context, "context", "replace only the versions that the get -o json with this causal context saw")
	cmd.Flags().Var(&w.ticket, "ticket", "ticket from the error, to retry an eventually consistent write with an unknown outcome without applying it twice")
	w.op.bind(cmd, retryOpUsage)
	cmd.MarkFlagsMutuallyExclusive("ticket", "op")
	traceFlag(cmd.Flags(), &w.trace)
}

// options validates the flags and returns the options for a put.
func (w *putFlags) options() (o client.PutOptions, err error) {
	if o.Level, err = w.level(); err != nil {
		return o, err
	}
	if o.TTL, o.Expires, err = w.expiry(); err != nil {
		return o, err
	}
	if o.OpID, o.Since, err = w.op.parse(); err != nil {
		return o, err
	}
	o.Retried = o.OpID != distrib.OpID{}
	if o.Ticket, err = w.ticket.decode("--ticket", "the write that failed"); err != nil {
		return o, err
	}
	o.Context, err = w.context.context()
	return o, err
}

func (a *app) onlinePutCommand() *cobra.Command {
	var w putFlags
	cmd := a.command("put KEY VALUE", "write a key to a cluster",
		`Overwrites the key. Only a write that is concurrent with this one can become a sibling.

With --context, replaces only the versions that the get with that context saw, and a
value that was written since is kept as a sibling. With --consistency linearizable as
well, the put instead fails with exit code 1 if the key has been written since.`, 2,
		func(ctx context.Context, args []string) error {
			key, value, err := a.parsePair(args[0], args[1])
			if err != nil {
				return err
			}
			o, err := w.options()
			if err != nil {
				return err
			}
			return a.writeOnline(ctx, &w, o.Level, "put", key, func(c *client.Client) (*client.Put, error) { return c.Put(ctx, key, value, o) })
		})
	a.hexFlag(cmd.Flags())
	w.bind(cmd)
	w.expiryFlags.bind(cmd)
	return cmd
}

// writeOnline runs a put or delete and prints the result.
func (a *app) writeOnline(ctx context.Context, w *putFlags, level client.Level, op string, key []byte, do func(*client.Client) (*client.Put, error)) error {
	return a.withClient(ctx, func(c *client.Client) error {
		switch linearizable := c.IsLinearizable(level); {
		case linearizable && w.ticket.text != nil:
			return usagef("--ticket applies only to eventually consistent writes; retry a linearizable write with --op and --since")
		case !linearizable && w.op.op != "":
			return usagef("--op applies only to linearizable writes; add --consistency linearizable, or retry any other write with --ticket")
		}
		start := time.Now()
		p, err := do(c)
		if err != nil {
			return suggestTicket(err)
		}
		detail := "stored by " + describeAcks(p.Acknowledged)
		if id := formatOp(p.OpID); id != "" {
			detail += "; op id " + id
		}
		a.printTrace(w.trace, c, key, start, detail)
		a.warnFallbacks(p.Acknowledged, fallbackWrite)
		a.warnSiblings(key, p.Siblings)
		if p.Siblings > 1 {
			fmt.Fprintf(a.stderr, "the key now has %d siblings (concurrent values); run kvctl get to see them, then kvctl put to replace them all\n",
				p.Siblings)
		}
		return afterWrite(a.printer(false).Report(putResultOf(op, key, p)))
	})
}

// suggestTicket adds the flag for a retry to the error of an eventually consistent write with an
// unknown outcome. It returns any other error unchanged.
func suggestTicket(err error) error {
	e, ok := errors.AsType[*client.Error](err)
	if !ok || len(e.Ticket) == 0 || errors.Is(e, client.ErrTicketExpired) || errors.Is(e, client.ErrInvalid) {
		return err
	}
	return &statusError{code: exitUnknown, err: err, suggestion: fmt.Sprintf(
		"to apply the write at most once, repeat the command with --ticket %s", base64.StdEncoding.EncodeToString(e.Ticket))}
}

// casFlags are the flags of kvctl cas.
type casFlags struct {
	expiryFlags
	op             opFlags
	context        tokenFlag
	old            string
	absent, remove bool
}

// casCondition returns the condition that --absent, --context or --old specifies.
func (a *app) casCondition(w *casFlags) (e client.Expected, err error) {
	switch {
	case w.absent:
		e.Absent = true
	case w.context.text != nil:
		e.Context, err = w.context.context()
	default:
		e.Value, err = a.parseBytes("--old", w.old)
	}
	return e, err
}

func (a *app) onlineCasCommand() *cobra.Command {
	var w casFlags
	cmd := a.command("cas KEY (NEW | --delete) (--old OLD | --absent | --context T)", "compare-and-swap a key in a cluster",
		`Sets KEY to NEW, or deletes it with --delete, if the condition holds. The condition is
that the value is OLD (--old), that the key has no value (--absent), or that the key has
not been written since the get that returned the context T (--context). If the condition
fails, prints the current state of the key and exits with 1.

The operation is linearizable. A plain put that races with it may become a sibling,
unless the namespace was created with --promote always.`, -1,
		func(ctx context.Context, args []string) error {
			if len(args) == 2 == w.remove || len(args) > 2 {
				return usagef("got %d arguments, want KEY NEW, or KEY with --delete", len(args))
			}
			key, err := a.parseKey(args[0])
			if err != nil {
				return err
			}
			expected, err := a.casCondition(&w)
			if err != nil {
				return err
			}
			var o client.SwapOptions
			if o.TTL, o.Expires, err = w.expiry(); err != nil {
				return err
			}
			if o.OpID, o.Since, err = w.op.parse(); err != nil {
				return err
			}
			o.Retried = o.OpID != distrib.OpID{}
			do := func(c *client.Client) (*client.Swap, error) { return c.DeleteIf(ctx, key, expected, o) }
			if !w.remove {
				value, err := a.parseBytes("NEW", args[1])
				if err != nil {
					return err
				}
				do = func(c *client.Client) (*client.Swap, error) { return c.CompareAndSwap(ctx, key, expected, value, o) }
			}
			return a.withClient(ctx, func(c *client.Client) error {
				s, err := do(c)
				if err != nil {
					return err
				}
				return a.printSwap(args[0], s)
			})
		})
	a.hexFlag(cmd.Flags())
	f := cmd.Flags()
	w.op.bind(cmd, retryOpUsage)
	w.expiryFlags.bind(cmd)
	f.StringVar(&w.old, "old", "", "expected value; '' expects an empty value, not an absent key")
	f.BoolVar(&w.absent, "absent", false, "expect the key to have no value")
	f.Var(&w.context, "context", "expect no write since the get -o json that printed this causal context")
	f.BoolVar(&w.remove, "delete", false, "delete the key instead of writing a value")
	cmd.MarkFlagsOneRequired("old", "absent", "context")
	cmd.MarkFlagsMutuallyExclusive("old", "absent", "context")
	cmd.MarkFlagsMutuallyExclusive("delete", "ttl")
	cmd.MarkFlagsMutuallyExclusive("delete", "expires")
	return cmd
}

// printSwap prints the result of a compare-and-swap, and returns an error if the condition failed.
// arg is the key as it appeared on the command line.
func (a *app) printSwap(arg string, s *client.Swap) error {
	r := &casResult{
		writeResult: writeResult{"cas", inspect.NewKey(s.Current.Key), s.Swapped}, Version: s.Version,
		Current: itemOf(s.Current, true), OpID: formatOp(s.OpID),
	}
	if !s.Swapped {
		r.Mismatch = s.Mismatch.Error()
	}
	if err := a.printer(false).Report(r); err != nil || s.Swapped {
		return afterWrite(err)
	}
	return &statusError{
		code:       exitNotFound,
		err:        fmt.Errorf("cas %q: condition failed: %s", s.Current.Key, describeCurrent(s.Current)),
		suggestion: "kvctl get " + a.keyArgs(arg) + " --consistency linearizable",
	}
}

// describeCurrent summarizes the current state of a key for an error message.
func describeCurrent(i *client.Item) string {
	const shown = 64
	switch live := i.Live(); {
	case len(live) == 0:
		return "the key has no value"
	case len(live) > 1:
		return fmt.Sprintf("the key has %d siblings", len(live))
	case live[0].Type != distrib.TypeString:
		return fmt.Sprintf("the key holds a %s", live[0].Type)
	case len(live[0].Data) > shown:
		return fmt.Sprintf("the current value is %q..", live[0].Data[:shown])
	default:
		return fmt.Sprintf("the current value is %q", live[0].Data)
	}
}

// opStatusResult is the result of kvctl resolve.
type opStatusResult struct {
	inspect.Key
	OpID   string `json:"op_id"`
	Status string `json:"status"` // COMMITTED, ABORTED or HISTORY_EXPIRED
}

// WriteText writes only the status.
func (f *opStatusResult) WriteText(w io.Writer, _ inspect.Style) { fmt.Fprintln(w, f.Status) }

func (a *app) resolveCommand() *cobra.Command {
	var op opFlags
	cmd := a.command("resolve KEY --op ID --since TIME", "find out whether a linearizable write with an unknown outcome was applied",
		`Prints one of:

  COMMITTED        the write was applied (exit code 0)
  ABORTED          the write was not applied and never will be (exit code 1)
  HISTORY_EXPIRED  the key no longer remembers writes that are so old (exit code 4)

If the write has not been applied yet, resolve aborts it. An eventually consistent write
has no status. Repeat such a write with the --ticket that its error shows. For a
transaction, use kvctl txn --resolve.`, 1,
		func(ctx context.Context, args []string) error {
			key, err := a.parseKey(args[0])
			if err != nil {
				return err
			}
			id, since, err := op.parse()
			if err != nil {
				return err
			}
			return a.withClient(ctx, func(c *client.Client) error {
				status, err := c.OpStatus(ctx, key, id, since)
				return a.printStatus(key, args[0], id, status, err)
			})
		})
	a.hexFlag(cmd.Flags())
	op.bind(cmd, "operation ID from the error message of the write")
	requireFlag(cmd, "op")
	return cmd
}

// printStatus prints the result of a status query, whose error is err. It returns an error unless
// the write was applied. arg is the key as it appeared on the command line.
func (a *app) printStatus(key []byte, arg string, id distrib.OpID, status client.OpStatus, err error) error {
	if err != nil {
		return statusStillUnknown(err)
	}
	err = a.printer(false).Report(&opStatusResult{inspect.NewKey(key), formatOp(id), status.String()})
	switch {
	case err != nil || status == client.Committed:
		return afterWrite(err)
	case status == client.Aborted:
		return &statusError{
			code:       exitNotFound,
			err:        fmt.Errorf("resolve %q: the write was not applied and never will be", key),
			suggestion: newOperationSuggestion,
		}
	}
	return &statusError{
		code:       exitUnknown,
		err:        fmt.Errorf("resolve %q: cannot tell whether the write was applied: the key no longer remembers writes that are so old", key),
		suggestion: "kvctl get " + a.keyArgs(arg),
	}
}

// statusStillUnknown converts the error of a status query. The outcome in that error is the
// query's, and a reader could mistake it for the outcome of the write.
func statusStillUnknown(err error) error {
	e, ok := errors.AsType[*client.Error](err)
	if !ok || errors.Is(e, client.ErrInvalid) || errors.Is(e, client.ErrPermissionDenied) {
		return err
	}
	cause, _, _ := strings.Cut(e.Message, "; outcome ")
	return &statusError{
		code:       exitUnknown,
		err:        fmt.Errorf("%s; the write may or may not have been applied", cause),
		suggestion: "repeat this command when a majority of the key's replicas is reachable",
	}
}
