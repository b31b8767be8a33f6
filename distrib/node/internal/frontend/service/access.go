package service

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
)

// deniedError means that the caller's certificate does not allow an operation.
type deniedError struct{ error }

// authorize returns a deniedError unless the caller may read, or write, the keys of a namespace.
func authorize(ctx context.Context, namespace string, write bool) error {
	caller := certs.PeerOf(ctx)
	if caller.CanWrite(namespace) || (!write && caller.CanRead(namespace)) {
		return nil
	}
	verb, keys := "read", "keys outside a namespace"
	if write {
		verb = "write"
	}
	if namespace != "" {
		keys = fmt.Sprintf("in namespace %.80q", namespace)
	}
	return deniedError{fmt.Errorf("permission denied: %s may not %s %s", caller, verb, keys)}
}

// Denied returns the status with which a node refuses a call because of the caller's certificate.
func Denied(code codes.Code, err error) error {
	return statusOf(&api.Failure{
		Code: uint32(code), Reason: api.ReasonPermissionDenied, Outcome: api.Failure_FAILED, Message: err.Error(), Suggestion: deniedSuggestion,
	})
}

const deniedSuggestion = "a certificate with the necessary permissions; see kvctl cert create-client --help"
