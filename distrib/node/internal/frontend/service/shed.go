package service

import (
	"context"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/overload"
)

// acquirePermit asks the shedder to admit the request q, which may be nil. The caller must pass
// the permit to releasePermit.
func (s *Server) acquirePermit(q keyRequest) (overload.Permit, error) {
	if q == nil {
		return overload.Permit{}, nil
	}
	w, isWrite := q.(writeRequest)
	return s.opts.Linear.Shedder.Admit(s.opts.Now(), q.GetKey(), isWrite && len(w.GetTicket()) > 0)
}

// releasePermit ends an operation that acquirePermit has admitted.
func (s *Server) releasePermit(p overload.Permit, r *api.SessionResponse) {
	result := overload.Ignored
	switch f := r.GetFailure(); {
	case f.GetReason() == api.ReasonTimeout, f.GetReason() == api.ReasonCanceled:
		result = overload.Expired
	case f == nil:
		result = overload.Served
	}
	p.Release(s.opts.Now(), result)
}

// runWithPermit returns the response of run, unless the shedder rejects the request q.
func (s *Server) runWithPermit(ctx context.Context, q keyRequest, run func() *api.SessionResponse) *api.SessionResponse {
	permit, err := s.acquirePermit(q)
	if err != nil {
		s.recordRejected(ctx, q)
		return failureResponse(0, s.rejection(err))
	}
	r := run()
	s.releasePermit(permit, r)
	return r
}
