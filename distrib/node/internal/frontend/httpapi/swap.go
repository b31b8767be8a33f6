package httpapi

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"

	"github.com/cambiumdb/cambium/distrib/api"
)

var linearizable = &api.Level{Consistency: api.Consistency_LINEARIZABLE}

// swap serves a write with preconditions. q has only the value to write.
func (x *requestState) swap(q *api.CompareAndSwapRequest) error {
	if err := x.checkLinearizable("If-Match or If-None-Match"); err != nil {
		return err
	}
	if x.context != nil {
		return Invalid("a write with If-Match or If-None-Match replaces all versions: leave out the parameter context")
	}
	ctx, cancel := x.operationContext()
	defer cancel()
	q.Namespace, q.Key = x.namespace, x.key
	run := func(ctx context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
		return x.trySwap(ctx, q, x.retryID)
	}
	switch writer, ok := x.condition.match.writer(); {
	case ok && x.condition.noneMatch == nil:
		q.Expect = &api.CompareAndSwapRequest_ExpectWrittenBy{ExpectWrittenBy: writer}
	case x.condition.match.isWildcard() && x.condition.noneMatch == nil:
		q.Expect = &api.CompareAndSwapRequest_ExpectExists{ExpectExists: true}
	case x.condition.match == nil && x.condition.noneMatch.isWildcard():
		q.Expect = &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}
	default:
		run = x.readAndSwap
	}
	r, err := run(ctx, q)
	if err != nil {
		return err
	}
	if !r.Swapped {
		return x.mismatch()
	}
	tag := ""
	if !q.Delete {
		tag = writeTag(r.OpId)
	}
	// The context in r may cover later writes, which the client has not seen.
	x.sendWritten(tag, &api.PutResponse{Version: r.Current.GetVersion()})
	return nil
}

// trySwap sends q once, under the given ID or else as a new operation.
func (x *requestState) trySwap(ctx context.Context, q *api.CompareAndSwapRequest, id operationID) (*api.CompareAndSwapResponse, error) {
	q.OpId, q.Since, q.Retried = id, id.since(), id != nil
	r, err := x.KV.CompareAndSwap(ctx, q)
	if err != nil {
		return nil, x.writeFailure(err)
	}
	return r, nil
}

// readAndSwap handles the preconditions that a register cannot evaluate. It evaluates them on the
// key's current contents, writes if the contents are unchanged, and otherwise starts again.
//
// With an Idempotency-Key, a swap that does not match cancels its ID for good. All requests with
// that key therefore use the same chain of IDs, which starts with the key:
//
//  1. A request moves to the next ID only after the previous one is cancelled. At most one ID of
//     the chain is therefore applied, and a retry finds it.
//  2. The register reports the mismatch only to the request that cancels an ID, and ABORTED to all
//     others. Only that request may write under the next ID. If it stops, no request ever writes.
func (x *requestState) readAndSwap(ctx context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	current, err := x.KV.Get(ctx, &api.GetRequest{Namespace: q.Namespace, Key: q.Key, Level: linearizable})
	if err != nil {
		return nil, err
	}
	id := x.retryID
	if id != nil {
		q.RequestDigest = x.requestDigest(q.Value)
	}
	for x.condition.holds(entityTag(current.Siblings)) {
		q.Expect = &api.CompareAndSwapRequest_ExpectContext{ExpectContext: current.Context}
		q.Attempt++
		r, err := x.trySwap(ctx, q, id)
		switch {
		case id != nil && isAborted(err):
			return x.resolveChain(ctx, q, id.next(), err)
		case err != nil || r.Swapped:
			return r, err
		case id != nil:
			id = id.next()
		}
		current = r.Current
	}
	if id == nil || q.Attempt > 0 {
		return &api.CompareAndSwapResponse{}, nil
	}
	// An earlier attempt may be the reason why the preconditions no longer hold.
	return x.resolveChain(ctx, q, id, nil)
}

// requestDigest identifies the request by its preconditions and its value.
func (x *requestState) requestDigest(value []byte) []byte {
	sum := sha256.Sum256(value)
	return fmt.Appendf(sum[:], "%q %q", x.condition.match, x.condition.noneMatch)
}

// resolveChain finds the first ID from id on that is not cancelled. It succeeds if that ID was
// applied. Otherwise it cancels the ID, which ends the chain, and returns a mismatch and ifEnded.
func (x *requestState) resolveChain(ctx context.Context, q *api.CompareAndSwapRequest, id operationID, ifEnded error) (*api.CompareAndSwapResponse, error) {
	for ; ; id = id.next() {
		q.Expect = &api.CompareAndSwapRequest_ExpectWrittenBy{ExpectWrittenBy: id} // so it cannot write
		switch r, err := x.trySwap(ctx, q, id); {
		case isAborted(err):
		case err != nil || r.Swapped:
			return r, err
		default:
			return r, ifEnded
		}
	}
}

func isAborted(err error) bool { return err != nil && errorOf(err).Reason == api.ReasonAborted }

func (x *requestState) mismatch() error {
	e := Refusal(http.StatusPreconditionFailed, api.ReasonMismatch, fmt.Sprintf("the key %q does not satisfy If-Match or If-None-Match", x.key))
	e.Suggestion = "GET the key for its current value and ETag"
	return e
}
