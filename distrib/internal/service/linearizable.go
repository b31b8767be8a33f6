package service

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// noExpiry is a time, in Unix milliseconds, at which no value has expired. For a linearizable key
// the register decides expiry and replaces the value with a delete, so this node's clock must not
// be applied.
const noExpiry = 0

// operate starts a linearizable operation. If the register executes it, onResult ends the call.
func (c *call) operate(op register.Operation, onResult func(*call, *linear.Result)) (cancel func(cause error)) {
	return c.server.opts.Linear.StartOperate(c.key, op, func(r *linear.Result, err error) {
		switch {
		case err != nil && c.eventual:
			err = fmt.Errorf("%w: %w", core.ErrLinearizable, err)
		case err != nil:
		case r.Verdict == register.TooManySiblings:
			err = core.ErrTooManySiblings
		case r.Verdict == register.BadContext:
			err = invalid("invalid context: its version counter is too large; use a context returned by a read")
		}
		if err != nil {
			c.fail(err)
			return
		}
		onResult(c, r)
	})
}

func (c *call) handleLinearizableGet(r *linear.Result) { c.finishGet(c.current(r)) }

// current returns the key's contents after the operation.
func (c *call) current(r *linear.Result) *api.GetResponse {
	g := c.getResponse(r.Record, r.Context, noExpiry)
	g.Linearizable, g.UnmergedWrites, g.Uncommitted = true, uint32(r.UnmergedWrites), r.Verdict == register.Uncommitted
	g.Version = r.Version
	if g.Uncommitted {
		for _, s := range g.Siblings {
			s.Dot = nil // an uncommitted dot may be reassigned to another version
		}
	}
	return g
}

// writeLinearizable replaces the key's contents with v. Unless overwrite is set, the request's
// context must cover all current versions. The exception is an eventual write that its namespace
// routes here, which becomes a sibling of the versions that it has not seen.
func (c *call) writeLinearizable(q writeRequest, v distrib.Value, overwrite bool) (cancel func(cause error)) {
	op := register.Operation{Kind: register.Put, ID: c.id, Value: v, Retried: q.GetRetried(), Since: distrib.Timestamp(q.GetSince())}
	switch c.eventual = !linearizable(q.GetLevel()); {
	case overwrite:
	case c.eventual:
		op.If, op.Context = register.CausalMerge, c.causalContext
	default:
		op.If, op.Context = register.IfContextDescends, c.causalContext
	}
	return c.operate(op, (*call).handleLinearizablePut)
}

func (c *call) handleLinearizablePut(r *linear.Result) {
	if r.Verdict == register.Mismatch {
		c.failWith(c.mismatch(r))
		return
	}
	siblings, n := core.AsOf(r.Record, noExpiry)
	if c.eventual {
		n = len(siblings) // count deletes too, as for any eventual write
	}
	c.finishPut(&quorum.WriteResult{
		Context: c.contextAfterWrite(r), Siblings: n, Linearizable: true, UnmergedWrites: r.UnmergedWrites,
		Version: r.Version,
	})
}

// contextAfterWrite returns a context that covers the put's own version and those that it replaced.
// If an earlier attempt applied the put and another write has replaced it since, it returns the
// request's context.
func (c *call) contextAfterWrite(r *linear.Result) vclock.CausalContext {
	switch i := slices.IndexFunc(r.Record, func(s distrib.Sibling) bool { return s.Op == c.id }); {
	case i < 0:
		return c.causalContext
	case len(r.Record) > 1:
		return r.Record[i].Context()
	}
	return r.Context
}

// mismatch returns the Failure for a write whose context does not cover the current versions.
func (c *call) mismatch(r *linear.Result) *api.Failure {
	return &api.Failure{
		Code: uint32(codes.Aborted), Reason: api.ReasonMismatch, Outcome: api.Failure_FAILED, OpId: c.id[:], Current: c.current(r),
		Message:    c.op + " " + quoteKey(c.userKey()) + ": the key has changed since the context was read; outcome FAILED",
		Suggestion: "kvctl get " + c.cliArgs() + ", then repeat the write with the context from that get",
	}
}

func (c *call) compareAndSwap(q *api.CompareAndSwapRequest) (cancel func(cause error)) {
	s := c.server
	now, clockErr := s.opts.Time.Now()
	var keyErr error
	c.opInfo, keyErr = s.newOpInfo(c.ctx, "compare and swap", q, linearizableLevel, s.opts.Now())
	c.recordTraffic(hotkey.Write, len(q.GetValue()))
	op, err := swapOperation(q, c.key, now.Latest, s.clock.Tick())
	if err = cmp.Or(keyErr, err, clockErr, c.checkWriteTime(now, q, true)); err != nil {
		c.fail(err)
		return noCancel
	}
	op.ID = ensureOpID(op.ID)
	c.id, op.LastWriteWins = op.ID, c.namespace.LastWriteWins()
	return c.operate(op, (*call).handleSwapResult)
}

func (c *call) handleSwapResult(r *linear.Result) {
	mismatch := mismatches[r.Verdict]
	c.response.Result = &api.SessionResponse_CompareAndSwap{CompareAndSwap: &api.CompareAndSwapResponse{
		Swapped: mismatch == api.CompareAndSwapResponse_NONE, Mismatch: mismatch, Current: c.current(r), OpId: c.id[:],
	}}
	c.done()
}

// mismatches maps the verdicts of a failed compare-and-swap to the API. Any other verdict means
// that the swap was applied.
var mismatches = map[register.Verdict]api.CompareAndSwapResponse_Mismatch{
	register.Mismatch:    api.CompareAndSwapResponse_MISMATCH,
	register.HasSiblings: api.CompareAndSwapResponse_SIBLINGS,
	register.Uncommitted: api.CompareAndSwapResponse_MISMATCH,
}

func (c *call) handleLinearizableStatus(r *linear.Result) {
	c.finishOpStatus(&api.OpStatusResponse{Status: registerStatuses[r.Verdict]})
}

var registerStatuses = map[register.Verdict]api.OpStatusResponse_Status{
	register.AlreadyApplied: api.OpStatusResponse_COMMITTED,
	register.Aborted:        api.OpStatusResponse_ABORTED,
	register.HistoryExpired: api.OpStatusResponse_HISTORY_EXPIRED,
}
