package service

import (
	"cmp"
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
)

// permit stands for an admitted request. Its holder calls finish when the response is complete, and
// release when the response has been sent.
type permit struct {
	shedder                  admission.Permit
	allowance, session, node admission.Slot
}

// limits selects the in-flight limits that count a request. A key of a batch has neither, because
// the batch holds a slot of the node. The coordinator still counts the key.
type limits struct {
	node, session *admission.Inflight
	bytes         int       // counted against the session
	sessionID     hotkey.ID // limits a session's share of the allowance; 0 outside a session
}

// admit decides whether the node accepts the request q. Every client request passes through it:
//
//  1. A swap that may renew or release a lock takes a slot of the admission.Allowance, if one is
//     free. The next steps then reject it only if the node is stopping.
//  2. The shedder rejects new work while operations queue in the cluster. It sees the keys of a
//     batch and not the batch, because each key has its own result.
//  3. The session and the node limit the operations in flight, and each key's share of them.
//
// Steps 2 and 3 count a continuation (see AdmitCommand), but do not reject it.
func (s *Server) admit(ctx context.Context, q any, l limits) (p permit, f *api.Failure) {
	caller := certs.PeerOf(ctx)
	request, key := keyRequestOf(caller, q)
	swap, _ := request.(*api.CompareAndSwapRequest)
	if swap.GetExpectWrittenBy() != nil && swap.Attempt == 0 && caller.CanWrite(swap.Namespace) {
		p.allowance = s.allowance.Take(cmp.Or(l.sessionID, key), swap.SizeVT())
	}
	var err error
	if !p.allowance.Held() && !isBatch(q) {
		p.shedder, err = s.askShedder(ctx, request)
	}
	spared := p.allowance.Held() || admission.IsContinuation(ctx)
	if err == nil {
		p.session, err = l.session.Acquire(key, l.bytes, spared)
	}
	if err == nil {
		p.node, err = l.node.Acquire(key, 0, spared)
	}
	if err != nil {
		f = s.rejection(err)
		p.finish(s.opts.Now(), f)
		p.release()
		s.recordRejected(ctx, request)
		return permit{}, f
	}
	return p, nil
}

func isBatch(q any) bool {
	_, gets := q.(*api.BatchGetRequest)
	_, puts := q.(*api.BatchPutRequest)
	return gets || puts
}

// askShedder performs step 2. q is nil unless the request has a single key.
func (s *Server) askShedder(ctx context.Context, q keyRequest) (admission.Permit, error) {
	shedder, now := &s.opts.Linear.Shedder, s.opts.Now()
	if q == nil { // the duration of a scan or a command says nothing about the load
		p, err := shedder.Admit(now, nil, admission.IsContinuation(ctx))
		p.Release(now, admission.Ignored)
		return admission.Permit{}, err
	}
	w, isWrite := q.(writeRequest)
	return shedder.Admit(now, q.GetKey(), (isWrite && len(w.GetTicket()) > 0) || admission.IsContinuation(ctx))
}

// finish tells the shedder that the operation has ended with f, which is nil after a success.
func (p permit) finish(now time.Time, f *api.Failure) {
	result := admission.Ignored
	switch {
	case f == nil:
		result = admission.Served
	case f.Reason == api.ReasonTimeout, f.Reason == api.ReasonCanceled:
		result = admission.Expired
	}
	p.shedder.Release(now, result)
}

func (p permit) release() {
	p.allowance.Release()
	p.session.Release()
	p.node.Release()
}

// runAdmitted returns the response of run, unless admit rejects q.
func (s *Server) runAdmitted(ctx context.Context, q any, l limits, run func() *api.SessionResponse) *api.SessionResponse {
	p, f := s.admit(ctx, q, l)
	if f != nil {
		return failureResponse(0, f)
	}
	defer p.release()
	r := run()
	p.finish(s.opts.Now(), r.GetFailure())
	return r
}

// AdmitCommand decides whether the node accepts a command that writes several keys. If so, the
// caller runs the command's operations under admission.WithContinuation, and then calls release.
// The metrics count a rejection as one of a BatchPut.
func (s *Server) AdmitCommand(ctx context.Context) (release func(), err error) {
	p, f := s.admit(ctx, nil, limits{node: s.limit})
	if f != nil {
		s.recordMetrics(&api.BatchPutRequest{}, f, time.Now())
		return nil, statusOf(f)
	}
	return p.release, nil
}
