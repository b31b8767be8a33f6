package service

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/watch"
)

// expiryMargin delays the read after a value's expiry time. A read may judge expiry by an earlier
// time than this node's, and must then not be repeated at once.
const expiryMargin = 20 * time.Millisecond

// watchReader reads the versions of a key or a prefix, on behalf of all its waiters. The hub runs
// one of its reads at a time.
type watchReader struct {
	server       *Server
	request      *api.WatchRequest
	target       watch.Target
	linearizable bool
	lastTag      uint64 // of the last successful read, or else of the request
}

// newWatchReader authorizes and validates q.
func (s *Server) newWatchReader(ctx context.Context, q *api.WatchRequest) (*watchReader, error) {
	ns, err := s.namespace(ctx, q.GetNamespace(), false)
	if err != nil {
		return nil, err
	}
	if err := ns.CheckWatch(q.GetKey(), q.GetPrefix()); err != nil {
		return nil, invalid("%s", err)
	}
	need, err := quorumOf(q.GetLevel())
	if err != nil {
		return nil, err
	}
	return &watchReader{
		server:       s,
		request:      q,
		target:       watch.Target{Key: string(ns.Stored(q.GetKey())), IsPrefix: q.GetPrefix(), Level: fmt.Sprint(need, linearizable(q.GetLevel()))},
		linearizable: linearizable(q.GetLevel()) || ns.Promotes() == distrib.PromoteAlways,
		lastTag:      q.GetTag(),
	}, nil
}

func (w *watchReader) read(ctx context.Context) (watch.State, error) {
	opts := &w.server.opts
	ctx, cancel := opts.Scheduler.WithTimeout(ctx, opts.Limits.Timeout)
	defer cancel()
	state := watch.State{ValidFor: sched.Forever}
	add := func(key []byte, siblings []*api.Sibling) {
		state.Tag += api.WatchTag(key, siblings)
		for _, v := range siblings {
			if !v.Deleted && v.ExpiresMs != 0 {
				now, _ := opts.Time.Now() // the next read reports the error
				left := min(max(v.ExpiresMs-now.Earliest.UnixMilli(), 0), time.Hour.Milliseconds())
				state.ValidFor = min(state.ValidFor, time.Duration(left)*time.Millisecond+expiryMargin)
			}
		}
	}
	read := w.readKey
	if w.target.IsPrefix {
		read = w.readPrefix
	}
	if f := read(ctx, add); f != nil {
		return state, readFailure{f}
	}
	w.lastTag = state.Tag
	return state, nil
}

// readKey follows the read of the versions with an ordinary get in two cases. Replicas that differ
// need the values for read repair. A linearizable watch needs the register to confirm a change,
// because only the register decides that a value has expired.
func (w *watchReader) readKey(ctx context.Context, visit func([]byte, []*api.Sibling)) *api.Failure {
	s := w.server
	key := w.request.GetKey()
	memory := s.opts.Memory.Reservation()
	defer memory.Release()
	get := func(omitValues bool) *api.SessionResponse {
		q := &api.GetRequest{Namespace: w.request.GetNamespace(), Key: key, Level: w.level(), OmitValues: omitValues}
		return s.runAdmitted(ctx, q, limits{node: s.limit}, func() *api.SessionResponse { return runWithMemory(ctx, s, &memory, (*call).get, q) })
	}
	r := get(true)
	if g := r.GetGet(); g != nil && (g.Repaired || (w.linearizable && api.WatchTag(key, g.Siblings) != w.lastTag)) {
		memory.Release()
		r = get(false)
	}
	visit(key, r.GetGet().GetSiblings())
	return r.GetFailure()
}

func (w *watchReader) readPrefix(ctx context.Context, visit func([]byte, []*api.Sibling)) *api.Failure {
	q := &api.ScanRequest{Namespace: w.request.GetNamespace(), Prefix: w.request.GetKey(), Level: w.level(), Limit: distrib.MaxWatchKeys + 1, KeysOnly: true}
	keys := 0
	f := w.server.scan(q, ScanStream(ctx, func(r *api.ScanResponse) error {
		keys += len(r.Entries)
		return nil
	}), visit)
	if err := core.CheckWatchSize(q.Prefix, keys, 0); err != nil { // only the client holds the values
		return &api.Failure{Code: uint32(codes.FailedPrecondition), Outcome: api.Failure_FAILED, Reason: api.ReasonTooLarge, Message: err.Error()}
	}
	return f
}

func (w *watchReader) level() *api.Level {
	l := w.request.GetLevel()
	return &api.Level{Consistency: l.GetConsistency(), Nodes: l.GetNodes(), Strict: true}
}
