package service

import (
	"context"
	"errors"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/watch"
)

// StartWatch waits until the state that q selects has another tag than q.Tag. ctx only identifies
// the caller. done is called at most once, with nil after a change, and must not block. It may be
// called before StartWatch returns. The caller must call stop exactly once, also after done.
func (s *Server) StartWatch(ctx context.Context, q *api.WatchRequest, done func(*api.Failure)) (stop func()) {
	finish := func(err error) { done(s.watchFailure(err)) }
	reader, err := s.newWatchReader(ctx, q)
	if err == nil {
		caller := certs.PeerOf(ctx)
		stop, err = s.opts.Watches.Add(watch.Request{
			Target: reader.target, Tag: q.GetTag(), Read: reader.read, Done: finish,
			Check: func() error { return s.checkRevoked(caller) },
		})
	}
	if err != nil {
		finish(err)
		return func() {}
	}
	return stop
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
