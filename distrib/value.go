package distrib

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Timestamp is a reading of a hybrid logical clock. The upper 48 bits are milliseconds since the
// Unix epoch, and the lower 16 bits are a logical counter. LastWriteWins orders siblings by their
// timestamps. Whether one write overwrites another is decided by version vectors, not by
// timestamps.
type Timestamp uint64

// TimestampOf returns the smallest Timestamp in the millisecond of t. Times before 1970 map to 0.
func TimestampOf(t time.Time) Timestamp { return Timestamp(max(0, t.UnixMilli())) << 16 }

// Millis returns the physical part of t, in milliseconds since the Unix epoch.
func (t Timestamp) Millis() int64 { return int64(t >> 16) }

// Value is the payload of a put or a delete.
type Value struct {
	// Data is the user's value. It is nil if Deleted is set, and may be nil if the value is empty.
	Data []byte
	// Type says whether Data is a string or a collection. It is TypeString if Deleted is set.
	Type Type
	// Deleted marks a tombstone.
	Deleted bool
	// Dropped means that the value has expired and a node has discarded Data. A client never
	// returns a value with Dropped set. It shows an expired value as a tombstone.
	Dropped bool
	// Expires is the time at which the value expires, in milliseconds since the Unix epoch. Zero
	// means that it never expires.
	Expires int64
	// Time is the time of the write, by the clock of the node that coordinated it.
	Time Timestamp
}

// Expired reports whether v has expired at now, given in milliseconds since the Unix epoch. A
// dropped value has expired at any time.
func (v *Value) Expired(now int64) bool { return v.Dropped || (v.Expires != 0 && v.Expires <= now) }

// OpID identifies a linearizable write, so that it can be retried without being applied twice. It
// is a [16]byte. The zero value means that there is no ID.
//
// The client generates IDs itself. A caller that chooses its own must use a different one for every
// write, for example a version 4 UUID. Version 8 UUIDs are reserved for the client's sequences of
// linearizable writes.
type OpID = vclock.Op

// Sibling is a version of a key that no other write has overwritten. A key has several siblings if
// it was written concurrently. Sibling is a struct with these fields:
//
//	Value Value // the data or tombstone, with its timestamp and expiry time
//	Op    OpID  // the linearizable write that created this version, or zero for any other write
//	Dot         // the unique ID of this version within the key
//	Past        // the version vector of the writes that the writer had seen
//
// Most programs need only Value. Dot is comparable, has the methods Compare and String, and has the
// uint64 fields Node, ActorEpoch and Counter. Past is for diagnostics, and a node sends it only if
// the key has several siblings.
type Sibling = vclock.Version[Value]
