package retry

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Verdict classifies the response to one attempt.
type Verdict uint8

// The verdicts.
const (
	OK             Verdict = iota
	Failed                 // not applied; another node may succeed
	Unknown                // may have been applied; a retry can find out
	Overloaded             // not applied; may succeed later
	Rejected               // not applied; every node would reject it
	Aborted                // not applied, and no other attempt ever will be
	HistoryExpired         // may have been applied; no node can find out
)

// Classify returns the verdict for a response, and remembers its failure for Reported. retried is
// set if the attempt was marked as a retry. The caller then calls OnResponse or OnHotKey.
func (s *State) Classify(r *api.SessionResponse, retried bool) Verdict {
	f := r.GetFailure()
	if f == nil {
		if isMismatch(r) && !s.readOnly && !s.mismatchIsFinal(retried) {
			return Failed
		}
		return OK
	}
	v := s.classifyFailure(f, retried)
	switch {
	case s.reported == nil:
		s.reported = f
	case f.GetReason() == api.ReasonClockSkew: // any other node's failure says more about the operation
	case !isFailed(f), v == Aborted, isFailed(s.reported) && !isRejection(s.reported):
		s.reported = f
	}
	return v
}

func (s *State) classifyFailure(f *api.Failure, retried bool) Verdict {
	switch reason := f.GetReason(); {
	case reason == api.ReasonAborted, reason == api.ReasonIDReused, reason == api.ReasonMismatch && s.mismatchIsFinal(retried):
		return Aborted
	case reason == api.ReasonHistoryExpired:
		return HistoryExpired
	case !isFailed(f) && !s.readOnly:
		return Unknown
	case isRejection(f) && s.readOnly: // there is no need to wait for the other attempts
		return Aborted
	case isRejection(f):
		return Rejected
	case reason == api.ReasonOverloaded:
		return Overloaded
	}
	return Failed
}

// isRejection reports whether every node would fail the request for the same reason.
func isRejection(f *api.Failure) bool {
	switch f.GetReason() {
	case api.ReasonInvalidArgument, api.ReasonPermissionDenied, api.ReasonTooLarge, api.ReasonTooManySiblings,
		api.ReasonUnimplemented, api.ReasonTicketExpired, api.ReasonUpgradeRequired:
		return true
	}
	return false
}

// isMismatch reports whether r is the result of a swap or a transaction whose condition was false.
func isMismatch(r *api.SessionResponse) bool {
	swap, txn := r.GetCompareAndSwap(), r.GetTxn()
	return (swap != nil && !swap.GetSwapped()) || (txn != nil && !txn.GetApplied())
}

func isFailed(f *api.Failure) bool { return f.GetOutcome() == api.Failure_FAILED }

// mismatchIsFinal reports whether a mismatch proves that no attempt of the operation will be
// applied. That is true if no other attempt can be applied anyway. It is also true if the attempt
// was marked as a retry, because the register then aborts the operation ID.
func (s *State) mismatchIsFinal(retried bool) bool {
	return retried || (!s.ambiguous && s.pending <= 1)
}

// Reported returns the failure that best explains why the operation has not succeeded, or nil. It
// is the latest aborted or unknown one, or else the first rejection, or else the latest one.
func (s *State) Reported() *api.Failure { return s.reported }

// After returns the pause that a failure with the verdict Overloaded asks for.
func After(f *api.Failure) time.Duration {
	return max(time.Duration(f.GetRetryAfterMs())*time.Millisecond, 10*time.Millisecond)
}

// NeedsNewIdentity reports whether a write that ended with the given reason was not applied, and
// only a new ticket or operation ID can apply it. A write with an unknown outcome must never get a
// new identity, because it could then be applied twice.
func NeedsNewIdentity(reason string, unknown bool) bool {
	if unknown {
		return mutants.Enabled(mutants.ReserveEachAttempt)
	}
	return reason == api.ReasonAborted || reason == api.ReasonTicketExpired
}
