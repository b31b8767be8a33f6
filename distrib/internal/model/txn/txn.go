package txn

import (
	"errors"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// Step is an operation on the register of a stored key.
type Step struct {
	Key []byte
	Op  register.Operation
}

// Reply is the result of a Step. Its verdict is never register.Held.
type Reply struct {
	register.Result
	// Err is set unless the outcome is register.OK. The outcome is meaningful only for a Put. Any
	// other step that has failed may still be executed.
	Err error
}

// Registers executes steps in parallel, and returns their replies in the same order. It generates
// the ID of a Put that has none.
type Registers func(steps ...Step) []Reply

// Request describes a transaction.
type Request struct {
	// Keys lists distinct stored keys.
	Keys []Key
	// ID, if not zero, makes the transaction take effect at most once among all requests with that
	// ID. It and the next three fields are as in register.Operation.
	ID       distrib.OpID
	Since    distrib.Timestamp
	Checksum uint32
	Retried  bool
	// NoEventualWrites is as in register.Operation.
	NoEventualWrites bool
	// Decide returns the writes, given the state of each key. It may be called several times, and
	// only its last call counts. It must not modify the records. If it returns an error, nothing is
	// written. Snapshot and Try return that error only if the records were consistent.
	Decide func(reads []Read) ([]Write, error)
	// Keeps, if not nil, selects the keys on which an attempt without writes leaves its intents,
	// unless it is Retried. Other operations then wait for their grace period, so the caller's next
	// transaction goes first. It is called after Decide, with an index in Keys.
	Keeps func(key int) bool
}

// IsReadOnly reports whether q may write no key.
func (q *Request) IsReadOnly() bool {
	return !slices.ContainsFunc(q.Keys, func(k Key) bool { return k.MayWrite })
}

// Key is a key of a transaction.
type Key struct {
	Stored []byte
	// MayWrite must be set if Decide can write the key.
	MayWrite bool
}

// Read is the state of a key. Expired values have been replaced with tombstones.
type Read struct {
	Record  core.Record
	Version uint64
}

// Write replaces all versions of a key.
type Write struct {
	Key int // an index in Request.Keys
	// Value may be a tombstone. Its Time is raised to that of the commit.
	Value distrib.Value
}

// Result describes a transaction that has taken effect, with or without writes.
type Result struct {
	// Versions has the version of each key after the transaction, or 0 where it is not known.
	Versions []uint64
	// Time is the latest timestamp in the commit record, or 0 if this call has written nothing.
	Time distrib.Timestamp
	// AlreadyApplied means that another request with the same ID has applied the writes. Any call
	// of Decide is then void.
	AlreadyApplied bool
	// KeptKeys means that intents remain; see Request.Keeps.
	KeptKeys bool
}

// After these errors the attempt has written nothing, and never will.
var (
	// ErrConflict means that another operation has interfered, and a new attempt may succeed.
	ErrConflict = errors.New("other operations on the keys kept aborting the transaction; retry, or use fewer contended keys")
	// ErrCancelled means that no request with this ID will be applied.
	ErrCancelled = errors.New("the transaction was aborted by a status query or by the rejection of another request with its ID, and will never be applied")
	// ErrIDReused means that a different write has been applied under this ID.
	ErrIDReused = errors.New("the operation ID was already used for a write with different keys, values or conditions; use a new ID")

	errNoCounter = errors.New("a write with an invalid context has used up the version counter of a key")
)

// ErrHistoryExpired is the cause of an UnknownError that no retry can resolve.
var ErrHistoryExpired = errors.New("cannot tell whether an earlier attempt was applied, " +
	"because the keys have had too many later writes or may have been reaped")

// UnknownError means that the transaction may have taken effect, or may still do so. After any
// other error, the call has had no effect.
type UnknownError struct{ Cause error }

// Error returns the text of the cause.
func (e *UnknownError) Error() string { return e.Cause.Error() }

// Unwrap returns the cause.
func (e *UnknownError) Unwrap() error { return e.Cause }

// each returns one step for each key.
func (q *Request) each(op func(Key) register.Operation) []Step {
	steps := make([]Step, len(q.Keys))
	for i, k := range q.Keys {
		steps[i] = Step{k.Stored, op(k)}
	}
	return steps
}

// firstError returns the first error among the replies, or nil.
func firstError(replies []Reply) error {
	for i := range replies {
		if err := replies[i].Err; err != nil {
			return err
		}
	}
	return nil
}

// readsOf returns the states in successful replies, and their versions.
func readsOf(replies []Reply) (reads []Read, versions []uint64) {
	reads, versions = make([]Read, len(replies)), make([]uint64, len(replies))
	for i := range replies {
		reads[i] = Read{replies[i].Record, replies[i].Version}
		versions[i] = replies[i].Version
	}
	return reads, versions
}
