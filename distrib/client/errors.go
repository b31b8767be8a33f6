package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// These errors correspond to the values of Error.Reason. Test for them with errors.Is. The reason
// alone does not show whether a write was applied, so check Error.Outcome as well.
var (
	// ErrUnavailable means that too few nodes could be reached. It also matches if the context
	// was cancelled or the client was closed.
	ErrUnavailable = errors.New("unavailable")
	// ErrOverloaded means that the nodes or this client are shedding load.
	// Retry after Error.RetryAfter.
	ErrOverloaded = errors.New("overloaded")
	// ErrTimeout means that Options.Timeout or the context's deadline has passed.
	ErrTimeout = errors.New("timeout")
	// ErrTooManySiblings means that the key has distrib.MaxSiblings siblings, and that the write's
	// context covers none of them. Read the key and write it with the context of that read.
	ErrTooManySiblings = errors.New("too many siblings")
	// ErrTooLarge means that the request or its response exceeds a size limit.
	ErrTooLarge = errors.New("too large")
	// ErrInvalid means that the request is malformed, for example because its key is empty, or
	// that its namespace or cluster is gone. Retrying does not help.
	ErrInvalid = errors.New("invalid argument")
	// ErrPermissionDenied means that the client's certificate does not allow the operation.
	// Retrying does not help.
	ErrPermissionDenied = errors.New("permission denied")
	// ErrUnimplemented means that the node does not support the request.
	ErrUnimplemented = errors.New("unimplemented")
	// ErrUpgradeRequired means that the request needs a later version of the cluster. Upgrade all
	// nodes, and run kvctl cluster finalize-upgrade.
	ErrUpgradeRequired = errors.New("the cluster must be upgraded")
	// ErrMismatch means that the condition of a linearizable write did not hold, or that the key
	// was written after its context was read. The write was not applied.
	ErrMismatch = errors.New("the key is not in the expected state")
	// ErrAborted means that the write was not applied and that its operation ID can no longer be
	// used, because OpStatus or another attempt aborted it. Issue the write again with a new ID.
	ErrAborted = errors.New("the operation was aborted and will not be applied")
	// ErrIDReused means that a write with the same operation ID and another value, expiry or
	// condition has been applied. This write was not applied and never will be.
	ErrIDReused = errors.New("a different write was applied with this operation ID")
	// ErrHistoryExpired means that a retried or delayed linearizable write cannot be
	// deduplicated, because the key no longer remembers writes that are so old. Read the key to see
	// its current state.
	ErrHistoryExpired = errors.New("cannot tell whether the operation was applied: the key has changed too much since, or may have been reaped")
	// ErrTicketExpired means that an eventually consistent write can no longer be retried, because
	// a round of tombstone reaping has begun or the key's replicas have changed since its first
	// attempt. Read the key to see its current state.
	ErrTicketExpired = errors.New("the write is too old to be retried")
)

var reasons = map[string]error{
	api.ReasonUnavailable:      ErrUnavailable,
	api.ReasonClockSkew:        ErrUnavailable,
	api.ReasonOverloaded:       ErrOverloaded,
	api.ReasonTimeout:          ErrTimeout,
	api.ReasonTooManySiblings:  ErrTooManySiblings,
	api.ReasonTooLarge:         ErrTooLarge,
	api.ReasonInvalidArgument:  ErrInvalid,
	api.ReasonUnimplemented:    ErrUnimplemented,
	api.ReasonUpgradeRequired:  ErrUpgradeRequired,
	api.ReasonMismatch:         ErrMismatch,
	api.ReasonAborted:          ErrAborted,
	api.ReasonIDReused:         ErrIDReused,
	api.ReasonHistoryExpired:   ErrHistoryExpired,
	api.ReasonTicketExpired:    ErrTicketExpired,
	api.ReasonPermissionDenied: ErrPermissionDenied,
}

// Outcome states whether an operation that returned an error may have been applied.
type Outcome uint8

const (
	// Failed means that the operation was not applied and never will be.
	Failed Outcome = iota + 1
	// Unknown means that the write may have been applied, or may still be applied later. The
	// package comment says how to proceed.
	Unknown
)

// String returns "FAILED" or "UNKNOWN".
func (o Outcome) String() string {
	if o == Failed {
		return "FAILED"
	}
	return "UNKNOWN"
}

// ReplicaState describes how one node responded to the coordinator of a failed operation.
type ReplicaState struct {
	// Node is the name of the node.
	Node string
	// State is "acknowledged", "refused", "no answer", "down" or "reachable". A reachable node was
	// not contacted, because too few other nodes were reachable to form a quorum.
	State string
	// Cause is the node's error message, if any.
	Cause string
}

// Error describes an operation that is not known to have succeeded. Obtain it with errors.As.
type Error struct {
	// Op is the name of the operation, such as "put".
	Op string
	// Key is the key of the operation, if it has one. For a transaction, it is the first key.
	Key []byte
	// Outcome states whether the operation may have been applied.
	Outcome Outcome
	// Reason is a machine-readable code, such as api.ReasonUnavailable. See api.Failure.
	Reason string
	// Message is the complete description for humans. Its wording may change.
	Message string
	// Replicas lists the responses of the key's replicas, if the coordinator reported them.
	Replicas []ReplicaState
	// Suggestion is a next step for humans, often a kvctl command. It may be empty.
	Suggestion string
	// RetryAfter is how long to wait before retrying after ErrOverloaded.
	RetryAfter time.Duration
	// Current is the state of the key after ErrMismatch, and otherwise nil.
	Current *Item
	// Cause is the underlying error in the client, such as context.Canceled. It may be nil.
	Cause error
	// Ticket identifies an eventually consistent write whose outcome is Unknown. Pass it to a
	// retry.
	Ticket []byte
	// OpID and Since identify a linearizable write. Pass them to a retry or to Client.OpStatus.
	// OpID may be zero if the outcome is Failed.
	OpID  distrib.OpID
	Since distrib.Timestamp
	// Items are the items of a transaction whose outcome is Unknown. Pass them, with OpID and
	// Since, to Client.Txn or Client.TxnStatus.
	Items []TxnItem

	timedOutInQueue bool // see operation.timedOutInQueue
}

// Error returns e.Message.
func (e *Error) Error() string { return e.Message }

// Is reports whether target is the sentinel error for e.Reason.
func (e *Error) Is(target error) bool { return target != nil && reasons[e.Reason] == target }

// Unwrap returns e.Cause.
func (e *Error) Unwrap() error { return e.Cause }

// errorFromStatus converts the gRPC error of a call outside a session. It uses the node's Failure
// if the status carries one.
func (c *Client) errorFromStatus(op string, err error) *Error {
	s := status.Convert(err)
	if f := api.FailureOf(err); f != nil {
		e := c.errorFromProto(nil, f)
		e.Op = op
		return e
	}
	e := &Error{Op: op, Outcome: Unknown, Reason: api.ReasonUnavailable, Message: op + ": " + s.Message(), Cause: err}
	switch s.Code() {
	case codes.InvalidArgument:
		e.Reason = api.ReasonInvalidArgument
	case codes.Unimplemented:
		e.Reason = api.ReasonUnimplemented
	case codes.DeadlineExceeded:
		e.Reason = api.ReasonTimeout
	case codes.ResourceExhausted:
		e.Reason = api.ReasonOverloaded
	}
	return e
}

// invalid returns the error for a request that the client rejects without sending it.
func invalid(op string, key []byte, err error) *Error {
	const shown = 64
	name := fmt.Sprintf("%q", key[:min(len(key), shown)])
	if len(key) > shown {
		name += ".."
	}
	return &Error{Op: op, Key: key, Outcome: Failed, Reason: api.ReasonInvalidArgument, Message: fmt.Sprintf("%s %s: %s", op, name, err), Cause: err}
}

// interruptionReason returns the reason for an operation that was ended by its context, by its
// timeout or by Close.
func interruptionReason(err error) string {
	if errors.Is(err, context.Canceled) || errors.Is(err, errClosed) {
		return api.ReasonUnavailable
	}
	return api.ReasonTimeout
}
