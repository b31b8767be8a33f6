package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// UpdateOptions configures Update.
type UpdateOptions struct {
	// Level is the consistency level of the reads and writes.
	Level Level
	// TTL or Expires limits the lifetime of the new value, as in PutOptions.
	TTL     time.Duration
	Expires time.Time
	// MaxAttempts limits the number of read-modify-write cycles. The default is 10, or 100 for a
	// linearizable update.
	MaxAttempts int
	// AllowUncommitted lets a linearizable update call its function with a value that another
	// client is still writing and that may never commit. Updates of a contended key can then be
	// pipelined, which raises throughput. The update is still atomic: if that other write fails,
	// so does this attempt, and the function is called again. If the function returns an error for
	// a value that may be uncommitted, Update reads the committed value and calls it again.
	//
	// Set AllowUncommitted only if the function has no side effects. The siblings that it receives
	// may have a zero Dot. The option has no effect on eventually consistent updates.
	AllowUncommitted bool
}

// Update performs a read-modify-write cycle on key. It reads the key, calls change with the result
// of Item.CurrentSiblings, and writes the returned value in place of those siblings. If another
// writer interferes, it starts over, so change may be called several times. The siblings may
// include tombstones, and the slice is empty if the key has no value. If change returns an error,
// Update returns that error. If any sibling is a collection, the error wraps ErrWrongType.
//
// If o.Level is Linearizable, or the namespace has distrib.PromoteAlways, the update is atomic. The
// write is a compare-and-swap, and change sees only committed values unless o.AllowUncommitted is
// set. Contending updates take turns: after an attempt has lost, the cluster reserves the key for
// the next one, for up to a second. If all attempts lose nevertheless, nothing is written and the
// error wraps ErrMismatch.
//
// At any other level the update is not atomic. Every attempt stores its value, and Update starts
// over if the key has several siblings afterwards. change then sees its own earlier result among
// the siblings, so it must be an idempotent merge: a set union is correct, but incrementing a
// counter is not. If siblings remain after the last attempt, Update returns both the Put and an
// error that wraps ErrSiblings. A last-write-wins namespace keeps no siblings, so Update cannot
// detect a concurrent write there, and only one of the two survives.
//
// If the error wraps an *Error with the outcome Unknown, the last write may have been applied.
// Before repeating a linearizable update that is not idempotent, call OpStatus.
func (c *Client) Update(ctx context.Context, key []byte, change func(siblings []distrib.Sibling) ([]byte, error), o UpdateOptions) (*Put, error) {
	if err := o.Level.check(); err != nil {
		return nil, invalid("update", key, err)
	}
	if c.IsLinearizable(o.Level) {
		o.Level = Level{Consistency: Linearizable}
		o.MaxAttempts = cmp.Or(max(o.MaxAttempts, 0), 100)
		return c.updateLinearizable(ctx, key, func(item *Item) ([]byte, error) {
			if err := item.checkStrings("update"); err != nil {
				return nil, err
			}
			return change(item.CurrentSiblings())
		}, o)
	}
	o.MaxAttempts = cmp.Or(max(o.MaxAttempts, 0), 10)
	var stored *Put // the last attempt, which has left siblings
	// A failure must not claim that the update had no effect once an attempt has been stored.
	fail := func(err error) (*Put, error) {
		if e, ok := errors.AsType[*Error](err); ok && e.Outcome == Failed && stored != nil {
			return stored, fmt.Errorf("update %q: %w: %d remain, because the next attempt failed: %s", key, ErrSiblings, stored.Siblings, e.Reason)
		}
		return nil, fmt.Errorf("update: %w", err)
	}
	for attempts := 1; ; attempts++ {
		item, err := c.Get(ctx, key, GetOptions{Level: o.Level})
		if err == nil {
			err = item.checkStrings("get")
		}
		if err != nil {
			return fail(err)
		}
		value, err := change(item.CurrentSiblings())
		if err != nil {
			return nil, err
		}
		put, err := c.Put(ctx, key, value, PutOptions{Level: o.Level, Context: item.Context, TTL: o.TTL, Expires: o.Expires})
		if err != nil {
			return fail(err)
		}
		stored = put
		if put.Siblings <= 1 {
			return put, nil
		}
		if attempts >= o.MaxAttempts {
			return put, fmt.Errorf("update %q: %w: %d remain after %d attempts", key, ErrSiblings, put.Siblings, attempts)
		}
		if err := sleepWithJitter(ctx, attempts); err != nil {
			return put, fmt.Errorf("update %q: %w: %d remain: %w", key, ErrSiblings, put.Siblings, err)
		}
	}
}

// sleepWithJitter sleeps for a random time that grows with the number of attempts, so that two
// conflicting writers do not keep colliding.
func sleepWithJitter(ctx context.Context, attempts int) error {
	select {
	case <-time.After(rand.N(time.Duration(attempts) * 2 * time.Millisecond)):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *Client) updateLinearizable(ctx context.Context, key []byte, change func(*Item) ([]byte, error), o UpdateOptions) (*Put, error) {
	item, err := c.Get(ctx, key, GetOptions{Level: o.Level, uncommitted: o.AllowUncommitted})
	for attempts := 1; ; attempts++ {
		if err != nil {
			return nil, fmt.Errorf("update: %w", err)
		}
		value, changeErr := change(item)
		if changeErr != nil {
			if !item.uncommitted {
				return nil, changeErr
			}
			// The error may be about a value that never commits. Try the committed one.
			item, err = c.Get(ctx, key, GetOptions{Level: o.Level})
			continue
		}
		s, err := c.CompareAndSwap(ctx, key, item.expectUnchanged(), value,
			SwapOptions{TTL: o.TTL, Expires: o.Expires, uncommitted: o.AllowUncommitted, attempt: uint32(attempts)})
		switch {
		case errors.Is(err, ErrAborted) && attempts < o.MaxAttempts: // a hedged attempt has lost
			continue
		case err != nil:
			return nil, fmt.Errorf("update: %w", err)
		case s.Swapped:
			return s.toPut(item, c.namespace.Load()), nil
		case attempts >= o.MaxAttempts:
			return nil, fmt.Errorf("update %q: %w after %d attempts", key, s.Mismatch, attempts)
		}
		item = s.Current
	}
}

// expectUnchanged returns the condition that the key is still in the state that i shows. An
// uncommitted Item has no context and at most one sibling.
func (i *Item) expectUnchanged() Expected {
	switch {
	case !i.uncommitted:
		return Expected{Context: i.Context}
	case len(i.Siblings) == 0:
		return Expected{Absent: true}
	}
	return Expected{WrittenBy: i.Siblings[0].Op}
}

// toPut converts the successful swap that replaced old into the result of Update.
//
// If other clients have written since the swap, the returned context must not cover their writes.
// The context of old has that property.
func (s *Swap) toPut(old *Item, ns *core.Namespace) *Put {
	put := &Put{
		Context:  old.Context,
		Siblings: len(s.Current.Live()),
		OpID:     s.OpID,
		Version:  s.Version,
	}
	switch current := s.Current.Siblings; {
	case len(current) == 1 && current[0].Op == s.OpID:
		put.Context = s.Current.Context
	case old.uncommitted:
		// old has no context, and a write without one overwrites. Return one that covers nothing.
		put.Context = core.AppendContext(nil, ns.Stored(old.Key), vclock.Clock{})
	}
	return put
}
