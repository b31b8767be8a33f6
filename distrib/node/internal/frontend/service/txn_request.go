package service

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	protocol "github.com/cambiumdb/cambium/distrib/internal/model/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/txn"
)

// Txn implements api.KVServer.
func (s *Server) Txn(ctx context.Context, q *api.TxnRequest) (*api.TxnResponse, error) {
	q.Retried = q.Retried || isPolicyRetry(ctx, q.OpId)
	return unary(ctx, s, q, s.txn)
}

// TxnStatus implements api.KVServer.
func (s *Server) TxnStatus(ctx context.Context, q *api.TxnRequest) (*api.OpStatusResponse, error) {
	return unary(ctx, s, txnStatusRequest{q}, s.txnStatus)
}

// txnStatusRequest distinguishes the request of TxnStatus from that of Txn.
type txnStatusRequest struct{ *api.TxnRequest }

// startTxn runs the transaction or the status query of a session on a goroutine of its own. That
// goroutine watches c.ctx itself.
func (c *call) startTxn(q *api.SessionRequest) (cancel func(cause error)) {
	s := c.server
	memory := cmp.Or(c.txnMemory, new(s.opts.Memory.Reservation()))
	s.opts.Linear.Work.Go(s.opts.Scheduler, func() {
		var f *api.Failure
		if q.GetTxn() != nil {
			result := &api.SessionResponse_Txn{}
			result.Txn, f = s.txn(c.ctx, q.GetTxn(), memory)
			c.response.Result = result
		} else {
			result := &api.SessionResponse_OpStatus{}
			result.OpStatus, f = s.txnStatus(c.ctx, txnStatusRequest{q.GetTxnStatus()}, memory)
			c.response.Result = result
		}
		if f != nil {
			c.response.Result = &api.SessionResponse_Failure{Failure: f}
		}
		if c.txnMemory == nil {
			memory.Release()
		}
		c.done()
	})
	return noCancel
}

func hasWrite(item *api.TxnItem) bool { return item.GetWrite() != nil }

// parseTxn validates the keys and the identity of q. holdsKeys means that q may delay other writers
// even without a write.
func (s *Server) parseTxn(ctx context.Context, q *api.TxnRequest, holdsKeys bool) (*transaction, error) {
	items := q.GetItems()
	writes := slices.ContainsFunc(items, hasWrite)
	t, err := s.newTransaction(ctx, q.GetNamespace(), writes || holdsKeys, len(items), func(i int) ([]byte, bool) {
		return items[i].GetKey(), hasWrite(items[i])
	})
	if err != nil || !writes {
		return t, err
	}
	var op register.Operation
	c := call{server: s}
	err = c.identify(&op, q)
	t.id, t.ID, t.Since, t.Retried = op.ID, op.ID, op.Since, op.Retried
	return t, err
}

// txn runs a transaction. memory covers the request, and grows to cover the response.
func (s *Server) txn(ctx context.Context, q *api.TxnRequest, memory *admission.Reservation) (*api.TxnResponse, *api.Failure) {
	t, err := s.parseTxn(ctx, q, q.GetKeepKeys() || q.GetTurn() != 0)
	var ops []register.Operation
	if err == nil {
		ops, err = t.parseItems(q.GetItems())
	}
	if err != nil {
		return nil, t.failure(ctx, err)
	}
	t.Turn = q.GetTurn()
	if q.GetKeepKeys() {
		t.Keeps = func(int) bool { return true }
	}
	writes := writesOf(ops)
	if len(writes) > 0 && t.ID == (distrib.OpID{}) {
		sequence := s.txnSequences.Get(nil)
		t.ID, t.Since = sequence.Next(), s.clock.Tick()
		defer s.txnSequences.Put(nil, sequence) // the client cannot retry this ID, whatever the outcome
	}
	mismatch := make([]bool, len(ops))
	decide := func() ([]protocol.Write, error) {
		for i := range ops {
			mismatch[i] = ops[i].Check(t.reads[i].Record) != register.Done
		}
		if slices.Contains(mismatch, true) {
			return nil, nil
		}
		return writes, nil
	}
	for requestBytes := q.SizeVT(); ; {
		r, err := t.run(ctx, decide, func(bytes int) bool { return memory.TryGrow(requestBytes + bytes) })
		if err == nil {
			return t.response(r, mismatch, len(writes) > 0), nil
		}
		missing := missingBytes(err)
		if missing == 0 {
			return nil, t.failure(ctx, err)
		}
		// The margin avoids another run if the values grow a little.
		if err := waitForMemory(ctx, memory, requestBytes+missing+missing/8, requestBytes); err != nil {
			return nil, s.rejection(err)
		}
	}
}

// parseItems returns the condition and the write of each item as an operation, whose kind is Get if
// it writes nothing. It also sets t.Checksum.
func (t *transaction) parseItems(items []*api.TxnItem) ([]register.Operation, error) {
	now, err := t.server.opts.Time.Now()
	if err != nil {
		return nil, err
	}
	ops := make([]register.Operation, len(items))
	digests := make([][]byte, len(items))
	written := 0
	for i, item := range items {
		if ops[i], err = t.server.itemOperation(item, t.Keys[i].Stored, now.Latest); err != nil {
			return nil, invalid("item %d: %s", i, err)
		}
		if err := checkTTL(now, item.GetTtlMs(), true); err != nil {
			return nil, err
		}
		ops[i].LastWriteWins = t.namespace.LastWriteWins()
		written += len(item.GetValue())
		digests[i] = binary.BigEndian.AppendUint32(nil, checksumOf(item.GetKey(), []byte{byte(ops[i].Kind)}))
		digests[i] = binary.BigEndian.AppendUint32(digests[i], requestChecksum(ops[i], item.GetTtlMs(), nil))
	}
	if written > distrib.MaxTxnBytes {
		return nil, invalid("the values total %d bytes, the limit is %d", written, distrib.MaxTxnBytes)
	}
	slices.SortFunc(digests, bytes.Compare) // a retry may list the items in another order
	t.Checksum = checksumOf(digests...)
	return ops, nil
}

// itemOperation converts one item. Its TTL starts at now.
func (s *Server) itemOperation(item *api.TxnItem, key []byte, now time.Time) (op register.Operation, err error) {
	swap := &api.CompareAndSwapRequest{ExpectType: item.GetExpectType()}
	switch e := item.GetExpect().(type) {
	case *api.TxnItem_ExpectValue:
		swap.Expect = &api.CompareAndSwapRequest_ExpectValue{ExpectValue: e.ExpectValue}
	case *api.TxnItem_ExpectContext:
		swap.Expect = &api.CompareAndSwapRequest_ExpectContext{ExpectContext: e.ExpectContext}
	case *api.TxnItem_ExpectAbsent:
		swap.Expect = &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: e.ExpectAbsent}
	case *api.TxnItem_ExpectExists:
		swap.Expect = &api.CompareAndSwapRequest_ExpectExists{ExpectExists: e.ExpectExists}
	}
	if err := setCondition(&op, swap, key); err != nil {
		return op, err
	}
	_, isPut := item.GetWrite().(*api.TxnItem_Value)
	switch {
	case op.If == register.Always && swap.Expect != nil:
		return op, errors.New("expect_absent and expect_exists must be true if they are set")
	case isPut:
		op.Kind = register.Put
		op.Value, err = s.valueOf(item, now, 0)
	case item.GetTtlMs() != 0 || item.GetExpiresMs() != 0 || item.GetType() != api.ValueType_STRING:
		return op, errors.New("ttl_ms, expires_ms and type need a value")
	case item.GetDelete():
		op.Kind, op.Value.Deleted = register.Put, true
	case hasWrite(item):
		return op, errors.New("delete must be true if it is set")
	}
	return op, err
}

func writesOf(ops []register.Operation) (writes []protocol.Write) {
	for i := range ops {
		if ops[i].Kind == register.Put {
			writes = append(writes, protocol.Write{Key: i, Value: ops[i].Value})
		}
	}
	return writes
}

// response converts a result. mismatch has the conditions that failed in the latest decision.
func (t *transaction) response(r txn.Result, mismatch []bool, hasWrites bool) *api.TxnResponse {
	response := &api.TxnResponse{Applied: r.AlreadyApplied || !slices.Contains(mismatch, true), Turn: r.Turn}
	if hasWrites {
		response.OpId = slices.Clone(t.ID[:])
	}
	for i, version := range r.Versions {
		result := &api.TxnResult{Version: version}
		if !hasWrites || !response.Applied {
			result.Mismatch, result.Current = mismatch[i], t.current(i)
		}
		response.Results = append(response.Results, result)
	}
	return response
}

// txnStatus aborts a transaction unless it has been applied. It needs write permission.
func (s *Server) txnStatus(ctx context.Context, q txnStatusRequest, memory *admission.Reservation) (*api.OpStatusResponse, *api.Failure) {
	t, err := s.parseTxn(ctx, q.TxnRequest, true)
	t.op = "status of a transaction"
	if err == nil && t.ID == (distrib.OpID{}) {
		err = invalid("send the op_id and since of the transaction, and the items that it writes")
	}
	if err != nil {
		return nil, t.failure(ctx, err)
	}
	if err := waitForMemory(ctx, memory, q.SizeVT()+len(t.Keys)*txnKeyBytes, q.SizeVT()); err != nil {
		return nil, s.rejection(err)
	}
	_, err = s.opts.Txn.Status(ctx, &t.Request.Request)
	switch {
	case err == nil:
		return &api.OpStatusResponse{Status: api.OpStatusResponse_COMMITTED}, nil
	case errors.Is(err, protocol.ErrCancelled):
		return &api.OpStatusResponse{Status: api.OpStatusResponse_ABORTED}, nil
	case errors.Is(err, protocol.ErrHistoryExpired):
		return &api.OpStatusResponse{Status: api.OpStatusResponse_HISTORY_EXPIRED}, nil
	}
	if unknown, ok := errors.AsType[*protocol.UnknownError](err); ok { // the query itself can be repeated
		err = unknown.Cause
	}
	return nil, t.failure(ctx, err)
}
