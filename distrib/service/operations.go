package service

import (
	"cmp"
	"context"
	"crypto/rand"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/coordinator"
)

// The operations, each from its request to its answer, of which done hears once, maybe before they return. They wait for no
// other node, and done must not either. The context ends at the operation's deadline: then giveUp is to be called with its cause.

// awaited carries out what start starts while its caller waits.
func awaited[Q, A any](start func(context.Context, Q, func(A, *api.Failure)) (giveUp func(why error))) func(context.Context, Q) (A, *api.Failure) {
	return func(ctx context.Context, q Q) (A, *api.Failure) {
		return coordinator.Await(ctx, func(done func(A, *api.Failure)) func(error) { return start(ctx, q, done) })
	}
}

// noGiveUp gives up what has ended.
func noGiveUp(error) {}

func (s *Server) get(ctx context.Context, q *api.GetRequest, done func(*api.GetResponse, *api.Failure)) (giveUp func(why error)) {
	a, refused := s.attempt("get", q, q.GetLevel(), s.opts.Now())
	o, err := readOptions(q)
	if err = cmp.Or(refused, err); err != nil {
		done(nil, s.failure(ctx, a, err))
		return noGiveUp
	}
	if a.linearizable {
		return s.getLinearizable(ctx, a, q.GetUncommitted(), done)
	}
	return s.opts.Coordinator.StartGet(ctx, a.key, o, func(r *coordinator.ReadResult, err error) {
		if err != nil {
			done(nil, s.failure(ctx, a, err))
			return
		}
		done(&api.GetResponse{
			Siblings:     siblings(r.Record, s.opts.Now().UnixMilli()),
			Context:      distrib.EncodeContext(a.key, r.Context),
			Answered:     s.places(r.Places),
			Repaired:     len(r.Stale) > 0,
			Linearizable: r.Linearizable,
		}, nil)
	})
}

func (s *Server) put(ctx context.Context, q *api.PutRequest, done func(*api.PutResponse, *api.Failure)) (giveUp func(why error)) {
	now, at := s.opts.Now(), s.opts.Clock.Tick()
	v, err := valueOf(q, now, at)
	return s.write(ctx, q, v, "put", now, err, done)
}

func (s *Server) del(ctx context.Context, q *api.DeleteRequest, done func(*api.PutResponse, *api.Failure)) (giveUp func(why error)) {
	now, at := s.opts.Now(), s.opts.Clock.Tick()
	return s.write(ctx, q, distrib.Value{Deleted: true, Time: at}, "delete", now, nil, done)
}

// write stores v, unless bad says what is wrong with it.
func (s *Server) write(ctx context.Context, q writeRequest, v distrib.Value, op string, now time.Time, bad error, done func(*api.PutResponse, *api.Failure)) (giveUp func(why error)) {
	a, refused := s.attempt(op, q, q.GetLevel(), now)
	o, err := writeOptions(q, a.key, s.opts.Sync)
	if err = cmp.Or(refused, err, bad); err != nil {
		done(nil, s.failure(ctx, a, err))
		return noGiveUp
	}
	o.Op = named(o.Op)
	a.id = o.Op
	if a.linearizable {
		return s.writeLinearizable(ctx, a, q, v, o, done)
	}
	return s.opts.Coordinator.StartPut(ctx, a.key, v, o, func(r *coordinator.WriteResult, err error) {
		if err != nil {
			done(nil, s.failure(ctx, a, err))
			return
		}
		s.warnOfSiblings(a, r.Siblings)
		done(&api.PutResponse{
			Context:      distrib.EncodeContext(a.key, r.Context),
			Siblings:     uint32(r.Siblings),
			Acknowledged: s.places(r.Places),
			OpId:         a.id[:],
			Linearizable: r.Linearizable,
			Strays:       uint32(r.Strays),
		}, nil)
	})
}

// named returns id, or where it is zero a new one: by it a client can ask what became of the operation.
func named(id distrib.OpID) distrib.OpID {
	if id == (distrib.OpID{}) {
		_, _ = rand.Read(id[:]) // it never fails
	}
	return id
}

// resolve finds out what became of an operation. It waits for that, as nothing else here does.
func (s *Server) resolve(ctx context.Context, q *api.ResolveRequest) (*api.ResolveResponse, *api.Failure) {
	var level *api.Level
	if q.GetLinearizable() {
		level = byRegister
	}
	a, refused := s.attempt("resolve", q, level, s.opts.Now())
	id, err := opID(q.GetOpId())
	if err = cmp.Or(refused, err); err != nil {
		return nil, s.failure(ctx, a, err)
	}
	a.id = id
	if a.linearizable {
		return s.resolveLinearizable(ctx, a, distrib.Timestamp(q.GetSince()))
	}
	fate, places, err := s.opts.Coordinator.Resolve(ctx, a.key, id)
	if err != nil {
		return nil, s.failure(ctx, a, err)
	}
	return &api.ResolveResponse{Fate: fates[fate], Answered: s.places(places)}, nil
}
