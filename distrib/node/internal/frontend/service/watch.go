package service

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/watch"
)

// expiryMargin delays the read after a value's expiry time. A read may judge expiry by an earlier
// time than this node's, and must then not be repeated at once.
const expiryMargin = 20 * time.Millisecond

// StartWatch waits until the state that q selects has another tag than q.Tag. ctx only identifies
// the caller. done is called at most once, with nil after a change, and must not block. It may be
// called before StartWatch returns. The caller must call stop exactly once, also after done.
func (s *Server) StartWatch(ctx context.Context, q *api.WatchRequest, done func(*api.Failure)) (stop func()) {
	finish := func(err error) { done(s.watchFailure(err)) }
	target, err := s.watchTarget(ctx, q)
	if err == nil {
		caller := certs.PeerOf(ctx)
		stop, err = s.opts.Watches.Add(watch.Request{
			Target: target, Tag: q.GetTag(), Done: finish,
			Read:  func(ctx context.Context) (watch.State, error) { return s.readWatched(ctx, q) },
			Check: func() error { return s.checkRevoked(caller) },
		})
	}
	if err != nil {
		finish(err)
		return func() {}
	}
	return stop
}

// watchTarget authorizes and validates q.
func (s *Server) watchTarget(ctx context.Context, q *api.WatchRequest) (t watch.Target, err error) {
	ns, err := s.namespace(ctx, q.GetNamespace(), false)
	if err != nil {
		return t, err
	}
	if err := ns.CheckWatch(q.GetKey(), q.GetPrefix()); err != nil {
		return t, invalid("%s", err)
	}
	need, err := quorumOf(q.GetLevel())
	level := fmt.Sprint(need, linearizable(q.GetLevel()))
	return watch.Target{Key: string(ns.Stored(q.GetKey())), IsPrefix: q.GetPrefix(), Level: level}, err
}

func (s *Server) checkRevoked(caller *certs.Identity) error {
	if caller == nil || s.opts.CheckRevoked == nil {
		return nil
	}
	if err := s.opts.CheckRevoked(caller); err != nil {
		return deniedError{err}
	}
	return nil
}

// readFailure is the failure of a read for a watch.
type readFailure struct{ *api.Failure }

// Error implements error.
func (e readFailure) Error() string { return e.Message }

// Is matches core.ErrOverloaded if the node has shed the read. The hub then keeps its waiters,
// because their retries would add to the load.
func (e readFailure) Is(target error) bool {
	return target == core.ErrOverloaded && e.Reason == api.ReasonOverloaded
}

// watchFailure converts the error that has ended a wait, which may be nil.
func (s *Server) watchFailure(err error) *api.Failure {
	switch read, isRead := errors.AsType[readFailure](err); {
	case err == nil:
		return nil
	case isRead:
		return read.Failure
	}
	return s.failure(context.Background(), opInfo{op: "watch"}, err)
}

// readWatched reads the key or the prefix of q, on behalf of all its waiters.
func (s *Server) readWatched(ctx context.Context, q *api.WatchRequest) (watch.State, error) {
	ctx, cancel := s.opts.Scheduler.WithTimeout(ctx, s.opts.Limits.Timeout)
	defer cancel()
	level := &api.Level{Consistency: q.GetLevel().GetConsistency(), Nodes: q.GetLevel().GetNodes(), Strict: true}
	state := watch.State{ValidFor: sched.Forever}
	add := func(key []byte, siblings []*api.Sibling) {
		state.Tag += api.WatchTag(key, siblings)
		for _, v := range siblings {
			if !v.Deleted && v.ExpiresMs != 0 {
				now, _ := s.opts.Time.Now() // the next read reports the error
				left := min(max(v.ExpiresMs-now.Earliest.UnixMilli(), 0), time.Hour.Milliseconds())
				state.ValidFor = min(state.ValidFor, time.Duration(left)*time.Millisecond+expiryMargin)
			}
		}
	}
	read := s.readWatchedKey
	if q.GetPrefix() {
		read = s.readWatchedPrefix
	}
	if f := read(ctx, q, level, add); f != nil {
		return state, readFailure{f}
	}
	return state, nil
}

func (s *Server) readWatchedKey(ctx context.Context, q *api.WatchRequest, l *api.Level, visit func([]byte, []*api.Sibling)) *api.Failure {
	memory := s.opts.Memory.Reservation()
	defer memory.Release()
	get := &api.GetRequest{Namespace: q.GetNamespace(), Key: q.GetKey(), Level: l}
	r := s.runAdmitted(ctx, get, limits{node: s.limit}, func() *api.SessionResponse { return runWithMemory(ctx, s, &memory, (*call).get, get) })
	visit(q.GetKey(), r.GetGet().GetSiblings())
	return r.GetFailure()
}

func (s *Server) readWatchedPrefix(ctx context.Context, q *api.WatchRequest, l *api.Level, visit func([]byte, []*api.Sibling)) *api.Failure {
	keys, bytes := 0, 0
	scan := &api.ScanRequest{Namespace: q.GetNamespace(), Prefix: q.GetKey(), Level: l, Limit: distrib.MaxWatchKeys + 1}
	f := s.scan(scan, ScanStream(ctx, func(r *api.ScanResponse) error {
		for _, e := range r.Entries {
			visit(e.Key, e.Siblings)
			keys, bytes = keys+1, bytes+len(e.Key)
			for _, v := range e.Siblings {
				bytes += len(v.Value)
			}
		}
		return core.CheckWatchSize(q.GetKey(), keys, bytes)
	}))
	if err := core.CheckWatchSize(q.GetKey(), keys, bytes); err != nil {
		return &api.Failure{Code: uint32(codes.FailedPrecondition), Outcome: api.Failure_FAILED, Reason: api.ReasonTooLarge, Message: err.Error()}
	}
	return f
}
