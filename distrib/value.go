package distrib

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Timestamp is a hybrid logical clock's: milliseconds since 1970 in the upper 48 bits, a count below. It
// orders siblings for those who want the last one; nothing rests on it.
type Timestamp uint64

// TimestampOf is the first one of a millisecond.
func TimestampOf(t time.Time) Timestamp { return Timestamp(max(0, t.UnixMilli())) << 16 }

// Millis is the wall clock's part of t, in milliseconds since 1970.
func (t Timestamp) Millis() int64 { return int64(t >> 16) }

// Value is what a write wrote.
type Value struct {
	Data    []byte // nil where Deleted
	Deleted bool
	Expires int64 // milliseconds since 1970 from which on it is absent; 0: never
	Time    Timestamp
}

// Expired reports whether v is absent at now, in milliseconds since 1970, because of its time to live.
func (v *Value) Expired(now int64) bool { return v.Expires != 0 && v.Expires <= now }

// OpID names an operation of a client, so that it can be tried again without being done twice. The zero value
// names none.
type OpID = vclock.Op

// Sibling is a write and what its writer had seen.
type Sibling = vclock.Version[Value]
