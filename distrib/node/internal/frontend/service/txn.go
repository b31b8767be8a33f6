package service

import (
	"cmp"
	"context"
	"errors"
	"math"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	protocol "github.com/cambiumdb/cambium/distrib/internal/model/txn"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/txn"
)

// txnKeyBytes is the approximate memory of the steps on one key of a transaction, without values.
const txnKeyBytes = 2 << 10

// txnName is the name of a transaction in messages. A query for its status has another name.
const txnName = "transaction"

// transaction is a validated request on several keys.
type transaction struct {
	server *Server
	opInfo // its key is the first one
	txn.Request
	reads []protocol.Read // as of the latest decision
}

// newTransaction authorizes a transaction and validates its keys. key returns the user key with an
// index, and whether it may be written.
func (s *Server) newTransaction(ctx context.Context, namespace string, write bool, n int, key func(int) ([]byte, bool)) (*transaction, error) {
	t := &transaction{server: s, op: txnName, linearizable: true, began: s.opts.Now()}
	if n == 0 || n > distrib.MaxTxnKeys {
		return t, invalid("want 1 to %d keys", distrib.MaxTxnKeys)
	}
	var err error
	if t.namespace, err = s.namespace(ctx, namespace, write); err != nil {
		return t, err
	}
	t.NoEventualWrites = t.namespace.Promotes() == distrib.PromoteAlways
	t.Keys = make([]protocol.Key, n)
	seen := make(map[string]bool, n)
	for i := range n {
		user, mayWrite := key(i)
		if err := t.namespace.CheckKey(user); err != nil {
			return t, invalid("item %d: %s", i, err)
		}
		if seen[string(user)] {
			return t, invalid("item %d: key %.80q occurs twice; put its condition and its write in one item", i, user)
		}
		seen[string(user)] = true
		t.Keys[i] = protocol.Key{Stored: t.namespace.Stored(user), MayWrite: mayWrite}
	}
	t.key = t.Keys[0].Stored
	return t, nil
}

// run executes the transaction. decide is as in protocol.Request, and can use t.reads. reserve is
// as in txn.Request, but its sizes include the memory of the steps.
func (t *transaction) run(ctx context.Context, decide func() ([]protocol.Write, error), reserve func(bytes int) bool) (txn.Result, error) {
	steps := len(t.Keys) * txnKeyBytes
	if !reserve(steps) {
		return txn.Result{}, &core.WithheldError{Bytes: steps}
	}
	var writes []protocol.Write
	t.Reserve = func(bytes int) bool { return reserve(steps + bytes) }
	t.Decide = func(reads []protocol.Read) (_ []protocol.Write, err error) {
		t.reads = reads
		if err := t.checkExpiry(); err != nil {
			return nil, err
		}
		writes, err = decide()
		return writes, err
	}
	r, err := t.server.opts.Txn.Run(ctx, &t.Request)
	if bytes := missingBytes(err); bytes > 0 {
		return r, &core.WithheldError{Bytes: steps + bytes}
	}
	t.recordTraffic(writes)
	return r, err
}

// missingBytes returns the memory without which a transaction has failed with err, or 0.
func missingBytes(err error) int {
	_, unknown := errors.AsType[*protocol.UnknownError](err)
	if withheld, ok := errors.AsType[*core.WithheldError](err); ok && !unknown && !errors.Is(err, core.ErrOverloaded) {
		return withheld.Bytes
	}
	return 0
}

// recordTraffic passes the keys to the detector of hot keys.
func (t *transaction) recordTraffic(writes []protocol.Write) {
	c := call{server: t.server, opInfo: t.opInfo}
	written := make([]bool, len(t.Keys))
	for _, w := range writes {
		c.key, written[w.Key] = t.Keys[w.Key].Stored, true
		c.recordTraffic(hotkey.Write, len(w.Value.Data))
	}
	for i, read := range t.reads {
		if !written[i] {
			c.key = t.Keys[i].Stored
			c.recordTraffic(hotkey.Read, coordinator.ValueBytes(read.Record))
		}
	}
}

// current returns the contents of the key with index i, as of the latest decision.
func (t *transaction) current(i int) *api.GetResponse {
	read := t.reads[i]
	return &api.GetResponse{
		Siblings: siblingsProto(t.namespace, read.Record, noExpiry), Version: read.Version,
		Context: core.AppendContext(nil, t.Keys[i].Stored, vclock.Context(read.Record)),
	}
}

// checkExpiry returns protocol.ErrConflict if one value has expired, while another one that expires
// no later was read before that. Only a register can declare a value expired, so the transaction
// has to read again.
func (t *transaction) checkExpiry() error {
	now, err := t.server.opts.Time.Now()
	if err != nil {
		return err
	}
	lastExpired, firstAlive := int64(0), int64(math.MaxInt64)
	for _, read := range t.reads {
		for _, s := range read.Record {
			switch v := &s.Value; {
			case !v.Deleted && v.Expires != 0:
				firstAlive = min(firstAlive, v.Expires)
			case v.Deleted && v.Expires <= now.Latest.UnixMilli(): // a later time is from a wrong clock
				lastExpired = max(lastExpired, v.Expires)
			}
		}
	}
	if firstAlive <= lastExpired {
		return protocol.ErrConflict
	}
	return nil
}

// failure converts the error of a transaction.
func (t *transaction) failure(ctx context.Context, err error) *api.Failure {
	a, cause := t.opInfo, err
	// The outcome of one step is not that of the transaction.
	step, isStep := errors.AsType[*coordinator.Error](err)
	if isStep {
		failed := *step
		failed.Outcome, cause = coordinator.Failed, &failed
		if core.IsSlot(step.Key) {
			a.op = "commit of the transaction on"
		} else {
			a.op, a.key = "transaction on", step.Key
		}
	}
	f := t.server.failure(ctx, a, cause)
	for _, m := range txnReasons {
		if errors.Is(err, m.err) {
			f.Code, f.Reason, f.RetryAfterMs = uint32(m.code), m.reason, 0
		}
	}
	if f.Reason == api.ReasonHistoryExpired && !errors.Is(err, protocol.ErrHistoryExpired) { // only the slot's history has expired
		f.Reason = api.ReasonUnavailable
	}
	if _, unknown := errors.AsType[*protocol.UnknownError](err); unknown {
		f.Outcome, f.Code = api.Failure_UNKNOWN, uint32(unknownOutcomeCode)
		f.Message = strings.TrimSuffix(f.Message, "; outcome FAILED") + "; outcome UNKNOWN"
		f.Suggestion = "read the keys"
		if t.id != (distrib.OpID{}) && f.Reason != api.ReasonHistoryExpired {
			f.Suggestion = "the same request again with retried set, or its status"
		}
	} else if isStep && t.op == txnName {
		// A replica may have executed the step, but that cannot make the transaction take effect.
		message := strings.ReplaceAll(f.Message, "the request may have been executed: ", "")
		f.Message = strings.TrimSuffix(message, "; outcome FAILED") + "; this attempt wrote nothing; outcome FAILED"
	}
	return f
}

// txnReasons has the errors that only transactions return.
var txnReasons = []struct {
	err    error
	code   codes.Code
	reason string
}{
	{protocol.ErrCancelled, codes.Aborted, api.ReasonAborted},
	{protocol.ErrIDReused, codes.InvalidArgument, api.ReasonIDReused},
	{protocol.ErrHistoryExpired, codes.Unavailable, api.ReasonHistoryExpired},
	{txn.ErrTooLarge, codes.FailedPrecondition, api.ReasonTooLarge},
	{txn.ErrUpgradeRequired, codes.FailedPrecondition, api.ReasonUpgradeRequired},
}

// Transaction is a transaction of a caller in this process, which computes its writes from the
// keys.
type Transaction struct {
	Namespace string
	// Keys lists 1 to distrib.MaxTxnKeys distinct keys.
	Keys [][]byte
	// MayWrite must be set if Decide can return writes. Such a transaction holds its keys, and
	// needs fsyncs even if it writes nothing.
	MayWrite bool
	// Decide returns the writes, at most one for each key, given the contents of the keys. It runs
	// on the caller's goroutine, possibly several times. Only its last call counts. If that returns
	// an error, nothing is written.
	Decide func(current []*api.GetResponse) ([]protocol.Write, error)
	// Reserve reports whether the transaction may use that much memory in total. It runs on the
	// caller's goroutine.
	Reserve func(bytes int) bool
	// Keeps is as in protocol.Request. It needs MayWrite and Turn.
	Keeps func(key int) bool
	// Turn, if not nil, points to txn.Request.Turn. Transact sets it if it keeps any keys.
	Turn *uint64
}

// CanTransact reports whether the cluster's version has transactions.
func (s *Server) CanTransact() bool { return s.opts.Txn.CheckVersion() == nil }

// Transact runs a transaction with admission control and metrics. It returns the timestamp of the
// writes, or 0 if there are none.
//
// The error is that of Decide, or a *core.WithheldError with the size that Reserve must allow, or
// an error with an api.Failure. The last kind also wraps its cause, such as core.ErrDiskFull. A
// call after an error is a new transaction.
func (s *Server) Transact(ctx context.Context, q *Transaction) (distrib.Timestamp, error) {
	since := time.Now()
	p, f := s.admit(ctx, nil, limits{node: s.limit})
	if f != nil {
		s.recordMetrics(q, f, since)
		return 0, statusOf(f)
	}
	defer p.release()
	t, err := s.newTransaction(ctx, q.Namespace, q.MayWrite, len(q.Keys), func(i int) ([]byte, bool) { return q.Keys[i], q.MayWrite })
	var refusal error
	var r txn.Result
	if err == nil {
		turn := cmp.Or(q.Turn, new(uint64))
		t.Keeps, t.Turn = q.Keeps, *turn
		r, err = t.run(ctx, func() (writes []protocol.Write, _ error) {
			at, err := s.timestamp()
			if err != nil {
				return nil, err
			}
			current := make([]*api.GetResponse, len(t.reads))
			for i := range current {
				current[i] = t.current(i)
			}
			writes, refusal = q.Decide(current)
			for i := range writes {
				writes[i].Value.Time = at
			}
			return writes, refusal
		}, q.Reserve)
		*turn = cmp.Or(r.Turn, *turn)
	}
	if missingBytes(err) > 0 {
		return 0, err
	}
	if err != nil && (refusal == nil || !errors.Is(err, refusal)) {
		f = t.failure(ctx, err)
		err = &causeError{statusOf(f), err}
	}
	s.recordMetrics(q, f, since)
	return r.Time, err
}

// causeError is a status that also wraps its cause.
type causeError struct {
	error
	cause error
}

func (e *causeError) Unwrap() []error { return []error{e.error, e.cause} }
