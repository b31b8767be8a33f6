package engine

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// These are the errors that a caller may want to handle. They are usually wrapped, so test for them
// with errors.Is. docs/reference/errors.md lists the messages and their remedies.
var (
	// ErrNotFound means that the key has no value: it was never written, was deleted, or has
	// expired.
	ErrNotFound = errors.New("not found")
	// ErrClosed means that the DB, Snapshot, Iterator or TableWriter has been closed, or that the
	// Tx has ended.
	ErrClosed = errors.New("database is closed")
	// ErrReadOnly means that the operation would modify a database opened with OpenReadOnly.
	ErrReadOnly = errors.New("database is read-only")
	// ErrInvalidArgument means that an argument or option is invalid, such as an oversized key
	// or value, or a reversed range. Nothing was written, unless the Comparator or the Clock
	// panicked during the write. That write may reappear after the next Open.
	ErrInvalidArgument = dberr.ErrInvalidArgument
	// ErrExists means that Options.ErrorIfExists is set and the directory already contains a
	// database, or that the name passed to CreateFamily is taken.
	ErrExists = errors.New("database already exists")
	// ErrNoFamily means that a column family does not exist or has been dropped.
	ErrNoFamily = errors.New("no such column family")
	// ErrConflict means that a transaction was not committed because of a concurrent write; see
	// ConflictError.
	ErrConflict = errors.New("transaction conflict")
	// ErrNotDatabase means that OpenReadOnly found no database in the directory, or no directory.
	ErrNotDatabase = dberr.ErrNotDatabase
	// ErrUnsupported means that a directory belongs to another storage engine, or that a database
	// or table uses a RocksDB feature that this engine does not implement. The message names the
	// owner or the feature.
	ErrUnsupported = dberr.ErrUnsupported
	// ErrNoSpace means that the disk is full or a quota is exhausted. Reads, deletes and Compact
	// keep working, and other writes resume automatically once space is available.
	ErrNoSpace = vfs.ErrNoSpace
	// ErrStalled means that a write timed out after Options.MaxStall because flushes or compactions
	// are not keeping up. Nothing was written, and the caller may retry.
	ErrStalled = errors.New("writes are stalled")
	// ErrLocked means that another process, or another DB in this process, has the directory open
	// for writing.
	ErrLocked = vfs.ErrLocked
	// ErrCorruption means that a file is damaged or missing. The message names the file and, if
	// known, the offset. Retrying does not help. The message has no remedy, because that depends on
	// the application: call Repair or DB.RepairFiles, or restore a backup.
	ErrCorruption = dberr.ErrCorruption
)

// errorf and classify are the engine's short names for two functions that most of its files call.
func errorf(kind error, format string, args ...any) error { return dberr.Errorf(kind, format, args...) }

func classify(err error) error { return dberr.Classify(err) }

// checkKey returns ErrInvalidArgument if key is too long to be written.
func (o *Options) checkKey(op string, key []byte) error {
	if len(key) > o.MaxKeyBytes {
		return errorf(ErrInvalidArgument, "%s %s: key is %d bytes, the limit is %d: raise Options.MaxKeyBytes (to at most %d) or shorten the key",
			op, quoteKey(key), len(key), o.MaxKeyBytes, LimitKeyBytes)
	}
	return nil
}

func (o *Options) checkValue(op string, key, value []byte) error {
	if len(value) > o.MaxValueBytes {
		return errorf(ErrInvalidArgument, "%s %s: value is %d bytes, the limit is %d: raise Options.MaxValueBytes (to at most %d) or split the value",
			op, quoteKey(key), len(value), o.MaxValueBytes, LimitValueBytes)
	}
	return nil
}

// checkComparable returns ErrInvalidArgument if the comparator panics on key.
func checkComparable(order *ikey.Order, key []byte) error {
	if order == ikey.Bytewise {
		return nil
	}
	if err := order.CheckKey(key); err != nil {
		return errorf(ErrInvalidArgument, "invalid key: %v", err)
	}
	return nil
}

// checkBounds is like checkComparable, for two bounds that may be nil.
func checkBounds(order *ikey.Order, lo, hi []byte) error {
	for _, bound := range [...][]byte{lo, hi} {
		if bound == nil {
			continue
		}
		if err := checkComparable(order, bound); err != nil {
			return err
		}
	}
	return nil
}

// checkRange reports whether [lo, hi) is empty, and returns ErrInvalidArgument if it is reversed. A
// nil bound leaves that end of the range open.
func checkRange(order *ikey.Order, op string, lo, hi []byte) (empty bool, err error) {
	if err := checkBounds(order, lo, hi); err != nil {
		return false, err
	}
	if hi == nil || (lo == nil && order != ikey.Bytewise) {
		return false, nil
	}
	c := order.Compare(lo, hi)
	if c > 0 && order != ikey.Bytewise {
		return false, errorf(ErrInvalidArgument, "%s [%s, %s): the range is reversed: the start key must sort first under the comparator %q",
			op, quoteKey(lo), quoteKey(hi), order.Name())
	}
	if c > 0 {
		return false, errorf(ErrInvalidArgument, "%s [%s, %s): the range is reversed: the start key must be less than the end key",
			op, quoteKey(lo), quoteKey(hi))
	}
	return c == 0, nil
}

// quoteKey quotes key for use in a message, truncating it if it is long.
func quoteKey(key []byte) string {
	const maxLen = 48
	if len(key) <= maxLen {
		return fmt.Sprintf("%q", key)
	}
	return fmt.Sprintf("%q… (%d bytes)", key[:maxLen], len(key))
}
