package ctl

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

const txnHelp = `Applies all writes if all conditions hold, and otherwise none.
Without writes, it reads all keys at one moment. The clauses may be in any order:

  if-value KEY VALUE    the key must have this value
  if-absent KEY         the key must have no value
  if-exists KEY         the key must have a value
  if-context KEY T      the key must be unchanged since the -o json that printed the context T
  put KEY VALUE         write the key
  del KEY               delete the key
  get KEY               print the key and its value; it cannot be combined with put or del

A transaction has at most 256 keys, each with at most one condition and one write. --ttl and
--expires apply to every put.

A get that finds no value prints "not found", so scripts should use -o json. The exit code is 0
if all conditions hold, 1 if a condition fails, 2 for an invalid command, 3 if the transaction
has failed, and 4 if its outcome is unknown.

After exit code 4, repeat the command with the --op and --since from the error. That applies
it at most once. With --resolve as well, the command instead prints the transaction's status,
and aborts it if it has not been applied; see kvctl resolve. The status holds only if the
clauses write the same keys as the transaction.`

const txnExample = `  kvctl txn if-value alice 100 if-value bob 0 put alice 30 put bob 70
  kvctl txn if-absent email:ada put email:ada user:1 put user:1 Ada
  kvctl txn get alice get bob`

// txnClauses has the number of arguments of each clause.
var txnClauses = map[string]int{"if-value": 2, "if-absent": 1, "if-exists": 1, "if-context": 2, "put": 2, "del": 1, "get": 1}

// txnFlags are the flags of kvctl txn.
type txnFlags struct {
	expiryFlags
	op      opFlags
	resolve bool
}

// transaction is the result of parsing the clauses.
type transaction struct {
	items   []client.TxnItem
	printed []int // the index of the item of each get
	writes  bool
}

func (a *app) txnCommand() *cobra.Command {
	var w txnFlags
	cmd := a.command("txn CLAUSE..", "read or write several keys in a cluster atomically", txnHelp, -2,
		func(ctx context.Context, args []string) error {
			t, err := a.parseTxn(args)
			if err != nil {
				return err
			}
			if err := t.setExpiry(&w.expiryFlags); err != nil {
				return err
			}
			var o client.TxnOptions
			if o.OpID, o.Since, err = w.op.parse(); err != nil {
				return err
			}
			o.Retried = o.OpID != distrib.OpID{}
			if w.resolve && !o.Retried {
				return usagef("--resolve needs the --op and --since from the error of the transaction")
			}
			return a.withClient(ctx, func(c *client.Client) error {
				if w.resolve {
					status, err := c.TxnStatus(ctx, t.items, o.OpID, o.Since)
					return qualifyAborted(status, a.printStatus(t.items[0].Key, args[1], o.OpID, status, err))
				}
				r, err := c.Txn(ctx, t.items, o)
				if err != nil {
					return suggestTxnRetry(err)
				}
				return a.printTxn(t, r)
			})
		})
	cmd.Example = txnExample
	a.hexFlag(cmd.Flags())
	w.expiryFlags.bind(cmd)
	w.op.bind(cmd, "operation ID, to retry a transaction with an unknown outcome without applying it twice")
	cmd.Flags().BoolVar(&w.resolve, "resolve", false, "with --op, print whether the transaction was applied instead of retrying it")
	return cmd
}

func (a *app) parseTxn(args []string) (*transaction, error) {
	t := &transaction{}
	hint := ""
	for len(args) > 0 {
		n, ok := txnClauses[args[0]]
		if !ok {
			return nil, usagef("unknown clause %q: want if-value, if-absent, if-exists, if-context, put, del or get%s", args[0], hint)
		}
		if len(args) <= n {
			return nil, usagef("the last clause, %s, has only %d of its %d arguments", args[0], len(args)-1, n)
		}
		if err := a.addClause(t, args[0], args[1:n+1]); err != nil {
			return nil, err
		}
		hint = ""
		if n == 1 && len(args) > 2 {
			hint = fmt.Sprintf("; each key needs its own clause: %[1]s %[2]s %[1]s %[3]s", args[0], args[1], args[2])
		}
		args = args[n+1:]
	}
	if t.writes && len(t.printed) > 0 {
		return nil, usagef("a transaction with put or del returns no values: get them first with -o json, and pass their contexts to if-context")
	}
	return t, nil
}

// addClause adds a clause to the item of its key, which is the first of args.
func (a *app) addClause(t *transaction, name string, args []string) error {
	key, err := a.parseKey(args[0])
	if err != nil {
		return err
	}
	i := slices.IndexFunc(t.items, func(item client.TxnItem) bool { return bytes.Equal(item.Key, key) })
	if i < 0 {
		i = len(t.items)
		t.items = append(t.items, client.TxnItem{Key: key})
	}
	item := &t.items[i]
	switch name {
	case "get":
		t.printed = append(t.printed, i)
	case "put", "del":
		if item.Value != nil || item.Delete {
			return usagef("%s %q: the key already has a put or del", name, args[0])
		}
		t.writes, item.Delete = true, name == "del"
		if !item.Delete {
			item.Value, err = a.parseBytes("VALUE", args[1])
		}
	default:
		if item.If != nil {
			return usagef("%s %q: the key already has a condition", name, args[0])
		}
		item.If = &client.Expected{Absent: name == "if-absent", Exists: name == "if-exists"}
		if name == "if-value" {
			item.If.Value, err = a.parseBytes("VALUE", args[1])
		} else if name == "if-context" {
			item.If.Context, err = (&tokenFlag{&args[1]}).decode(name, "get -o json")
		}
	}
	return err
}

// setExpiry applies --ttl or --expires to every put.
func (t *transaction) setExpiry(flags *expiryFlags) error {
	ttl, expires, err := flags.expiry()
	if err != nil {
		return err
	}
	unused := ttl != 0 || !expires.IsZero()
	for i := range t.items {
		if item := &t.items[i]; item.Value != nil {
			item.TTL, item.Expires, unused = ttl, expires, false
		}
	}
	if unused {
		return usagef("--ttl and --expires need a put")
	}
	return nil
}

// suggestTxnRetry adds the flags for a retry to the error of a transaction with an unknown outcome.
// It returns any other error unchanged.
func suggestTxnRetry(err error) error {
	e, ok := errors.AsType[*client.Error](err)
	if !ok || e.Outcome != client.Unknown {
		return err
	}
	suggestion := fmt.Sprintf("repeat the command with %s to apply it at most once; add --resolve to only find out whether it was applied", opArgs(e))
	if errors.Is(e, client.ErrHistoryExpired) {
		suggestion = "read the keys, and decide from their values"
	}
	return &statusError{code: exitUnknown, err: err, suggestion: suggestion}
}

// qualifyAborted rewords the error of printStatus for the status Aborted. The cluster looks for the
// operation ID only in the given keys, so it also reports that status if they are the wrong ones.
func qualifyAborted(status client.OpStatus, err error) error {
	if e, ok := errors.AsType[*statusError](err); ok && status == client.Aborted {
		e.err = errors.New("txn: the transaction was not applied and never will be, but this holds only if these clauses write the same keys")
		e.suggestion = "compare the keys and the namespace with the original command; only if they are the same, repeat it without --op and --since"
	}
	return err
}

// txnResult is the result of kvctl txn.
type txnResult struct {
	Op    string          `json:"op"`
	OK    bool            `json:"ok"`
	Items []txnItemResult `json:"items"`
	OpID  string          `json:"op_id,omitempty"`

	printed []int // as in transaction
}

type txnItemResult struct {
	inspect.Key
	Mismatch bool   `json:"mismatch,omitempty"`
	Version  uint64 `json:"version"`
	Current  *item  `json:"current,omitempty"`
}

// WriteText writes the results of the gets, if all conditions have held.
func (r *txnResult) WriteText(w io.Writer, style inspect.Style) {
	if !r.OK {
		return
	}
	for _, i := range r.printed {
		r.Items[i].Current.WriteText(w, style)
	}
}

// printTxn prints the result of a transaction, and returns an error if a condition failed.
func (a *app) printTxn(t *transaction, r *client.TxnResult) error {
	report := &txnResult{Op: "txn", OK: r.Applied, OpID: formatOp(r.OpID), printed: t.printed}
	var mismatches []error
	for i, result := range r.Items {
		v := txnItemResult{Key: inspect.NewKey(t.items[i].Key), Mismatch: result.Mismatch, Version: result.Version}
		if result.Current != nil {
			v.Current = itemOf(result.Current, false)
		}
		if result.Mismatch {
			mismatches = append(mismatches, fmt.Errorf("txn: condition on %q failed: %s", t.items[i].Key, describeCurrent(result.Current)))
		}
		report.Items = append(report.Items, v)
	}
	if err := a.printer(true).Report(report); err != nil && t.writes {
		return afterWrite(err)
	} else if err != nil {
		return err
	}
	if len(mismatches) > 0 {
		return &statusError{code: exitNotFound, err: errors.Join(mismatches...)}
	}
	for _, i := range t.printed {
		if !report.Items[i].Current.Found {
			fmt.Fprintf(a.stderr, "get %q: not found\n", t.items[i].Key)
		}
	}
	return nil
}
