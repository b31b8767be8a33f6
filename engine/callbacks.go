package engine

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"
)

// Panics in callbacks.
//
// The engine calls the application's functions while it holds locks, and on its own goroutines. It
// therefore never lets their panics unwind its stack:
//
//   - The comparator first compares each key from the caller with itself (checkComparable). If it
//     panics, only that call fails.
//   - After any other panic, the comparator or the clock returns an arbitrary result, and the
//     database fails for good (callbackFailure). Every read, write and manifest edit checks for
//     that after its last comparison, so nothing that depends on the result is returned or stored.
//   - A panic of the merge operator is an error for one key (merger.call).
//   - A panic of an event handler is logged, and one of the logger is ignored.

// callbackFailure holds the first panic of the comparator or the clock.
type callbackFailure struct{ first atomic.Pointer[error] }

// record notes that a callback has panicked. cause names it.
func (c *callbackFailure) record(cause error) {
	err := errorf(ErrInvalidArgument, "%v: correct that function, and open the database again", cause)
	c.first.CompareAndSwap(nil, &err)
}

// err returns nil unless a callback has panicked.
func (c *callbackFailure) err() error {
	if err := c.first.Load(); err != nil {
		return *err
	}
	return nil
}

// recoverAfter recovers from a panic, but only if a callback has panicked before. Functions that
// assert a consistent key order defer it, because arbitrary comparisons can break their assertions.
func (c *callbackFailure) recoverAfter() {
	if c.err() != nil {
		_ = recover()
	}
}

// now reads Options.Clock. If that panics, now fails the database and returns the zero time.
func (db *DB) now() time.Time {
	defer func() {
		if p := recover(); p != nil {
			db.panicked.record(fmt.Errorf("the clock panicked: %v", p))
		}
	}()
	return db.opts.Clock.Now()
}

// notify calls a handler from Options.Events, unless it is nil.
func notify[T any](db *DB, handler func(T), event T) {
	if handler == nil {
		return
	}
	defer func() {
		if p := recover(); p != nil {
			db.log.Error("an event handler panicked", "event", fmt.Sprintf("%T", event), "panic", p)
		}
	}()
	handler(event)
}

// recoveringHandler drops the log records for which its handler panics.
type recoveringHandler struct{ slog.Handler }

func (h recoveringHandler) Enabled(ctx context.Context, level slog.Level) bool {
	defer func() { _ = recover() }()
	return h.Handler.Enabled(ctx, level)
}

func (h recoveringHandler) Handle(ctx context.Context, r slog.Record) error {
	defer func() { _ = recover() }()
	return h.Handler.Handle(ctx, r)
}
