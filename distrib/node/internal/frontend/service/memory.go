package service

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// unreservedBytes is the size of the largest record that a get fetches without a reservation.
const unreservedBytes = 64 << 10

// waitForMemory grows r to the given size. It leaves a quarter of the time until the deadline of
// ctx, so that the operation can finish or its rejection can reach the client.
func waitForMemory(ctx context.Context, r *admission.Reservation, bytes, pinned int) error {
	if r.TryGrow(bytes) {
		return nil
	}
	wait := maxMemoryWait
	if deadline, ok := ctx.Deadline(); ok {
		wait = time.Until(deadline) / 4 * 3
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	return r.Grow(ctx, bytes, pinned)
}

// noteWithheld sets c.withheld if err means that a get has failed only for lack of a reservation.
func (c *call) noteWithheld(err error) {
	var large *core.WithheldError
	if c.op != "get" || c.maxBytes == 0 || !errors.As(err, &large) {
		return
	}
	// The coordinator admits only a few operations on large registers. A reservation lets the get
	// wait for its turn, but only once.
	if large.Bytes > c.maxBytes || !errors.Is(err, core.ErrOverloaded) {
		c.withheld = large.Bytes
	}
}

// reserveResponse makes r cover the response of a finished call, and returns 0. If the call is a
// get that has to wait for memory, it drops the response and returns the size to wait for instead.
// The caller must then run the get again, with that size as maxBytes.
func (c *call) reserveResponse(r *admission.Reservation) (waitBytes int) {
	size := messageBytes(&c.response)
	switch swap := c.response.GetCompareAndSwap(); {
	case c.withheld > 0:
		return c.withheld
	case c.reserved:
	case r.TryGrow(size):
	case c.response.GetGet() != nil:
		c.response.Result = nil
		return size
	case swap != nil && !swap.Swapped, c.response.GetFailure().GetCurrent() != nil:
		// The write was not applied, so the client can repeat it.
		c.response.Result = &api.SessionResponse_Failure{Failure: c.server.rejection(admission.Overloaded(admission.ResponseMemory, size))}
		return 0
	case hasOtherLargeValue(swap):
		// A small retry of an applied swap has found a later, large value.
		f := c.server.rejection(admission.Overloaded(admission.ResponseMemory, size))
		f.Code, f.Outcome = uint32(unknownOutcomeCode), api.Failure_UNKNOWN
		f.Message = fmt.Sprintf("compare and swap: no memory for a response of %d bytes; retry with the same operation ID", size)
		c.response.Result = &api.SessionResponse_Failure{Failure: f}
		return 0
	}
	r.Force(size)
	return 0
}

// hasOtherLargeValue reports whether swap, which may be nil, has a large value of another write.
func hasOtherLargeValue(swap *api.CompareAndSwapResponse) bool {
	return slices.ContainsFunc(swap.GetCurrent().GetSiblings(), func(s *api.Sibling) bool {
		return len(s.Value) > unreservedBytes && !bytes.Equal(s.OpId, swap.OpId)
	})
}

// allow lets the call fetch a record of the given size, which the caller has reserved unless it is
// 0.
func (c *call) allow(reserved int) {
	c.maxBytes, c.reserved = max(reserved, unreservedBytes), reserved > 0
}

type reserveKey struct{}

// WithReserve returns a context for a caller in this process that accounts for responses itself.
// The methods of a Server on single keys then never wait for memory. Where a get would wait before
// it fetches a large record, it calls reserve, and fails as CANCELED if that returns false.
func WithReserve(ctx context.Context, reserve func(bytes int) bool) context.Context {
	return context.WithValue(ctx, reserveKey{}, reserve)
}

// runWithReserve runs a call whose context is from WithReserve.
func runWithReserve[Q any](ctx context.Context, s *Server, reserve func(int) bool, start func(*call, Q) func(error), q Q) *api.SessionResponse {
	for reserved := 0; ; {
		c := runCall(ctx, s, start, q, reserved)
		if reserved = c.withheld; reserved == 0 {
			return &c.response
		}
		if !reserve(reserved) {
			return failureResponse(0, &api.Failure{Code: uint32(codes.Canceled), Outcome: api.Failure_FAILED, Reason: api.ReasonCanceled})
		}
	}
}

// runWithMemory runs a call, and makes memory cover its response.
func runWithMemory[Q any](ctx context.Context, s *Server, memory *admission.Reservation, start func(*call, Q) func(error), q Q) *api.SessionResponse {
	if reserve, ok := ctx.Value(reserveKey{}).(func(int) bool); ok {
		return runWithReserve(ctx, s, reserve, start, q)
	}
	for reserved := 0; ; {
		c := runCall(ctx, s, start, q, reserved)
		if reserved = c.reserveResponse(memory); reserved == 0 {
			return &c.response
		}
		if err := waitForMemory(ctx, memory, reserved, 0); err != nil {
			return failureResponse(0, s.rejection(err))
		}
	}
}

// deferGet runs the get of t again once the session has reserved bytes for its response.
func (ss *session) deferGet(t *task, bytes int) {
	s := ss.server
	// Use a new task, because the worker that started t may still be using it.
	next := &task{session: ss, deadline: t.deadline, request: t.request, receivedAt: t.receivedAt, held: t.held, reservedBytes: bytes}
	fail := func(err error) {
		next.server, next.response.Id = s, next.request.GetId()
		next.response.Result = &api.SessionResponse_Failure{Failure: s.rejection(err)}
		s.finishTask(next)
	}
	ss.mu.Lock()
	ended := ss.ended != nil
	if !ended { // Close waits for s.blocking only after all sessions have ended
		s.blocking.Go(func() {
			if err := waitForMemory(next.deadline.ctx, &next.held.response, bytes, 0); err != nil {
				fail(err)
				return
			}
			s.startTask(next)
		})
	}
	ss.mu.Unlock()
	if ended {
		fail(admission.ErrClosed)
	}
}
