package core

import (
	"context"
	"errors"
)

// ErrNotFound is returned by Store.Get if the key does not exist.
var ErrNotFound = errors.New("not found")

// MaxStoreValueBytes is the largest value that a Store must accept. It limits the state of a
// register, which keeps all siblings of its key in one value.
const MaxStoreValueBytes = 64 << 20

// ErrRecordTooLarge means that a replica's siblings do not fit in a register. The replica has not
// executed the request.
var ErrRecordTooLarge = errors.New("the record is too large for a register")

// Sync selects when a write to a Store becomes durable.
type Sync uint8

const (
	// SyncNow makes the write durable before Apply returns.
	SyncNow Sync = iota
	// SyncSoon makes the write durable within a second.
	SyncSoon
	// SyncLater leaves the timing to the store. Writes become durable in the order in which they
	// were applied, so a later write with SyncNow also makes this one durable.
	SyncLater
)

// Op is one write to a Store. It is a delete if Delete is set, and a put otherwise.
type Op struct {
	Key, Value []byte
	Delete     bool
}

// Store is the local storage of a node: a durable, ordered map of byte strings. Its methods are
// safe for concurrent use. Package storetest checks implementations against this contract.
type Store interface {
	// Get returns the value of key, or ErrNotFound. The caller owns the result.
	Get(key []byte) ([]byte, error)

	// Apply applies ops atomically, also with respect to crashes. If it returns an error, the batch
	// may or may not have been applied. If two ops have the same key, the later one wins. Apply
	// does not retain ops. An empty batch applies sync to all earlier writes.
	Apply(ops []Op, sync Sync) error

	// Scan calls visit for each key in [lower, upper) in ascending order, reading from a consistent
	// snapshot. A nil upper means no upper bound. key and value are valid only until visit returns.
	// If visit returns an error, Scan stops and returns it.
	Scan(lower, upper []byte, visit func(key, value []byte) error) error

	// ScanReverse is like Scan, in descending order.
	ScanReverse(lower, upper []byte, visit func(key, value []byte) error) error

	// DeleteRange atomically deletes all keys in [lower, upper).
	DeleteRange(lower, upper []byte, sync Sync) error

	// Backfill stores the puts that prepare returns, as if they were older than all concurrent
	// writes. A put takes effect unless its key exists when prepare is called, or is written or
	// deleted after that. The keys must differ. Backfill is cheaper than Apply for megabytes of
	// adjacent keys in a range that is nearly empty. prepare may use the other methods.
	//
	// The puts become durable atomically, after all earlier writes and before Backfill returns nil.
	// Those in SpaceVersion become visible last. After an error none is visible, but a crash before
	// the next successful write may bring back all of them.
	Backfill(ctx context.Context, prepare func() ([]Op, error)) error
}

// SyncTwice applies ops with two separate fsyncs. The write then survives even if the store drops
// its last fsync after a crash.
func SyncTwice(s Store, ops ...Op) error {
	if err := s.Apply(ops, SyncNow); err != nil {
		return err
	}
	return s.Apply(ops, SyncNow)
}
