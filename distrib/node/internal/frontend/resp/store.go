package resp

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

const (
	// commandTimeout limits a read, and the time from a write's arrival to its outcome. Some
	// clients time out after 3 s and then repeat the command, which could apply it twice.
	commandTimeout = 2500 * time.Millisecond
	// timeoutPerByte extends that timeout for a large value.
	timeoutPerByte = 250 * time.Nanosecond
	// minRetryDelay and maxAttempts bound the retries of one request to the service.
	minRetryDelay, maxAttempts = 20 * time.Millisecond, 6
)

var linearizable = &api.Level{Consistency: api.Consistency_LINEARIZABLE}

// store performs operations on single keys. Its errors match command.Error or shortageError.
type store struct {
	service    api.KVServer
	now        func() (time.Time, error)
	namespaces func() core.Namespaces
	retries    *retry.Throttler // for the operations that the node has shed
	flushes    *FlushTable
	updates    updateQueues
	reads      updateQueues // the linearizable reads that were short of memory
	sequences  core.SequencePool
}

// location identifies a key.
type location struct{ namespace, key string }

// state is a key as a get or a failed compare-and-swap has returned it.
type state struct {
	command.Entry
	context   []byte
	version   uint64
	time      distrib.Timestamp // of the latest sibling
	valueTime distrib.Timestamp // of the sibling that Entry holds
}

// emptyEntry returns an absent key at the current time.
func (s *store) emptyEntry() (command.Entry, error) {
	now, err := s.now()
	if err != nil {
		return command.Entry{}, command.Errorf("TRYAGAIN %v", err)
	}
	return command.Entry{Now: now.UnixMilli()}, nil
}

// stateOf is stateAt for the current time.
func (s *store) stateOf(r *api.GetResponse) (state, error) {
	e, err := s.emptyEntry()
	return stateAt(r, e.Now), err
}

// stateAt converts a response. If the key has siblings, the latest value wins.
func stateAt(r *api.GetResponse, now int64) state {
	k := state{Now: now, context: r.GetContext(), version: r.GetVersion()}
	for _, v := range r.GetSiblings() {
		at := distrib.Timestamp(v.Time)
		k.time = max(k.time, at)
		if !v.Deleted && at >= k.valueTime {
			k.Entry = command.Entry{Exists: true, Type: distrib.Type(v.Type), Value: v.Value, Expires: v.ExpiresMs, Now: k.Now}
			k.valueTime = at
		}
	}
	return k
}

// get reads a key. reserve is as in service.WithReserve. If it is nil, the service reserves the
// record's memory until get returns.
func (s *store) get(ctx context.Context, at location, level *api.Level, reserve reserveFunc) (state, error) {
	var shortage error
	if reserve != nil {
		ctx = service.WithReserve(ctx, func(bytes int) bool {
			shortage = reserve(bytes)
			return shortage == nil
		})
	}
	q := &api.GetRequest{Namespace: at.namespace, Key: []byte(at.key), Level: level}
	r, err := withRetries(ctx, s.retries, commandTimeout, func(ctx context.Context, _ bool) (*api.GetResponse, error) { return s.service.Get(ctx, q) })
	if err != nil {
		return state{}, cmp.Or(shortage, err)
	}
	return s.stateOf(r)
}

// overwrite stores e, which is a string or absent, whatever the key's state.
func (s *store) overwrite(ctx context.Context, at location, level *api.Level, e *command.Entry, deadline time.Time) error {
	q := &api.PutRequest{Namespace: at.namespace, Key: []byte(at.key), Level: level, Value: e.Value}
	deadline = deadline.Add(transferTime(e))
	ns, _ := s.namespaces().Find(at.namespace) // the service reports an unknown namespace
	if level == linearizable || ns.Promotes() == distrib.PromoteAlways {
		sequence := s.sequences.Get(q.Key)
		id := sequence.Next()
		defer s.sequences.Put(q.Key, sequence) // no Redis client can retry the ID
		q.OpId, q.Since, q.ExpiresMs = id[:], uint64(distrib.TimestampOf(time.UnixMilli(e.Now))), e.Expires
		return s.write(ctx, q, !e.Exists, deadline)
	}
	return s.writeEventual(ctx, q, e, nil, deadline)
}

// writeEventual stores e with a ticket. It replaces the versions in the context seen, or all
// versions if seen is nil.
func (s *store) writeEventual(ctx context.Context, q *api.PutRequest, e *command.Entry, seen []byte, deadline time.Time) error {
	for attempts := 1; ; attempts++ {
		var err error
		if q.Ticket, err = s.reserve(ctx, q, e, seen, deadline); err == nil {
			err = s.write(ctx, q, !e.Exists, deadline)
		}
		if err != errTicketExpired || attempts == 2 {
			return err
		}
	}
}

// reserve returns the ticket with which q can store e.
func (s *store) reserve(ctx context.Context, q *api.PutRequest, e *command.Entry, seen []byte, deadline time.Time) ([]byte, error) {
	reserve := &api.ReserveRequest{Namespace: q.Namespace, Key: q.Key, Level: q.Level, Context: seen, Delete: !e.Exists}
	if e.Exists {
		digest := sha256.Sum256(e.Value)
		reserve.ValueSha256, reserve.ExpiresMs = digest[:], e.Expires
	}
	r, err := withRetries(ctx, s.retries, time.Until(deadline), func(ctx context.Context, _ bool) (*api.ReserveResponse, error) {
		return s.service.Reserve(ctx, reserve)
	})
	return r.GetTicket(), err
}

// write sends q, or a delete with the same identity.
func (s *store) write(ctx context.Context, q *api.PutRequest, isDelete bool, deadline time.Time) error {
	_, err := withRetries(ctx, s.retries, time.Until(deadline), func(ctx context.Context, retried bool) (*api.PutResponse, error) {
		q.Retried = retried && q.Ticket == nil
		if !isDelete {
			return s.service.Put(ctx, q)
		}
		return s.service.Delete(ctx, &api.DeleteRequest{
			Namespace: q.Namespace, Key: q.Key, Level: q.Level, Ticket: q.Ticket, OpId: q.OpId, Since: q.Since, Retried: q.Retried,
		})
	})
	return err
}

// swap stores k.Entry if the key has not changed since k was read. attempt is as in
// api.CompareAndSwapRequest.
func (s *store) swap(ctx context.Context, at location, k *state, attempt int, timeout time.Duration) (*api.CompareAndSwapResponse, error) {
	sequence := s.sequences.Get([]byte(at.key))
	id := sequence.Next()
	defer s.sequences.Put([]byte(at.key), sequence)
	ctx = service.WithReserve(ctx, func(int) bool { return true }) // the updates reserve the returned state
	since := max(distrib.TimestampOf(time.UnixMilli(k.Now)), k.time+1)
	return withRetries(ctx, s.retries, timeout+transferTime(&k.Entry), func(ctx context.Context, retried bool) (*api.CompareAndSwapResponse, error) {
		return s.service.CompareAndSwap(ctx, &api.CompareAndSwapRequest{
			Namespace: at.namespace, Key: []byte(at.key), Expect: &api.CompareAndSwapRequest_ExpectContext{ExpectContext: k.context},
			Value: k.Value, Type: api.ValueType(k.Type), Delete: !k.Exists, ExpiresMs: k.Expires,
			OpId: id[:], Since: uint64(since), Retried: retried, Attempt: uint32(attempt),
		})
	})
}

func transferTime(e *command.Entry) time.Duration {
	return time.Duration(len(e.Value)) * timeoutPerByte
}

// withRetries calls attempt until it succeeds, fails for good or runs out of time. retried means
// that an earlier attempt may have been applied. The service then recognizes the ticket or the
// operation ID, and does not write twice.
func withRetries[R any](
	ctx context.Context, retries *retry.Throttler, timeout time.Duration, attempt func(ctx context.Context, retried bool) (R, error),
) (r R, err error) {
	deadline := time.Now().Add(timeout)
	ambiguous := false
	for n := 1; ; n++ {
		attemptCtx, cancel := context.WithTimeout(ctx, min(timeout*2/3, time.Until(deadline)))
		r, err = attempt(attemptCtx, ambiguous)
		cancel()
		if err == nil {
			retries.Earn()
			return r, nil
		}
		f := failureOf(err)
		ambiguous = f.Outcome == api.Failure_UNKNOWN || (ambiguous && f.Reason != api.ReasonAborted)
		if !pauseForRetry(ctx, retries, f, n, deadline) {
			return r, errorOf(f, ambiguous)
		}
	}
}

// pauseForRetry reports whether to retry after attempt n has failed with f. If so, it first waits.
func pauseForRetry(ctx context.Context, retries *retry.Throttler, f *api.Failure, n int, deadline time.Time) bool {
	delay := max(minRetryDelay<<(n-1), time.Duration(f.RetryAfterMs)*time.Millisecond)
	if !isTransient(f) || n >= maxAttempts || ctx.Err() != nil || time.Until(deadline) < 2*delay {
		return false
	}
	if f.Reason == api.ReasonOverloaded && !f.HotKey && !retries.Take() {
		return false
	}
	time.Sleep(delay)
	return true
}

// failureOf returns the details of an error from the service.
func failureOf(err error) *api.Failure {
	if f := api.FailureOf(err); f != nil {
		return f
	}
	return &api.Failure{Outcome: api.Failure_UNKNOWN, Message: err.Error()}
}

// isTransient reports whether another attempt on this node may succeed.
func isTransient(f *api.Failure) bool {
	return f.Reason == api.ReasonUnavailable || f.Reason == api.ReasonTimeout || f.Reason == api.ReasonOverloaded
}

// unknownCode starts the error of a write that may have been applied. Clients do not retry it,
// whereas some retry TRYAGAIN.
const unknownCode = "UNKNOWN "

// errTicketExpired means that a write was not applied, and needs a new ticket.
const errTicketExpired = command.Error("TRYAGAIN tombstone reaping or a change of replicas began during the write; nothing was written")

// overloadError means that the node has rejected an operation, which has had no effect.
type overloadError struct{ error }

func (e overloadError) Unwrap() error { return e.error }

func isOverload(err error) bool {
	_, ok := errors.AsType[overloadError](err)
	return ok
}

// tooLargeError means that a value or the siblings of a key exceed a limit.
type tooLargeError struct{ error }

func (e tooLargeError) Unwrap() error { return e.error }

func isTooLarge(err error) bool {
	_, ok := errors.AsType[tooLargeError](err)
	return ok
}

// errorOf converts the failure of the last attempt of an operation.
func errorOf(f *api.Failure, ambiguous bool) error {
	switch {
	case ambiguous:
		cause, _, _ := strings.Cut(f.Message, "; outcome ") // which is only that of the last attempt
		return command.Error(unknownCode + "the write may or may not have been applied: " + cause)
	case f.Reason == api.ReasonTicketExpired:
		return errTicketExpired
	case f.Reason == api.ReasonPermissionDenied:
		return command.Error("NOPERM " + f.Message)
	case f.Reason == api.ReasonOverloaded:
		return overloadError{command.Error("TRYAGAIN " + f.Message)}
	case f.Reason == api.ReasonTooLarge:
		return tooLargeError{command.Error("ERR " + f.Message)}
	case isTransient(f) || f.Reason == api.ReasonAborted || f.Reason == api.ReasonClockSkew || f.Reason == api.ReasonCanceled:
		return command.Error("TRYAGAIN " + f.Message)
	}
	return command.Error("ERR " + f.Message)
}

func isUnknown(err error) bool {
	e, _ := errors.AsType[command.Error](err)
	return strings.HasPrefix(string(e), unknownCode)
}

// change is a function of a key's state.
type change struct {
	memory *claim // for reading and computing states; may be nil for command.Overwrite
	// mayWait lets an update wait for memory. No other step of the command may run meanwhile.
	mayWait bool
	apply   func(*state, workspace) error
}

// canWait reports whether ch may wait for memory now.
func (ch change) canWait() bool {
	return ch.mayWait && ch.memory.memory.pipeline.isFirst(ch.memory.memory)
}

// workspace is the memory and the time that the changes of one read and write share.
type workspace struct {
	reserve reserveFunc // for the state, and for the temporary memory of each change
	changes int         // the number of changes that share the time
}

// apply runs ch on the state of a key, and stores the result if ch has written. It uses the
// cheapest operation that access allows. Only Modify is linearizable at every level.
func (s *store) apply(ctx context.Context, at location, level *api.Level, access command.Access, ch change, deadline time.Time) error {
	if access == command.Modify || (access == command.Delete && level == linearizable) {
		return s.updates.run(ctx, at, ch, deadline, 0, s.runUpdates)
	}
	err := s.applyAlone(ctx, at, level, access, ch, deadline)
	// A read that has already waited continues alone, because its reply may need the memory.
	if shortage, isShort := errors.AsType[shortageError](err); isShort && level == linearizable && access == command.Read {
		if ch.canWait() && ch.memory.memory.waited == 0 {
			return s.reads.run(ctx, at, ch, deadline, int(shortage), s.runReads)
		}
	}
	return err
}

// applyAlone implements apply without a batch.
func (s *store) applyAlone(ctx context.Context, at location, level *api.Level, access command.Access, ch change, deadline time.Time) (err error) {
	var k state
	if access == command.Overwrite {
		k.Entry, err = s.emptyEntry()
	} else {
		readCtx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		k, err = s.get(readCtx, at, level, ch.memory.reserve)
	}
	if err != nil {
		return err
	}
	// A delete is also sent if the key seems absent, because the read may have missed a value.
	if err := ch.apply(&k, workspace{ch.memory.reserve, 1}); err != nil || (!k.Written && access != command.Delete) {
		return err
	}
	return s.overwrite(ctx, at, level, &k.Entry, deadline)
}
