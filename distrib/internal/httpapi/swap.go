package httpapi

import (
	"context"
	"fmt"
	"net/http"

	"github.com/cambiumdb/cambium/distrib/api"
)

var linearizable = &api.Level{Consistency: api.Consistency_LINEARIZABLE}

// swap serves a write with preconditions. q has only the value to write.
func (x *requestState) swap(q *api.CompareAndSwapRequest) error {
	if x.level != nil && x.level.Consistency != api.Consistency_LINEARIZABLE {
		return invalid("a write with If-Match or If-None-Match is always linearizable: leave out the parameter consistency")
	}
	if x.context != nil {
		return invalid("a write with If-Match or If-None-Match replaces all versions: leave out the parameter context")
	}
	ctx, cancel := x.operationContext()
	defer cancel()
	q.Namespace, q.Key = x.namespace, x.key
	run := x.trySwap
	switch writer, ok := x.condition.match.writer(); {
	case ok && x.condition.noneMatch == nil:
		q.Expect = &api.CompareAndSwapRequest_ExpectWrittenBy{ExpectWrittenBy: writer}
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

// trySwap sends q once. Unless the client has chosen an ID, each call is a new operation.
func (x *requestState) trySwap(ctx context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	id, retried := x.writeID(x.retryID)
	q.OpId, q.Since, q.Retried = id, id.since(), retried
	r, err := x.KV.CompareAndSwap(ctx, q)
	if err != nil {
		return nil, writeFailure(err)
	}
	return r, nil
}

// readAndSwap handles the preconditions that a register cannot evaluate. It evaluates them on the
// key's current contents, writes if the contents are unchanged, and otherwise starts again.
func (x *requestState) readAndSwap(ctx context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	current, err := x.KV.Get(ctx, &api.GetRequest{Namespace: q.Namespace, Key: q.Key, Level: linearizable})
	if err != nil {
		return nil, err
	}
	for x.condition.holds(entityTag(current.Siblings)) {
		q.Expect = &api.CompareAndSwapRequest_ExpectContext{ExpectContext: current.Context}
		q.Attempt++
		r, err := x.trySwap(ctx, q)
		if err != nil || r.Swapped {
			return r, err
		}
		current = r.Current
	}
	if x.retryID == nil || q.Attempt > 0 {
		return &api.CompareAndSwapResponse{}, nil
	}
	// An earlier attempt may be the reason why the preconditions no longer hold. This swap succeeds
	// if that attempt was applied, and otherwise cancels it.
	q.Expect = &api.CompareAndSwapRequest_ExpectWrittenBy{ExpectWrittenBy: x.retryID}
	return x.trySwap(ctx, q)
}

func (x *requestState) mismatch() error {
	e := Refusal(http.StatusPreconditionFailed, "MISMATCH", fmt.Sprintf("the key %q does not satisfy If-Match or If-None-Match", x.key))
	e.Suggestion = "GET the key for its current value and ETag"
	return e
}
