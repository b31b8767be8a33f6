package admission

import (
	"errors"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
)

// A key may hold minShare operations and minShareBytes even if the limit is nearly reached. Such a
// key is not the cause of the overload.
const minShare, minShareBytes = 4, 1 << 20

// ErrClosed is returned by a closed Inflight. The caller prepends the node's name.
var ErrClosed = errors.New("is stopping")

// Inflight limits the number and the total size of the operations in flight. An operation that
// exceeds MaxBytes is admitted once it is alone. The exported fields must not change after the
// first call.
//
// A key may not hold more of the limit than is still free (Choudhury and Hahne, "Dynamic Queue
// Length Thresholds for Shared-Memory Packet Switches", 1998). With n flooded keys, each gets
// 1/(n+1) of the limit, and 1/(n+1) remains for all other keys.
type Inflight struct {
	MaxOperations int
	MaxBytes      int64
	OfSession     bool // errors name a session's limits instead of the node's

	mu      sync.Mutex // guards the fields below
	total   usage
	byKey   map[hotkey.ID]usage
	drained chan struct{} // nil until Close
}

type usage struct {
	operations int
	bytes      int64
}

// Slot is the part of an Inflight that one operation holds. The zero value holds nothing.
type Slot struct {
	Others int // the number of other operations that the key had in flight

	limit *Inflight
	key   hotkey.ID
	bytes int64
}

// Acquire admits an operation of the given size, or returns ErrClosed or a *core.OverloadedError.
// key is 0 unless the operation has a single key. force admits it even beyond the limits, so the
// caller must bound such operations itself. A nil Inflight admits everything.
func (l *Inflight) Acquire(key hotkey.ID, bytes int, force bool) (Slot, error) {
	if l == nil {
		return Slot{}, nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.drained != nil {
		return Slot{}, ErrClosed
	}
	held := l.byKey[key]
	if !force {
		if err := l.check(held, int64(bytes)); err != nil {
			return Slot{}, err
		}
	}
	l.add(key, 1, int64(bytes))
	return Slot{held.operations, l, key, int64(bytes)}, nil
}

// check returns an error if an operation does not fit. held is the usage of its key. The caller
// must hold l.mu, as for add.
func (l *Inflight) check(held usage, bytes int64) error {
	tooMany, tooLarge := NodeOperations, NodeBytes
	if l.OfSession {
		tooMany, tooLarge = SessionOperations, SessionBytes
	}
	switch total := l.total; {
	case total.operations >= l.MaxOperations:
		return Overloaded(tooMany, total.operations, l.MaxOperations)
	case held.operations >= max(l.MaxOperations-total.operations, minShare), held.bytes >= max(l.MaxBytes-total.bytes, minShareBytes):
		return Overloaded(KeyShare, held.operations, held.bytes)
	case total.operations > 0 && total.bytes+bytes > l.MaxBytes:
		return Overloaded(tooLarge, total.bytes+bytes, l.MaxBytes)
	}
	return nil
}

func (l *Inflight) add(key hotkey.ID, operations int, bytes int64) {
	l.total = usage{l.total.operations + operations, l.total.bytes + bytes}
	if l.byKey == nil {
		l.byKey = map[hotkey.ID]usage{}
	}
	switch held := l.byKey[key]; {
	case key == 0:
	case held.operations+operations == 0:
		delete(l.byKey, key)
	default:
		l.byKey[key] = usage{held.operations + operations, held.bytes + bytes}
	}
}

// Load returns the number of operations in flight and their total size.
func (l *Inflight) Load() (operations, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int64(l.total.operations), l.total.bytes
}

// Close rejects all later operations, and returns a channel that is closed once none is in flight.
// It must be called at most once.
func (l *Inflight) Close() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.drained = make(chan struct{})
	if l.total.operations == 0 {
		close(l.drained)
	}
	return l.drained
}

// Held reports whether s is not the zero value.
func (s Slot) Held() bool { return s.limit != nil }

// Release ends the operation. It must be called exactly once if s is held.
func (s Slot) Release() {
	l := s.limit
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.add(s.key, -1, -s.bytes)
	if l.drained != nil && l.total.operations == 0 {
		close(l.drained)
	}
}
