package loadgen

import (
	"context"
	"errors"
)

// The names of the systems that can be measured.
const (
	Cambium = "cambium"
	Etcd    = "etcd"
	Redis   = "redis"
	NATS    = "nats"
)

// Target is a client of the system under test. It must be safe for concurrent use.
type Target interface {
	// Put stores a value and returns the number of values that the key then has. index is the key's
	// number, less than Job.Keys. Puts of the same key never overlap. An error should be an
	// *OpError if the outcome is known.
	Put(ctx context.Context, index int64, key, value []byte) (siblings int, err error)
	// Get calls visit for each value of the key. The value is valid only until visit returns.
	Get(ctx context.Context, key []byte, visit func(value []byte)) error
	Close() error
}

// Updater is a Target that supports compare-and-swap.
type Updater interface {
	Target
	// Update replaces the key's value with change(old) if the value is still old, and otherwise
	// retries with the current value. old is nil if the key does not exist. client identifies the
	// caller, so an implementation can cache the value that each client last saw. tries is the
	// number of attempts. Errors are as for Put.
	Update(ctx context.Context, client int, key []byte, change func(old []byte) []byte) (tries int, err error)
}

// Transactor is a Target that supports transactions.
type Transactor interface {
	Target
	// PutPair writes two keys atomically. Errors are as for Put.
	PutPair(ctx context.Context, keys, values [2][]byte) error
}

// Overwriter is a Target whose Put passes a causal context, and that can also write without one.
type Overwriter interface {
	Target
	// Overwrite is like Put without a context. If shared is set, other clients may be writing the
	// key at the same time.
	Overwrite(ctx context.Context, index int64, key, value []byte, shared bool) (siblings int, err error)
}

// Scanner is a Target that can list its contents.
type Scanner interface {
	Target
	// Scan calls visit for each value of each key. It needs only one replica of each key.
	Scan(ctx context.Context, visit func(key, value []byte)) error
}

// OpenFunc connects to the servers of a job and waits until they accept requests.
type OpenFunc func(ctx context.Context, job Job) (Target, error)

// Targets maps engine names to the functions that connect to them.
type Targets map[string]OpenFunc

// OpError describes an operation that failed or whose outcome is unknown.
type OpError struct {
	Unknown bool   // the operation may have taken effect, or may yet do so
	Reason  string // short category by which errors are counted
	Err     error
}

// Error implements error.
func (e *OpError) Error() string { return e.Reason + ": " + e.Err.Error() }

// Unwrap returns the cause.
func (e *OpError) Unwrap() error { return e.Err }

// classify returns the outcome and the category of an error. If the error is not an *OpError, the
// outcome of a write is unknown.
func classify(put bool, err error) (unknown bool, reason string) {
	var opErr *OpError
	switch {
	case errors.As(err, &opErr):
		return opErr.Unknown, opErr.Reason
	case errors.Is(err, context.DeadlineExceeded):
		return put, "timeout"
	}
	return put, "error"
}
