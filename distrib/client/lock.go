package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

var (
	// ErrLocked means that the lock has a holder, and that Client.Lock could not wait any longer.
	ErrLocked = errors.New("the lock is held")
	// ErrLockLost means that a lock could not be renewed in time, or that its key was changed.
	ErrLockLost = errors.New("the lock may be lost")
)

const defaultLockTTL, minLockTTL = 15 * time.Second, time.Second

// LockOptions configures Client.Lock.
type LockOptions struct {
	// TTL is how long the lock outlives a holder that has crashed. A live holder keeps the lock
	// through an outage of up to about half the TTL. The default is 15 s, and the minimum is 1 s.
	TTL time.Duration
	// Value is stored in the lock's key, for example to name the holder. It need not be unique.
	Value []byte
	// NoWait makes Lock return ErrLocked instead of waiting for the holder.
	NoWait bool
}

// Lock is a distributed lock that the client renews until Unlock. Its methods are safe for
// concurrent use.
type Lock struct {
	client *Client
	key    []byte
	opts   LockOptions
	token  uint64
	ctx    context.Context
	cancel context.CancelCauseFunc

	renewalEnded chan struct{}
	// The renewal owns these until renewalEnded is closed.
	latest  *Swap // the last successful write
	failure error // the error of the write after latest, or nil
}

// Lock waits until it has acquired the lock with the given key. It retries while the cluster is
// unavailable. ctx applies only to this call. If ctx ends during an attempt, Lock returns at once,
// and the client undoes the attempt in the background. Waiters are not served in order, and a lock
// is not reentrant. If the key holds a collection, the error wraps ErrWrongType.
//
// The lock is the key itself, written linearizably. Keep locks in a namespace with
// distrib.PromoteAlways, or never write their keys at another level.
func (c *Client) Lock(ctx context.Context, key []byte, o LockOptions) (*Lock, error) {
	o.TTL, o.Value = cmp.Or(o.TTL, defaultLockTTL), bytes.Clone(o.Value)
	if o.TTL < minLockTTL {
		return nil, invalid("lock", key, fmt.Errorf("TTL is %s, want at least %s", o.TTL, minLockTTL))
	}
	l := &Lock{client: c, key: bytes.Clone(key), opts: o, renewalEnded: make(chan struct{})}
	for failures, expected := 0, (Expected{Absent: true}); ; {
		began := time.Now()
		swap, err := l.swap(ctx, expected, false)
		if err == nil && !swap.Swapped {
			if err := swap.Current.checkStrings("lock"); err != nil {
				return nil, err
			}
		}
		attempted := expected
		expected = Expected{Absent: true}
		switch {
		case err != nil:
			c.spawn(func() { _, _ = l.release(attempted.WrittenBy, err) }) // otherwise the lock expires
		case swap.Swapped && isLatest(swap) && time.Now().Before(l.safeUntil(began)):
			l.token, l.latest = swap.Version, swap
			l.ctx, l.cancel = context.WithCancelCause(c.ctx)
			c.spawn(func() { l.renew(began) })
			return l, nil
		case swap.Swapped && isLatest(swap): // the write took so long that it needs a renewal
			expected = Expected{WrittenBy: swap.OpID}
		case o.NoWait && !swap.Swapped && attempted.Absent:
			return nil, fmt.Errorf("lock %q: %w", key, ErrLocked)
		case !o.NoWait && swap.Current.watchTag() != 0:
			err = l.awaitChange(ctx, swap, failures)
			if ctx.Err() != nil {
				return nil, fmt.Errorf("lock %q: %w: %w", key, ErrLocked, ctx.Err())
			}
		}
		if err != nil {
			if err := c.backOff(ctx, "lock", err, failures); err != nil {
				return nil, err
			}
			failures++
		}
	}
}

// Token returns the lock's fencing token, which is higher than that of every earlier holder. A
// holder can be paused at any time, so the protected resource should reject a lower token than the
// highest that it has seen.
func (l *Lock) Token() uint64 { return l.token }

// Context returns a context that ends when the caller can no longer rely on the lock. If a renewal
// fails, it ends before the lock can expire. It also ends if another writer changes the lock's key.
// In both cases, its context.Cause wraps ErrLockLost. Unlock and Client.Close end it too.
func (l *Lock) Context() context.Context { return l.ctx }

// Unlock releases the lock. It never releases the lock of a later holder. It returns an error that
// wraps ErrLockLost if the lock may have been lost earlier.
//
// ctx limits only the wait: the release continues in the background until the lock has expired or
// the client is closed. If ctx has already ended, or is derived from l.Context, Unlock waits for at
// most Options.Timeout.
func (l *Lock) Unlock(ctx context.Context) (err error) {
	l.cancel(nil)
	timeout := l.opts.TTL
	if l.client.interrupted(ctx) != nil {
		ctx, timeout = context.WithoutCancel(ctx), l.client.opts.Timeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result := make(chan error, 1)
	l.client.spawn(func() {
		<-l.renewalEnded
		released, err := l.release(l.latest.OpID, l.failure)
		if err == nil && !released {
			err = l.lost("it has been released already, or its key was changed")
		}
		result <- err
	})
	select {
	case err = <-result:
	case <-ctx.Done():
		err = &Error{Op: "unlock", Key: bytes.Clone(l.key), Outcome: Unknown, Reason: interruptionReason(ctx.Err()), Cause: ctx.Err(),
			Message: fmt.Sprintf("unlock %q: %s; the release continues in the background", l.key, ctx.Err())}
	}
	if cause := context.Cause(l.ctx); errors.Is(cause, ErrLockLost) {
		return cause
	}
	return err
}

// release deletes the key if it holds a write of this lock. written is the last successful write,
// or zero. failure is the error of the write after that one, or nil.
//
// A failed write may still be in flight, and a delete could overtake it. release therefore first
// calls OpStatus, which prevents the write from being applied later.
func (l *Lock) release(written distrib.OpID, failure error) (released bool, err error) {
	ctx, cancel := context.WithDeadline(l.client.ctx, time.Now().Add(l.opts.TTL).Add(l.client.opts.Timeout))
	defer cancel()
	if e, ok := errors.AsType[*Error](failure); ok && e.Outcome == Unknown {
		status, err := l.status(ctx, e)
		if err == nil && status != Aborted {
			released, err = l.deleteWrite(ctx, e.OpID)
		}
		if err != nil || released {
			return released, err
		}
	}
	if written == (distrib.OpID{}) {
		return false, nil
	}
	return l.deleteWrite(ctx, written)
}

// status is like Client.OpStatus, but retries until ctx is done.
func (l *Lock) status(ctx context.Context, write *Error) (OpStatus, error) {
	for failures := 0; ; failures++ {
		status, err := l.client.OpStatus(ctx, l.key, write.OpID, write.Since)
		if err == nil || l.client.backOff(ctx, "unlock", err, failures) != nil {
			return status, err
		}
	}
}

func (l *Lock) deleteWrite(ctx context.Context, write distrib.OpID) (deleted bool, err error) {
	for failures := 0; ; failures++ {
		swap, err := l.swap(ctx, Expected{WrittenBy: write}, true)
		// The condition makes it safe to repeat the delete under a new ID.
		if !errors.Is(err, ErrHistoryExpired) || l.client.backOff(ctx, "unlock", err, failures) != nil {
			return err == nil && swap.Swapped, err
		}
	}
}

// safeUntil returns the time until which a write that began at the given time holds the lock. The
// margin allows for the drift between this client's clock and the cluster's.
func (l *Lock) safeUntil(began time.Time) time.Time { return began.Add(l.opts.TTL - l.opts.TTL/10) }

// renew writes the key again after each third of the TTL, and at once if it has changed. began is
// the start of the write that has acquired the lock.
func (l *Lock) renew(began time.Time) {
	defer close(l.renewalEnded)
	for l.awaitRenewal(began.Add(l.opts.TTL / 3)) {
		// Unlock does not interrupt the write, because it has to know which write is the latest.
		ctx, cancel := context.WithDeadline(l.client.ctx, l.safeUntil(began))
		began = time.Now()
		swap, err := l.swap(ctx, Expected{WrittenBy: l.latest.OpID}, false)
		cancel()
		switch {
		case err != nil:
			l.failure = err
			l.cancel(l.lost("its renewal failed: " + err.Error()))
		case !swap.Swapped || !isLatest(swap):
			l.cancel(l.lost("its key has expired or was changed"))
		default:
			l.latest = swap
		}
	}
}

// awaitRenewal waits until the given time, or until the key has changed. It returns false once the
// lock has ended.
func (l *Lock) awaitRenewal(due time.Time) (held bool) {
	ctx, cancel := context.WithDeadline(l.ctx, due)
	defer cancel()
	if l.awaitChange(ctx, l.latest, 0) != nil {
		<-ctx.Done()
	}
	return l.ctx.Err() == nil
}

func (l *Lock) awaitChange(ctx context.Context, since *Swap, failures int) error {
	_, err := l.client.awaitChange(ctx, &api.WatchRequest{Key: l.key, Level: linearizableLevel.toProto(), Tag: since.Current.watchTag()}, failures)
	return err
}

// swap writes or deletes the lock's key. It retries until it knows the outcome or ctx is done.
func (l *Lock) swap(ctx context.Context, expected Expected, release bool) (*Swap, error) {
	value, first := distrib.Value{Data: l.opts.Value}, SwapOptions{TTL: l.opts.TTL}
	if release {
		value, first = distrib.Value{Deleted: true}, SwapOptions{}
	}
	for o, failures := first, 0; ; failures++ {
		swap, err := l.client.swap(ctx, "lock", l.key, expected, value, o)
		e, failed := errors.AsType[*Error](err)
		switch {
		case !failed || errors.Is(err, ErrHistoryExpired) || l.client.backOff(ctx, "lock", err, failures) != nil:
			return swap, err
		case errors.Is(err, ErrAborted):
			o = first
		case e.Outcome == Unknown:
			o.OpID, o.Since, o.Retried = e.OpID, e.Since, true
		}
	}
}

func (l *Lock) lost(reason string) error {
	return fmt.Errorf("lock %q: %w: %s", l.key, ErrLockLost, reason)
}

// isLatest reports whether the key still has only the value that s has written.
func isLatest(s *Swap) bool {
	siblings := s.Current.Siblings
	return len(siblings) == 1 && siblings[0].Op == s.OpID
}
