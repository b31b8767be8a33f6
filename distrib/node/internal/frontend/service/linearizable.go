package service

import (
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"strconv"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

// noExpiry is a time, in Unix milliseconds, at which no value has expired. In a linearizable
// operation the register decides expiry and replaces the value with a delete, so this node's clock
// must not be applied.
const noExpiry = 0

var errIDReused = errors.New("a write with this operation ID and another value, expiry or condition has been applied")

// operate starts a linearizable operation. If the register executes it, onResult ends the call.
func (c *call) operate(op register.Operation, onResult func(*call, *linear.Result)) (cancel func(cause error)) {
	op.NoEventualWrites = c.namespace.Promotes() == distrib.PromoteAlways
	return c.server.opts.Linear.StartOperate(c.ctx, c.key, op, func(r *linear.Result, err error) {
		if err == nil && r.Verdict == register.BadContext {
			err = invalid("invalid context: its version counter is too large; use a context returned by a read")
		}
		if err == nil && r.Verdict == register.IDReused {
			err = errIDReused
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
	g.Uncommitted, g.Version = r.Verdict == register.Uncommitted, r.Version
	if g.Uncommitted {
		for _, s := range g.Siblings {
			s.Dot = nil // an uncommitted dot may be reassigned to another version
		}
	}
	return g
}

// writeLinearizable replaces the key's contents with v. Unless the write is an overwrite, its
// context must cover all current versions.
func (c *call) writeLinearizable(q writeRequest, v distrib.Value, ttlMs uint64, o quorum.WriteOptions) (cancel func(cause error)) {
	op := register.Operation{Kind: register.Put, Value: v}
	if !o.Overwrite {
		op.If, op.Context = register.IfContextDescends, o.Context
	}
	err := c.identify(&op, q)
	if len(q.GetTicket()) > 0 {
		err = errLinearizableTicket
	}
	if err != nil {
		c.fail(err)
		return noCancel
	}
	op.Checksum = requestChecksum(op, ttlMs, nil)
	c.causalContext = o.Context
	if v.Deleted {
		return c.operate(op, func(c *call, r *linear.Result) { c.handleLinearizableWrite(r, 0) })
	}
	return c.operate(op, func(c *call, r *linear.Result) { c.handleLinearizableWrite(r, 1) })
}

// identify copies the identity of a linearizable write from q to op. If q has none, package linear
// generates one.
func (c *call) identify(op *register.Operation, q identifiedRequest) (err error) {
	if len(q.GetOpId()) == 0 {
		if q.GetRetried() || q.GetSince() != 0 {
			return invalid("retried or since is set without an op_id: send the op_id of the first attempt")
		}
		return nil
	}
	op.Retried = q.GetRetried()
	return c.setID(op, q.GetOpId(), q.GetSince())
}

// requestChecksum returns op.Checksum. It covers only the fields that are the same in all attempts.
// ttlMs and digest are the fields of the request.
func requestChecksum(op register.Operation, ttlMs uint64, digest []byte) uint32 {
	fields := strconv.AppendBool(make([]byte, 0, 64), op.Value.Deleted)
	fields = binary.AppendUvarint(fields, ttlMs)
	if ttlMs == 0 { // otherwise the expiry time depends on the attempt's arrival
		fields = binary.AppendVarint(fields, op.Value.Expires)
	}
	if len(digest) > 0 {
		return checksumOf(fields, digest)
	}
	if op.HasCollection() { // registers store these checksums, so those of strings must not change
		fields = append(fields, "types"...)
		fields = append(fields, byte(op.ExpectType), byte(op.Value.Type))
	}
	fields = op.Context.Append(append(fields, byte(op.If)))
	fields = binary.AppendUvarint(fields, uint64(len(op.Expect)))
	return checksumOf(fields, op.Expect, op.Value.Data)
}

// checksumOf returns the CRC-32 of the concatenated parts.
func checksumOf(parts ...[]byte) (sum uint32) {
	for _, p := range parts {
		sum = crc32.Update(sum, crc32.IEEETable, p)
	}
	return sum
}

// setID validates the ID and the start time of a write, and copies them to op and to c.
func (c *call) setID(op *register.Operation, id []byte, since uint64) (err error) {
	if op.ID, err = opID(id); err != nil {
		return err
	}
	if since == 0 {
		return invalid("op_id is set without since: send the cluster's time from before the first attempt")
	}
	op.Since = distrib.Timestamp(since)
	c.id, c.since = op.ID, op.Since
	now, err := c.server.opts.Time.Now()
	return cmp.Or(err, checkSince(op.Since, now))
}

// handleLinearizableWrite answers a write. live is the number of values that the write has left,
// which cannot be counted in r because r may already show later writes.
func (c *call) handleLinearizableWrite(r *linear.Result, live uint32) {
	if r.Verdict == register.Mismatch {
		c.failWith(c.mismatch(r))
		return
	}
	c.finishPut(&api.PutResponse{Context: core.AppendContext(nil, c.key, c.contextAfterWrite(r)), Siblings: live, OpId: r.Op[:], Version: r.Version})
}

// contextAfterWrite returns a context that covers the put's own version and those that it replaced.
// If an earlier attempt applied the put and another write has replaced it since, it returns the
// request's context.
func (c *call) contextAfterWrite(r *linear.Result) vclock.Clock {
	switch i := slices.IndexFunc(r.Record, func(s distrib.Sibling) bool { return s.Op == r.Op }); {
	case i < 0:
		return c.causalContext
	case len(r.Record) > 1:
		return r.Record[i].Context()
	}
	return r.Context
}

// mismatch returns the Failure for a write whose context does not cover the current versions.
func (c *call) mismatch(r *linear.Result) *api.Failure {
	current := c.current(r)
	return &api.Failure{
		Code: uint32(codes.Aborted), Reason: api.ReasonMismatch, Outcome: api.Failure_FAILED, Current: current,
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
	at, refused := s.timestamp()
	op, err := s.swapOperation(q, c.key, now.Latest, at)
	idErr := c.identify(&op, q)
	if err = cmp.Or(keyErr, refused, err, clockErr, idErr, checkTTL(now, q.GetTtlMs(), true)); err != nil {
		c.fail(err)
		return noCancel
	}
	op.LastWriteWins = c.namespace.LastWriteWins()
	op.Checksum = requestChecksum(op, q.GetTtlMs(), q.GetRequestDigest())
	return c.operate(op, (*call).handleSwapResult)
}

func (c *call) handleSwapResult(r *linear.Result) {
	mismatch := mismatches[r.Verdict]
	current := c.current(r)
	c.response.Result = &api.SessionResponse_CompareAndSwap{CompareAndSwap: &api.CompareAndSwapResponse{
		Swapped: mismatch == api.CompareAndSwapResponse_NONE, Mismatch: mismatch, Current: current, OpId: r.Op[:],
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

// opStatus starts a query for the status of an earlier write. The register aborts the write if it
// has not been applied.
func (c *call) opStatus(q *api.OpStatusRequest) (cancel func(cause error)) {
	var keyErr error
	c.opInfo, keyErr = c.server.newOpInfo(c.ctx, "resolve", q, linearizableLevel, c.server.opts.Now())
	op := register.Operation{Kind: register.OpStatus}
	idErr := c.setID(&op, q.GetOpId(), q.GetSince())
	if err := cmp.Or(keyErr, idErr); err != nil {
		c.fail(err)
		return noCancel
	}
	return c.operate(op, (*call).handleStatusResult)
}

func (c *call) handleStatusResult(r *linear.Result) {
	c.response.Result = &api.SessionResponse_OpStatus{OpStatus: &api.OpStatusResponse{Status: registerStatuses[r.Verdict]}}
	c.done()
}

var registerStatuses = map[register.Verdict]api.OpStatusResponse_Status{
	register.AlreadyApplied: api.OpStatusResponse_COMMITTED,
	register.Aborted:        api.OpStatusResponse_ABORTED,
	register.HistoryExpired: api.OpStatusResponse_HISTORY_EXPIRED,
}
