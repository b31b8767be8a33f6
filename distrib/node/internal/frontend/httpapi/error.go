package httpapi

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// statusUnknownOutcome is the status of a write that may have been applied. PUT and DELETE are
// idempotent in HTTP, so clients and proxies repeat them after a 5xx, 408, 409 or 429. The
// repetition would be a second write, which can undo another client's write.
const statusUnknownOutcome = http.StatusFailedDependency

// Error is the body of an unsuccessful response. Its fields are those of api.Failure.
type Error struct {
	Status       int    `json:"-"`
	Reason       string `json:"reason"`
	Outcome      string `json:"outcome"`
	Message      string `json:"message"`
	Suggestion   string `json:"suggestion,omitempty"`
	RetryAfterMs uint32 `json:"retry_after_ms,omitempty"`
}

// Error implements error.
func (e *Error) Error() string { return e.Message }

// Refusal returns the error for a request that has had no effect.
func Refusal(status int, reason, message string) *Error {
	return &Error{Status: status, Reason: reason, Outcome: api.Failure_FAILED.String(), Message: message}
}

// Invalid returns the error for a malformed request.
func Invalid(format string, args ...any) error {
	return Refusal(http.StatusBadRequest, api.ReasonInvalidArgument, fmt.Sprintf(format, args...))
}

// writeFailure converts the error of a single write.
func (x *requestState) writeFailure(err error) error {
	return suggestRetry(errorOf(err), "GET the key", "Idempotency-Key", x.retryID != nil)
}

// suggestRetry says how to proceed if the outcome of a write is unknown. read says how to read
// the written keys. carrier is the place in which a request passes an operation ID, and hasID
// reports whether this request has done so.
func suggestRetry(e *Error, read, carrier string, hasID bool) *Error {
	switch {
	case e.Reason == api.ReasonHistoryExpired, e.Reason == api.ReasonAborted:
		e.Suggestion = read + ", and decide whether to send a new write"
	case e.Status == statusUnknownOutcome && hasID:
		e.Suggestion = fmt.Sprintf("the same request with the same %s, which is applied at most once", carrier)
	case e.Status == statusUnknownOutcome:
		e.Suggestion = fmt.Sprintf("%s; only a write that has an %s from its first attempt is safe to repeat", read, carrier)
	}
	return e
}

// WriteError sends err as JSON. err should be an *Error, a *core.OverloadedError, or a gRPC status
// with an api.Failure. Any other error is reported with the outcome UNKNOWN.
func WriteError(w http.ResponseWriter, err error) {
	e := errorOf(err)
	if e.RetryAfterMs > 0 && e.Status != statusUnknownOutcome {
		w.Header().Set("Retry-After", strconv.Itoa(int(e.RetryAfterMs+999)/1000))
	}
	w.Header().Set("Content-Type", jsonType)
	w.WriteHeader(e.Status)
	_ = json.NewEncoder(w).Encode(e) // fails only if the client is gone
}

func errorOf(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	if overloaded, ok := errors.AsType[*core.OverloadedError](err); ok {
		e := Refusal(http.StatusTooManyRequests, api.ReasonOverloaded, overloaded.Detail)
		e.RetryAfterMs = uint32(overloaded.RetryAfter.Milliseconds())
		return e
	}
	if f := api.FailureOf(err); f != nil {
		return failureError(f)
	}
	return failureError(&api.Failure{Reason: api.ReasonInternal, Outcome: api.Failure_UNKNOWN, Message: err.Error()})
}

// flagsToParameters rewrites a suggestion for kvctl into one for HTTP.
var flagsToParameters = strings.NewReplacer("--consistency ", "consistency=", "--strict", "strict=true")

func failureError(f *api.Failure) *Error {
	return &Error{
		Status: failureStatus(f), Reason: f.Reason, Outcome: f.Outcome.String(), Message: f.Message,
		Suggestion:   flagsToParameters.Replace(f.Suggestion),
		RetryAfterMs: f.RetryAfterMs,
	}
}

func failureStatus(f *api.Failure) int {
	switch code := codes.Code(f.Code); {
	case f.Outcome != api.Failure_FAILED:
		return statusUnknownOutcome
	case code == codes.InvalidArgument:
		return http.StatusBadRequest
	case code == codes.PermissionDenied:
		return http.StatusForbidden
	case f.Reason == api.ReasonOverloaded:
		return http.StatusTooManyRequests
	case code == codes.FailedPrecondition, code == codes.Aborted, code == codes.ResourceExhausted:
		return http.StatusConflict
	}
	return http.StatusServiceUnavailable
}
