package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// wireErrors lists the sentinel errors that errors.Is still matches after an error has crossed the
// network. The index of an error is its bit in a failure frame, so new errors must be appended.
var wireErrors = []error{
	core.ErrRefused, core.ErrOverloaded, core.ErrNotFound, core.ErrTooManySiblings,
	context.DeadlineExceeded, context.Canceled, core.ErrRecordTooLarge, core.ErrDamaged, core.ErrDiskFull, core.ErrHotKey,
}

// remoteError is an error returned by another node.
type remoteError struct {
	Node    string
	Message string
	// RetryAfter is the suggested retry delay if the node is overloaded.
	RetryAfter time.Duration

	mask uint64
}

// Error implements error.
func (e *remoteError) Error() string { return fmt.Sprintf("node %s: %s", e.Node, e.Message) }

// Is reports whether target is in wireErrors and matched the original error on the remote node.
func (e *remoteError) Is(target error) bool {
	for i, err := range wireErrors {
		if err == target {
			return e.mask>>i&1 != 0
		}
	}
	return false
}

// As lets errors.As extract a core.OverloadedError from a remote overload error.
func (e *remoteError) As(target any) bool {
	o, ok := target.(**core.OverloadedError)
	if !ok || !e.Is(core.ErrOverloaded) {
		return false
	}
	*o = &core.OverloadedError{Detail: e.Error(), RetryAfter: e.RetryAfter}
	return true
}

// failure encodes an error as the body of a failure frame.
type failure struct{ error }

const maxMessageBytes = 4 << 10

func (f failure) message() string {
	s := f.Error()
	return s[:min(len(s), maxMessageBytes)]
}

func (f failure) size() int { return bodyOverhead + len(f.message()) }

func (f failure) append(dst []byte) []byte {
	bits := uint64(0)
	for i, err := range wireErrors {
		if errors.Is(f.error, err) {
			bits |= 1 << i
		}
	}
	return append(binary.AppendUvarint(dst, bits), f.message()...)
}

// retryAfterMillis returns the arg field of the failure frame.
func (f failure) retryAfterMillis() uint64 {
	if o := (*core.OverloadedError)(nil); errors.As(f.error, &o) {
		return uint64(max(o.RetryAfter, 0).Milliseconds())
	}
	return 0
}

// decodeFailure decodes a failure frame that came from the named node.
func decodeFailure(f frame, node string) error {
	d := newDecoder(f.body)
	e := &remoteError{Node: node, mask: d.Uvarint(), RetryAfter: time.Duration(min(f.arg, 1<<31)) * time.Millisecond}
	e.Message = string(d.Take(len(d.Rest)))
	if err := d.end("failure"); err != nil {
		return err
	}
	return e
}
