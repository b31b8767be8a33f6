package service

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/coordinator"
	"github.com/cambiumdb/cambium/distrib/register"
	"github.com/cambiumdb/cambium/distrib/vclock"
)

// unexpired is a time, in milliseconds since 1970, as of which nothing has expired: what has is decided by the register, whose
// record then says that it is deleted, and not by the clock of who reads it.
const unexpired = 0

// operate carries out a linearizable operation: the end of one that was ordered is what answer makes of it.
func operate[A any](ctx context.Context, s *Server, a attempt, op register.Operation, answer func(*coordinator.Operated) (*A, *api.Failure), done func(*A, *api.Failure)) (giveUp func(why error)) {
	eventual := op.If == register.Beside
	return s.opts.Coordinator.StartOperate(a.key, op, func(r *coordinator.Operated, err error) {
		switch {
		case err != nil && eventual:
			err = fmt.Errorf("%w: %w", distrib.ErrLinearizable, err)
		case err != nil:
		case r.Verdict == register.TooMany:
			err = distrib.ErrTooManySiblings
		case r.Verdict == register.BadPast:
			err = invalid("context: no version can follow what it says it has seen")
		}
		if err != nil {
			done(nil, s.failure(ctx, a, err))
			return
		}
		done(answer(r))
	})
}

func (s *Server) getLinearizable(ctx context.Context, a attempt, uncommitted bool, done func(*api.GetResponse, *api.Failure)) (giveUp func(why error)) {
	key := a.key
	return operate(ctx, s, a, register.Operation{Kind: register.Get, Uncommitted: uncommitted}, func(r *coordinator.Operated) (*api.GetResponse, *api.Failure) {
		return current(key, r), nil
	}, done)
}

// current is what a key holds behind an operation.
func current(key []byte, r *coordinator.Operated) *api.GetResponse {
	g := &api.GetResponse{
		Siblings: siblings(r.Record, unexpired), Context: distrib.EncodeContext(key, r.Context), Linearizable: true, Strays: uint32(r.Strays),
		Uncommitted: r.Verdict == register.Uncommitted,
	}
	if g.Uncommitted {
		for _, s := range g.Siblings {
			s.Dot = nil // another version may be given it
		}
	}
	return g
}

// writeLinearizable stores v in place of what is there. A context must have seen all of that, unless the write is an eventual
// one that its namespace has sent here: that becomes a sibling of the rest.
func (s *Server) writeLinearizable(ctx context.Context, a attempt, q writeRequest, v distrib.Value, o coordinator.WriteOptions, done func(*api.PutResponse, *api.Failure)) (giveUp func(why error)) {
	op := register.Operation{Kind: register.Put, ID: o.Op, Value: v, Retried: o.Retried, Since: distrib.Timestamp(q.GetSince())}
	switch {
	case !linearizable(q.GetLevel()):
		op.If, op.Context = register.Beside, o.Context
	case !o.Context.Empty():
		op.If, op.Context = register.IfSeen, o.Context
	}
	return operate(ctx, s, a, op, func(r *coordinator.Operated) (*api.PutResponse, *api.Failure) {
		if r.Verdict == register.Mismatch {
			return nil, mismatch(a, r)
		}
		_, n := distrib.AsOf(r.Record, unexpired)
		if !linearizable(q.GetLevel()) {
			n = len(r.Record) // deletes too, as of any eventual write
		}
		s.warnOfSiblings(a, n)
		return &api.PutResponse{
			Context: distrib.EncodeContext(a.key, written(r, o)), Siblings: uint32(n), OpId: a.id[:], Linearizable: true, Strays: uint32(r.Strays),
		}, nil
	}, done)
}

// written is what the writer of a put has seen now: its own write and what that replaced. Of one that an earlier try had done
// and another writer has replaced since, it is what the writer had seen before.
func written(r *coordinator.Operated, o coordinator.WriteOptions) vclock.Seen {
	if i := slices.IndexFunc(r.Record, func(s distrib.Sibling) bool { return s.Op == o.Op }); i >= 0 {
		return r.Record[i].Seen()
	}
	return o.Context
}

// mismatch is what the writer of a put is told that has not seen what is there.
func mismatch(a attempt, r *coordinator.Operated) *api.Failure {
	return &api.Failure{
		Code: uint32(codes.Aborted), Reason: reasonMismatch, Outcome: api.Failure_FAILED, OpId: a.id[:], Current: current(a.key, r),
		Message: a.op + " " + keyWord(a.given()) + ": others have written since its context was read; outcome FAILED",
		Try:     "kvctl get " + a.typed() + ", then again with the context that it gave",
	}
}

func (s *Server) compareAndSwap(ctx context.Context, q *api.CompareAndSwapRequest, done func(*api.CompareAndSwapResponse, *api.Failure)) (giveUp func(why error)) {
	now, at := s.opts.Now(), s.opts.Clock.Tick()
	a, refused := s.attempt("compare and swap", q, byRegister, now)
	op, err := swapOperation(q, a.key, now, at)
	if err = cmp.Or(refused, err); err != nil {
		done(nil, s.failure(ctx, a, err))
		return noGiveUp
	}
	op.ID = named(op.ID)
	a.id = op.ID
	return operate(ctx, s, a, op, func(r *coordinator.Operated) (*api.CompareAndSwapResponse, *api.Failure) {
		return &api.CompareAndSwapResponse{
			Swapped: mismatches[r.Verdict] == api.CompareAndSwapResponse_NONE, Mismatch: mismatches[r.Verdict], Current: current(a.key, r), OpId: a.id[:],
		}, nil
	}, done)
}

// mismatches are why a swap was not made; of other verdicts it was.
var mismatches = map[register.Verdict]api.CompareAndSwapResponse_Mismatch{
	register.Mismatch:    api.CompareAndSwapResponse_MISMATCH,
	register.Siblings:    api.CompareAndSwapResponse_SIBLINGS,
	register.Uncommitted: api.CompareAndSwapResponse_MISMATCH,
}

// resolveLinearizable asks the register what became of an operation. Where nothing did, nothing will.
func (s *Server) resolveLinearizable(ctx context.Context, a attempt, since distrib.Timestamp) (*api.ResolveResponse, *api.Failure) {
	return coordinator.Await(ctx, func(done func(*api.ResolveResponse, *api.Failure)) func(error) {
		return operate(ctx, s, a, register.Operation{Kind: register.Resolve, ID: a.id, Since: since}, func(r *coordinator.Operated) (*api.ResolveResponse, *api.Failure) {
			return &api.ResolveResponse{Fate: registerFates[r.Verdict]}, nil
		}, done)
	})
}

var registerFates = map[register.Verdict]api.ResolveResponse_Fate{
	register.Repeated:  api.ResolveResponse_HAPPENED,
	register.NotDone:   api.ResolveResponse_NOT_HAPPENED,
	register.Forgotten: api.ResolveResponse_OVERTAKEN,
}
